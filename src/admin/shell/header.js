// Fills the header of a page that is served without a token: the other pages that its viewer may use, and the logout.

/** @import {Session} from "./session.js" */
import { hasOneSeller, ownToken } from "./session.js";

/** What means the same on /dashboard and /explore. */
const CARRIED = ["key", "theme"];

/** @param {string} id */
export function element(id) {
  return /** @type {HTMLElement} */ (document.getElementById(id));
}

/** `viewer` is null if the token may not query. @param {{session: Session, hasDashboards: boolean, hasNumbers: boolean} | null} viewer */
export function showHeader(viewer) {
  element("top").hidden = false;
  element("logout").hidden = viewer?.session.name === null || ownToken() !== "";
  if (!viewer) return;
  const { session, hasDashboards, hasNumbers } = viewer;
  // A merchant with a link was sent to one page.
  const mayLeave = !ownToken() || !hasOneSeller(session);
  /** @type {Record<string, boolean>} */
  const isOffered = {
    "dashboard": mayLeave && hasDashboards,
    "explore": mayLeave && hasNumbers,
    // It needs the login's cookie.
    "./": session.is_operator && !ownToken(),
  };
  element("who").textContent = session.name;
  for (const link of element("top").querySelectorAll("a")) {
    const page = link.getAttribute("href") ?? "";
    link.hidden = !link.ariaCurrent && !isOffered[page];
    if (page !== "./") link.onclick = (event) => follow(link, event);
  }
}

/** The token never stands in a link, which somebody might copy. @param {HTMLAnchorElement} link @param {MouseEvent} event */
function follow(link, event) {
  if (event.ctrlKey || event.metaKey || event.shiftKey) return;
  event.preventDefault();
  const address = new URL(link.href);
  const given = [...new URLSearchParams(location.search)].filter(([name]) => CARRIED.includes(name));
  // A dashboard shows one seller, or all.
  const hasSeveral = given.filter(([name]) => name === "key").length > 1;
  address.search = String(new URLSearchParams(given.filter(([name]) => name !== "key" || !hasSeveral)));
  address.hash = ownToken() && String(new URLSearchParams({ token: ownToken() }));
  location.assign(address);
}
