// The picker of a seller: a combobox that lists the largest, finds one by its name, and takes any key that is typed.

/** @import {Viewer} from "./session.js" */
import { h, icon, patch } from "../dashboard/dom.js";
import { hasOneSeller } from "./session.js";

/** `key` is null for all sellers. @typedef {{key: string | null, name: string, amount: string}} Seller */

const MOST_ASKED = 1000;
const MOST_SHOWN = 50;
const DAYS = 30;
const ALL = { key: null, name: "All", amount: "" };

/** The measure that sellers are ranked by, money if there is any, and its owner's column. @param {Viewer} viewer */
function rankingOf({ measures, owners }) {
  const all = measures.filter((it) => it.grains.includes("day")).flatMap((measure) => {
    const column = measure.columns.find((it) => owners.includes(it.name));
    return column ? [{ measure, column }] : [];
  });
  // A metric's own measures are the quickest.
  const ofMetrics = all.filter((it) => it.measure.name.includes("."));
  const totals = [...ofMetrics, ...all].filter((it) => !it.measure.level);
  // Without a currency, an amount is told from a count only by its decimals.
  return totals.find((it) => it.measure.format === "money") ??
    totals.find((it) => it.measure.format === "number" && it.measure.digits) ?? all.at(0);
}

export class SellerPicker {
  #place;
  #viewer;
  #ranking;
  #choose;
  #takesSeveral;
  /** @type {string[]} */
  #keys = [];
  /** Null until they are known. @type {Seller[] | null} */
  #largest = null;
  /** @type {Map<string | null, string>} */
  #names = new Map();
  #note = "";
  /** Null while the list is closed. @type {string | null} */
  #typed = null;
  #active = 0;

  /**
   * @param {HTMLElement} place @param {Viewer} viewer
   * @param {{choose: (keys: string[]) => void, takesSeveral: boolean}} options
   */
  constructor(place, viewer, { choose, takesSeveral }) {
    this.#place = place;
    this.#viewer = viewer;
    this.#ranking = rankingOf(viewer);
    this.#choose = choose;
    this.#takesSeveral = takesSeveral;
    place.hidden = hasOneSeller(viewer.session) ||
      !(viewer.owners.length || viewer.session.keys || viewer.hasDashboards);
    place.replaceChildren();
  }

  /** @param {string[]} keys those of the address */
  show(keys) {
    if (this.#place.hidden) return;
    const isNew = keys.length === 1 && keys[0] !== this.#keys[0] && !this.#names.has(keys[0]);
    this.#keys = keys;
    // Without its name, a seller is shown by its key.
    if (isNew) this.#ask(keys).then(() => this.#draw(), () => {});
    this.#draw();
  }

  /** @param {string[]} [keys] */
  async #ask(keys) {
    if (!this.#ranking) return { sellers: [], note: "Type a key." };
    const { client, locale } = this.#viewer;
    const { measure, column } = this.#ranking;
    const request = { measures: [measure.name], by: [column.name], span: `${DAYS}d`, lang: locale.tag };
    const { rows, more, quality } = await client.measures({ ...request, keys, limit: MOST_ASKED });
    /** @type {Map<string, Seller>} */
    const sellers = new Map();
    for (const { groups: [{ value: key, label }], values: [{ value, currency }] } of rows) {
      if (key === null) continue;
      // A seller has a row for each of its currencies.
      const amount = [sellers.get(key)?.amount, locale.amount(value, measure, currency)].filter(Boolean).join(", ");
      sellers.set(key, { key, name: label || key, amount });
    }
    if (!keys) this.#names.clear();
    sellers.forEach(({ name }, key) => this.#names.set(key, name));
    const which = more ? `The ${locale.number(sellers.size)} largest by ` : "The largest by ";
    const note = `${which}${locale.within(measure.label)}, last ${DAYS} days${quality.exact ? "" : " (not exact)"}.`;
    return { sellers: [...sellers.values()], note: `${note} Type to find others; any key works.` };
  }

  async #open() {
    if (this.#typed !== null) return;
    this.#type("");
    const failed = (/** @type {Error} */ error) => ({ sellers: [], note: `No list: ${error.message}. Type a key.` });
    const { sellers, note } = await this.#ask().catch(failed);
    const listed = new Set(sellers.map((it) => it.key));
    const others = (this.#viewer.session.keys ?? []).filter((key) => !listed.has(key));
    this.#largest = [...sellers, ...others.map((key) => ({ key, name: key, amount: "" }))];
    this.#note = note;
    this.#draw();
  }

  /** @param {string | null} text */
  #type(text) {
    this.#typed = text;
    this.#active = 0;
    this.#draw();
  }

  /** A key that is typed comes first, unless it is a part of names. @returns {Seller[]} */
  #options() {
    const typed = this.#typed?.trim() ?? "";
    const largest = this.#largest ?? [];
    if (!typed) return [ALL, ...largest];
    const has = (/** @type {string | null} */ text) => text?.toLowerCase().includes(typed.toLowerCase());
    const same = largest.find((it) => it.key === typed);
    const like = largest.filter((it) => it !== same && (has(it.name) || has(it.key)));
    const own = same ?? { key: typed, name: `Use the key “${typed}”`, amount: "" };
    const isName = !same && !/^\d+$/.test(typed) && like.some((it) => it.name !== it.key && has(it.name));
    return isName ? [...like.slice(0, MOST_SHOWN - 1), own] : [own, ...like];
  }

  /** @param {Seller} seller @param {boolean} isAdded */
  #pick({ key }, isAdded) {
    const kept = isAdded && this.#takesSeveral ? this.#keys.filter((it) => it !== key) : [];
    this.#type(null);
    this.#choose(key === null ? [] : [...kept, key]);
  }

