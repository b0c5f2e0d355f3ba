// Figures, rankings and tables. All text goes into the page as text, never as HTML.

/** @import {Answer, Quality, Value} from "./api.js" */
/** @import {Mark} from "./quality.js" */
/** @import {Selection} from "./selection.js" */
import { clockOf, written } from "./days.js";
import { verdictOf } from "./quality.js";
import { MOST_ROWS, RANKED } from "./queries.js";

/** @template {HTMLElement} [T=HTMLElement] @param {string} id @returns {T} */
export function element(id) {
  return /** @type {T} */ (document.getElementById(id));
}

/**
 * @template {keyof HTMLElementTagNameMap} K @param {K} tag @param {Partial<HTMLElementTagNameMap[K]>} properties
 * @param {(Node | string)[]} children
 */
export function make(tag, properties, ...children) {
  const made = Object.assign(document.createElement(tag), properties);
  made.append(...children);
  return made;
}

/** Replaces what has changed, and keeps the focus where it was. @param {HTMLElement} place @param {HTMLElement[]} children */
export function show(place, ...children) {
  if (children.map((it) => it.outerHTML).join("") === place.innerHTML) return;
  const focused = [...place.querySelectorAll("button")].findIndex((it) => it === document.activeElement);
  place.replaceChildren(...children);
  place.querySelectorAll("button")[focused]?.focus({ preventScroll: true });
}

/** A click on it puts `changes` into the address. @param {object} changes @param {(Node | string)[]} children */
export function choice(changes, /** @type {boolean | null} */ isChosen, ...children) {
  const button = make(
    "button",
    { type: "button", ariaPressed: isChosen === null ? null : String(isChosen) },
    ...children,
  );
  button.dataset.changes = JSON.stringify(changes);
  return button;
}

/** Decimals come as texts, and keep all their digits before the point. @param {Value | undefined} value @param {string} type */
export function formatted(value, type) {
  if (value === null || value === undefined) return "–";
  if (!isNumber(type)) return String(value);
  const digits = type === "int" || type.endsWith(",0)") ? 0 : 2;
  const isSmall = digits > 0 && Number(value) !== 0 && Math.abs(Number(value)) < 0.1;
  const options = isSmall
    ? { maximumSignificantDigits: 3 }
    : { minimumFractionDigits: digits, maximumFractionDigits: digits };
  return new Intl.NumberFormat(undefined, options).format(/** @type {number} */ (value));
}

/** @param {string} type */
export function isNumber(type) {
  return /^(int|double|decimal)/.test(type);
}

/** A sum over no rows is nothing sold; an average over none is unknown. @param {{function: string}} aggregate */
export function ofNoRows(aggregate) {
  return ["sum", "count"].includes(aggregate.function) ? 0 : null;
}

/**
 * @param {Selection} selection @param {Answer} total
 * @param {[Answer, Answer] | null} compared the whole windows of the span, and as many of the span before
 */
export function figures({ metric, value: chosen }, total, compared) {
  const isComparable = compared?.every((it) => it.quality.exact);
  return metric.select.flatMap((value, column) => {
    const number = total.rows[0]?.[column] ?? (total.quality.exact ? ofNoRows(value) : null);
    if (value.combined === null && number === null && value !== chosen) return [];
    const [now, before] = (compared ?? []).map((it) => Number(it.rows[0]?.[column] ?? ofNoRows(value) ?? NaN));
    const ratio = isComparable && before !== 0 ? Math.round(1000 * (now - before) / Math.abs(before)) / 1000 : NaN;
    const percent = Math.abs(ratio).toLocaleString(undefined, { style: "percent", maximumFractionDigits: 1 });
    const change = Number.isFinite(ratio) ? `${ratio > 0 ? "↑" : ratio < 0 ? "↓" : "="} ${percent}` : "";
    const [level, words] = verdictOf(total.quality, !value.function.startsWith("count"));
    return choice(
      { value: value.name },
      value === chosen,
      make("span", { className: "name" }, value.name),
      make("b", {}, formatted(number, value.type)),
      level === "good" ? make("span", { className: "quiet" }, change) : make("span", { className: level }, words),
    );
  });
}

