// Offers a CSV file, and saves it. The server writes it, so it has all rows and digits, and text stays text.

/** @import {Locale} from "./locale.js" */
import { h, icon } from "./dom.js";

// The browser reads the file after the click has returned.
const KEPT_MS = 60000;
// Without it, Excel takes the file for one in the system's old code page.
const BYTE_ORDER_MARK = "\ufeff";

/** @param {Locale} locale @param {string} title of what is saved @param {() => void} onclick */
export function csvButton(locale, title, onclick) {
  const names = { title: locale.say("csv"), "aria-label": locale.say("csv.of", { title }) };
  return h("button.csv", { type: "button", ...names, onclick }, icon("download"));
}

/** @param {Blob} blob @param {string[]} nameParts such as a title and its days @param {boolean} isExact */
export function save(blob, nameParts, isExact) {
  const words = [...nameParts, isExact ? "" : "not-exact"].join(" ").replace(/[\u2068\u2069]/g, "");
  const name = words.match(/[\p{L}\p{M}\p{N}]+/gu)?.join("-") ?? "holdfast";
  const href = URL.createObjectURL(new Blob([BYTE_ORDER_MARK, blob], { type: blob.type }));
  Object.assign(document.createElement("a"), { href, download: `${name}.csv` }).click();
  setTimeout(() => URL.revokeObjectURL(href), KEPT_MS);
}
