// Filters: for each column the values that count, as requests, addresses and chips have them. Null is "no value".

/** @import {Column, Condition, ShownFilter, Value} from "./client.js" */
/** @import {Locale} from "./locale.js" */
import { h, icon } from "./dom.js";
import { isolated } from "./locale.js";

/** @typedef {Record<string, (string | null)[]>} Filters */

/** @param {{locale: Locale}} scene @param {string | null} label @param {string | null} value */
export function groupName({ locale }, label, value) {
  return label || value || locale.say("group.none");
}

/** @param {Filters} filters @param {string} column */
export function valuesOf(filters, column) {
  return Object.hasOwn(filters, column) ? filters[column] : [];
}

/** With the value if it was not chosen, else without it. @param {Filters} filters @param {string} column @param {string | null} value */
export function toggled(filters, column, value) {
  const own = valuesOf(filters, column);
  const values = own.includes(value) ? own.filter((it) => it !== value) : [...own, value];
  return values.length ? { ...filters, [column]: values } : without(filters, [column]);
}

/** @param {Filters} filters @param {string[]} columns @returns {Filters} */
export function without(filters, columns) {
  return Object.fromEntries(Object.entries(filters).filter(([column]) => !columns.includes(column)));
}

/** @param {Filters} filters @returns {Condition[]} */
export function asConditions(filters) {
  return Object.entries(filters).map(([column, values]) => ({ column, in: values }));
}

/** The values of the parameter `filter`. @param {Filters} filters */
export function asParameters(filters) {
  return Object.entries(filters).flatMap(([column, values]) =>
    values.map((value) => value === null ? column : `${column}:${value}`)
  );
}

/** @param {string[]} parameters */
export function fromParameters(parameters) {
  return [...new Set(parameters)].filter(Boolean).reduce((filters, text) => {
    const [column, ...value] = text.split(":");
    return toggled(filters, column, value.length ? value.join(":") : null);
  }, /** @type {Filters} */ ({}));
}

/** Null if it has another shape. One value may stand without a list. @param {string | null} text @returns {Filters | null} */
export function fromJson(text) {
  try {
    const given = JSON.parse(text || "{}");
    const lists = Object.entries(given).map(([column, values]) => ({ column, values: [values].flat() }));
    // A number that is too large for a double would be another one.
    const fits = (/** @type {unknown} */ it) =>
      it === null || typeof it === "string" || typeof it === "boolean" || Number.isSafeInteger(it);
    if (given.constructor === Array || typeof given !== "object" || !lists.every((it) => it.values.every(fits))) {
      return null;
    }
    const texts = (/** @type {unknown[]} */ values) => [...new Set(values.map((it) => it === null ? null : `${it}`))];
    return Object.fromEntries(lists.filter((it) => it.values.length).map((it) => [it.column, texts(it.values)]));
  } catch {
    return null;
  }
}

/** Null without filters. @param {Filters} filters */
export function asJson(filters) {
  return Object.keys(filters).length ? JSON.stringify(filters) : null;
}

/** With the labels that `known` has. @param {Filters} filters @param {ShownFilter[]} known @returns {ShownFilter[]} */
function labelled(filters, known) {
  return Object.entries(filters).map(([name, values]) => {
    const own = known.filter((it) => it.name === name);
    const named = own.flatMap((it) => it.values);
    const shown = values.map((value) => named.find((it) => it.value === value) ?? { value, label: null });
    return { name, label: own[0]?.label ?? name, values: shown };
  });
}

/** As "Channel: App". @param {Locale} locale @param {Column} column @param {Value[]} values */
export function filterName(locale, column, values) {
  const names = values.map((it) => isolated(groupName({ locale }, it.label, it.value)));
  return locale.say("why.group", { by: isolated(column.label), value: locale.list(names, "disjunction") });
}

/** @param {Locale} locale @param {Filters} filters @param {ShownFilter[]} known */
export function filterNames(locale, filters, known) {
  return labelled(filters, known).map((it) => filterName(locale, it, it.values));
}

/** A group's name, which filters by it. @param {Locale} locale @param {Value} group @param {boolean} isChosen @param {() => void} onclick */
export function pickButton(locale, { label, value }, isChosen, onclick) {
  const name = groupName({ locale }, label, value);
  const words = locale.say("filter.by", { value: isolated(name) });
  const attributes = { type: "button", "aria-pressed": isChosen, "aria-label": words, title: words, onclick };
  return h("button.plain.pick", attributes, h("bdi", {}, name));
}

/** Each removes its filter. @param {Locale} locale @param {Filters} filters @param {ShownFilter[]} known @param {(filters: Filters) => void} change */
export function chips(locale, filters, known, change) {
  const all = labelled(filters, known).flatMap((column) =>
    column.values.map((group) => {
      const filter = filterName(locale, column, [group]);
      const onclick = () => change(toggled(filters, column.name, group.value));
      const attributes = { type: "button", "aria-label": locale.say("filter.remove", { filter }), onclick };
      return h("button.chip", attributes, h("span", {}, filter), icon("close"));
    })
  );
  const clear = all.length > 1 &&
    h("button.plain.clear", { type: "button", onclick: () => change({}) }, locale.say("filter.clear"));
  const group = { role: "group", "aria-label": locale.say("filters") };
  return all.length > 0 && h("div.chips", group, icon("filter"), ...all, clear);
}