/** What a panel's own answer lacks. @param {Quality} quality */
function remarks(quality) {
  const [level, words] = verdictOf(quality);
  const reason = quality.currency_note ?? [...quality.unavailable, ...quality.missing][0]?.reason;
  return level === "good" ? [] : [make("p", { className: level }, reason ? `${words}: ${reason}` : words)];
}

/** @param {Answer} answer @param {(name: string | null) => object} changesFor what a click on a line does */
export function ranking({ rows, columns, quality }, changesFor) {
  const largest = Math.max(0, ...rows.map((row) => Math.abs(Number(row[1]))));
  const lines = rows.slice(0, RANKED).map(([name, value]) => {
    const bar = make("span", { className: "bar" });
    bar.style.width = `${(100 * Math.abs(Number(value)) / largest || 0).toFixed(1)}%`;
    const label = name === null
      ? make("i", { className: "name" }, "none")
      : make("span", { className: "name" }, String(name) || "“”");
    const number = make("span", { className: "number" }, formatted(value, columns[1].type));
    return make("li", {}, choice(changesFor(name === null ? null : String(name)), null, bar, label, number));
  });
  const rest = rows.length > RANKED ? `The ${RANKED} largest.` : rows.length ? "" : "Nothing in this span.";
  return [...remarks(quality), make("ol", { className: "ranking" }, ...lines), make("p", { className: "quiet" }, rest)];
}

/** @param {Answer} answer @param {string} zone */
export function table({ columns, rows, quality }, zone) {
  const align = (/** @type {number} */ column) => ({ className: isNumber(columns[column].type) ? "number" : "" });
  const cell = (/** @type {Value} */ value, /** @type {number} */ column) => {
    const isTime = value !== null && columns[column].type === "timestamp";
    const time = () => new Date(clockOf(Date.parse(String(value)), zone)).toISOString().slice(0, 19).replace("T", " ");
    return make("td", align(column), isTime ? time() : String(value ?? "–"));
  };
  const head = make(
    "tr",
    {},
    ...columns.map(({ name }, column) => make("th", { scope: "col", ...align(column) }, name)),
  );
  const body = rows.slice(0, MOST_ROWS).map((row) => make("tr", {}, ...row.map(cell)));
  const grid = make("table", {}, make("thead", {}, head), make("tbody", {}, ...body));
  const count = rows.length > MOST_ROWS
    ? `The first ${MOST_ROWS} rows; CSV has all`
    : `${rows.length} row${rows.length === 1 ? "" : "s"}`;
  return [
    ...remarks(quality),
    make("div", { className: "wide", tabIndex: 0, role: "region", ariaLabel: "A scrollable table" }, grid),
    ...[`${count}. Times are in ${zone}.`, ...quality.notes ?? []].filter((it) => it !== quality.currency_note).map((
      it,
    ) => make("p", { className: "quiet" }, it)),
  ];
}

/** @param {unknown} error */
export function failure(error) {
  return make("p", { className: "bad" }, `✖ ${error instanceof Error ? error.message : error}`);
}

/** The marks of the chart in words. @param {Mark[]} marks @param {string[]} notes @param {string} zone */
export function reasons(marks, notes, zone) {
  const time = (/** @type {number} */ at) => written(at, "hour", zone);
  const line = (/** @type {Mark} */ { kind, label, reason, from, to }) => {
    const [since, until] = [
      from > 0 && kind !== "old" ? ` from ${time(from)}` : "",
      to < Infinity ? ` until ${time(to)}` : "",
    ];
    return make("li", { className: kind }, make("b", {}, label), `${since}${until}: ${reason}`);
  };
  return [...marks.map(line), ...notes.map((it) => make("li", { className: "note" }, it))];
}