  /** @param {KeyboardEvent} event @param {Seller[]} options */
  #press(event, options) {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (event.isComposing) return;
    if (event.key === "Escape") this.#type(null);
    // It would count as input, and open the list again.
    if (event.key === "Enter") event.preventDefault();
    if (event.key === "Enter" && this.#typed !== null) this.#pick(options[this.#active], event.shiftKey);
    if (!step) return;
    event.preventDefault();
    if (this.#typed === null) return void this.#open();
    this.#active = (this.#active + step + options.length) % options.length;
    this.#draw();
    this.#place.querySelector("[aria-selected=true]")?.scrollIntoView({ block: "nearest" });
  }

  /** @param {Seller} seller @param {number} index */
  #option(seller, index) {
    const { key, name, amount } = seller;
    const attributes = {
      ...{ id: `seller-${index}`, role: "option", "aria-selected": index === this.#active },
      class: (key === null ? !this.#keys.length : this.#keys.includes(key)) && "chosen",
      onclick: (/** @type {MouseEvent} */ event) => this.#pick(seller, event.shiftKey),
    };
    const hasName = this.#names.get(key) === name && name !== key;
    return h("li", attributes, h("bdi", {}, name), hasName && h("bdi.quiet", {}, key), h("bdi.quiet", {}, amount));
  }

  #draw() {
    const options = this.#options().slice(0, MOST_SHOWN);
    this.#active = Math.min(this.#active, options.length - 1);
    const isOpen = this.#typed !== null;
    const label = this.#ranking?.column.label ?? "Seller";
    const chosen = this.#keys.map((key) => this.#names.get(key) ?? key).join(", ");
    const input = h("input", {
      ...{ id: "seller-input", role: "combobox", autocomplete: "off", spellcheck: false, "aria-autocomplete": "list" },
      ...{ "aria-controls": "sellers", "aria-expanded": isOpen, "aria-describedby": "sellers-note" },
      "aria-activedescendant": isOpen ? `seller-${this.#active}` : null,
      placeholder: isOpen ? "Search by name or key" : ALL.name,
      value: this.#typed ?? chosen,
      onclick: () => this.#open(),
      // What is typed replaces the name that is shown.
      onbeforeinput: () => this.#open(),
      oninput: (/** @type {{target: HTMLInputElement}} */ event) => this.#type(event.target.value),
      onkeydown: (/** @type {KeyboardEvent} */ event) => this.#press(event, options),
      onblur: () => this.#type(null),
    });
    const notes = [
      this.#largest ? this.#note : "Loading …",
      this.#takesSeveral && this.#keys.length > 0 && "Hold Shift to add one.",
    ];
    const menu = h(
      "div",
      // A click on the list must not take the focus, which would close it.
      { id: "seller-menu", hidden: isOpen ? null : "", onmousedown: (/** @type {Event} */ it) => it.preventDefault() },
      h(
        "ul",
        { id: "sellers", role: "listbox", "aria-label": label },
        ...options.map((it, at) => this.#option(it, at)),
      ),
      h("p", { id: "sellers-note" }, notes.filter(Boolean).join(" ")),
    );
    patch(this.#place, [h("label", { for: "seller-input" }, label), input, icon("more"), menu]);
  }
}
