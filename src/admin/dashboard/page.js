// /dashboard: the element on a page of its own. The address holds the choices, so that a link shows the same.

/** @import {Problem} from "./client.js" */
/** @import {DashboardElement} from "./element.js" */

const ATTRIBUTES = ["name", "span", "from", "to", "compare", "timezone", "grain", "key", "lang", "theme"];

const board = /** @type {DashboardElement} */ (document.createElement("holdfast-dashboard"));
const element = (/** @type {string} */ id) => /** @type {HTMLElement} */ (document.getElementById(id));

function readAddress() {
  // A fragment is sent to no server. It leaves the address at once, so that nobody shares it with a link.
  const token = new URLSearchParams(location.hash.slice(1)).get("token");
  if (token) {
    board.token = token;
    history.replaceState(null, "", location.pathname + location.search);
  }
  const given = new URLSearchParams(location.search);
  for (const name of ATTRIBUTES) {
    const value = given.get(name) ?? (name === "lang" ? navigator.language : null);
    if (value === null) board.removeAttribute(name);
    else board.setAttribute(name, value);
  }
  document.documentElement.dataset.theme = given.get("theme") ?? "";
  // A merchant with a link has no use for the operator's pages.
  element("top").hidden = Boolean(board.token);
}

async function offerLogout() {
  const response = await fetch("/api/v1/session").catch(() => null);
  const name = response?.ok ? (await response.json()).name : null;
  element("logout").hidden = name === null;
  element("who").textContent = name;
}

board.addEventListener("change", () => {
  const params = new URLSearchParams(location.search);
  for (const name of ATTRIBUTES.filter((it) => it !== "lang")) {
    const value = board.getAttribute(name);
    if (value === null) params.delete(name);
    else params.set(name, value);
  }
  history.pushState(null, "", `?${params}`);
});
board.addEventListener("problem", (event) => {
  if (/** @type {CustomEvent<Problem>} */ (event).detail.status !== 401 || board.token) return;
  event.preventDefault();
  location.replace(`/login?${new URLSearchParams({ next: location.pathname + location.search })}`);
});
addEventListener("popstate", readAddress);
board.toggleAttribute("menu");
readAddress();
element("main").append(board);
if (!board.token) offerLogout();
