// Describes elements, and changes the page to match. Elements stay, so a live update keeps focus, selection and scrolling.
// Text goes in as text, and styles through the CSSOM, which a Content-Security-Policy allows.

/**
 * @typedef {Record<string, unknown> & {style?: Record<string, string | number>}} Attributes
 * @typedef {{tag: string, attributes: Attributes, children: Child[]}} Described
 * @typedef {Described | string | null | undefined | false} Child
 */

const SVG_TAGS = ["svg", "path"];

/** @type {WeakMap<Node, Attributes>} */
const applied = new WeakMap();

/**
 * A child that is left out keeps its place, so those after it stay the same elements.
 * @param {string} name a tag and its classes, as `p.quiet` @param {Attributes} attributes @param {Child[]} children
 * @returns {Described}
 */
export function h(name, attributes = {}, ...children) {
  const [tag, ...classes] = name.split(".");
  const all = [...classes, attributes.class].filter(Boolean).join(" ");
  return { tag, attributes: { ...attributes, class: all || null }, children };
}

/** @param {Element | ShadowRoot} parent @param {Child[]} children */
export function patch(parent, children) {
  children.forEach((child, index) => {
    const old = parent.childNodes[index];
    const tag = child && typeof child === "object" ? child.tag : "#text";
    const node = old?.nodeName.toLowerCase() === tag ? old : create(tag);
    if (child && typeof child === "object") update(/** @type {HTMLElement} */ (node), child);
    else if (node.nodeValue !== (child || "")) node.nodeValue = child || "";
    if (!old) parent.append(node);
    else if (old !== node) old.replaceWith(node);
  });
  while (parent.childNodes.length > children.length) parent.lastChild?.remove();
}

/**
 * Patches, opens the dialogs that have content, and closes the others. If the focused element goes, the nearest button
 * takes its place, so that the keyboard does not start again at the top of the page.
 * @param {Element | ShadowRoot} root @param {Child[]} children
 */
export function render(root, children) {
  const focused = /** @type {Document | ShadowRoot} */ (root.getRootNode()).activeElement;
  const around = [];
  for (let it = focused?.parentElement; it && root.contains(it); it = it.parentElement) around.push(it);
  patch(root, children);
  const dialogs = [...root.querySelectorAll("dialog")];
  const closing = dialogs.filter((it) => it.open && !it.firstElementChild);
  closing.forEach((it) => it.close());
  for (const it of dialogs) if (!it.open && it.firstElementChild && it.isConnected) it.showModal();
  if (focused?.isConnected || closing.length) return;
  const buttons = around.filter((it) => it.isConnected).flatMap((it) => [...it.querySelectorAll("button")]);
  buttons.find((it) => it.offsetParent)?.focus({ preventScroll: true });
}

/** @param {string} tag */
function create(tag) {
  if (tag === "#text") return document.createTextNode("");
  return SVG_TAGS.includes(tag)
    ? document.createElementNS("http://www.w3.org/2000/svg", tag)
    : document.createElement(tag);
}

/** @param {HTMLElement} element @param {Described} described */
function update(element, { attributes, children }) {
  const before = applied.get(element) ?? {};
  applied.set(element, attributes);
  // A menu's value needs its options.
  patch(element, children);
  for (const name of Object.keys({ ...before.style, ...attributes.style })) {
    const value = attributes.style?.[name];
    if (value !== before.style?.[name]) element.style.setProperty(name, String(value ?? ""));
  }
  for (const name of Object.keys({ ...before, ...attributes })) {
    const value = attributes[name];
    if (name === "style" || value === before[name]) continue;
    if (name.startsWith("on") || name === "value") Reflect.set(element, name, value ?? null);
    else if (value === null || value === undefined) element.removeAttribute(name);
    else element.setAttribute(name, String(value));
  }
}

const ICONS = {
  up: "M8 13V3M4 7l4-4 4 4",
  down: "M8 3v10M4 9l4 4 4-4",
  same: "M4 8h8",
  check: "M3.5 8.5l3 3 6-7",
  clock: "M8 1.75a6.25 6.25 0 1 0 .01 0M8 4.5V8l2.5 1.5",
  warning: "M8 2l6.5 11.5h-13zM8 6.5v3M8 11.5v.01",
  more: "M4 6l4 4 4-4",
  back: "M10 4l-4 4 4 4",
  next: "M6 4l4 4-4 4",
  download: "M8 2.5V10M5 7l3 3 3-3M3 13h10",
  filter: "M2.5 3.5h11L9.5 8.5V13l-3-1.5v-3z",
  close: "M4 4l8 8M12 4l-8 8",
  table: "M2 3h12v10H2zM2 6.5h12M2 9.75h12M6 3v10",
  sprout: "M8 14V8M8 8C8 5 6 4 3 4c0 3 2 4 5 4M8 7c0-3 2-4.5 5-4.5C13 5.5 11 7 8 7M5 14h6",
};

/** Words always stand beside it. @param {keyof typeof ICONS} name */
export function icon(name) {
  return h("svg.icon", { viewBox: "0 0 16 16", "aria-hidden": true }, h("path", { d: ICONS[name] }));
}

/** For screen readers only. @param {string} text */
export function spoken(text) {
  return h("span.spoken", {}, text);
}

/** @param {number} part from 0 to 1 */
export function percent(part) {
  return `${(100 * part || 0).toFixed(2)}%`;
}

/** @param {number} part from 0 to 1 */
export function meter(part) {
  return h("span.meter", {}, h("i", { class: part > 0 && "some", style: { width: percent(part) } }));
}

/** @param {string} label @param {[string, string][]} options @param {string} value @param {(value: string) => void} choose */
export function menu(label, options, value, choose) {
  const onchange = (/** @type {{target: HTMLSelectElement}} */ event) => choose(event.target.value);
  const all = options.map(([value, words]) => h("option", { value }, words));
  return h("select", { "aria-label": label, value, onchange }, ...all);
}

/** It scrolls, by keyboard too. @param {string} label @param {Child[]} head @param {Child[][]} rows */
export function table(label, head, rows) {
  const body = rows.map((cells) => h("tr", {}, ...cells));
  const grid = h("table", {}, h("thead", {}, h("tr", {}, ...head)), h("tbody", {}, ...body));
  return h("div.scrolls", { tabindex: 0, role: "group", "aria-label": label }, grid);
}
