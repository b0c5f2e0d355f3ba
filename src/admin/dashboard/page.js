// /dashboard: the element on a page of its own. It keeps its choices in the address itself; this page adds the seller.

/** @import {Problem} from "./client.js" */
/** @import {DashboardElement} from "./element.js" */
import { element, showHeader } from "../shell/header.js";
import { SellerPicker } from "../shell/sellers.js";
import { askSession, askViewer, goToLogin, hasOneSeller, ownToken, takeToken } from "../shell/session.js";

/** Those that the element does not read from the address. */
const ATTRIBUTES = ["timezone", "key", "lang", "theme"];
const RETRY_MS = 5000;

const board = /** @type {DashboardElement} */ (document.createElement("holdfast-dashboard"));
/** @type {SellerPicker | null} */
let picker = null;
let turn = 0;

function readAddress() {
  const given = new URLSearchParams(location.search);
  for (const name of ATTRIBUTES) {
    const value = given.get(name) ?? (name === "lang" ? navigator.language : null);
    if (value === null) board.removeAttribute(name);
    else board.setAttribute(name, value);
  }
  document.documentElement.dataset.theme = given.get("theme") ?? "";
  picker?.show(given.getAll("key").slice(0, 1).filter(Boolean));
}

/** @param {string[]} keys */
function choose([key]) {
  const address = new URL(location.href);
  if (key === undefined) address.searchParams.delete("key");
  else address.searchParams.set("key", key);
  history.pushState(null, "", address);
  readAddress();
}

/** The element says what is wrong, so a failure here only costs the navigation. */
async function offerHeader() {
  const own = ++turn;
  element("top").hidden = true;
  // A frame is a part of another site.
  if (parent !== globalThis.self) return;
  try {
    const session = await askSession();
    // A merchant with a link has no use for the other pages.
    if (ownToken() && hasOneSeller(session)) return;
    const viewer = await askViewer(session, board.lang);
    if (own !== turn) return;
    showHeader(viewer);
    picker = new SellerPicker(element("seller"), viewer, { choose, takesSeveral: false });
    readAddress();
  } catch (error) {
    const { isPassing, status } = /** @type {Problem} */ (error);
    if (isPassing) setTimeout(() => own === turn && offerHeader(), RETRY_MS);
    else if (status === 403 && !ownToken()) showHeader(null);
  }
}

function begin() {
  if (ownToken()) board.token = ownToken();
  readAddress();
  offerHeader();
}

board.addEventListener("problem", (event) => {
  if (/** @type {CustomEvent<Problem>} */ (event).detail.status !== 401 || ownToken()) return;
  event.preventDefault();
  goToLogin();
});
addEventListener("popstate", () => takeToken() ? begin() : readAddress());
board.toggleAttribute("menu");
board.toggleAttribute("address");
takeToken();
begin();
element("main").append(board);
