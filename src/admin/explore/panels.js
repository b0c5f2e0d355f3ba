// Figures, rankings and tables, from the dashboard's parts. All text goes into the page as text, never as HTML.

/** @import {Amount, Measure} from "../dashboard/client.js" */
/** @import {Child} from "../dashboard/dom.js" */
/** @import {Locale} from "../dashboard/locale.js" */
/** @import {Aggregate} from "../shell/session.js" */
/** @import {Answer, SqlQuality, Value} from "./api.js" */
/** @import {Numbers} from "./requests.js" */
/** @import {Selection} from "./selection.js" */
import { h, meter, render, table as grid } from "../dashboard/dom.js";
import { change, mayCompare } from "../dashboard/figures.js";
import { pickButton } from "../dashboard/filters.js";
import { doubtsBySpan, sentences } from "../dashboard/quality.js";
import { element } from "../shell/header.js";
import { isNumber } from "./api.js";
import { clockOf } from "./days.js";
import { messageOf, verdictOf } from "./quality.js";
import { MOST_ROWS, RANKED } from "./queries.js";
import { hasCurrency } from "./requests.js";
import { ofNoRows } from "./stored.js";

const MOST_DIGITS = 12;

/** @param {string} id @param {Child[]} children */
export function show(id, ...children) {
  render(element(id), children);
}

/** @param {unknown} error */
export function failure(error) {
  return h("p.bad", {}, `✖ ${messageOf(error)}`);
}

/** Under its name in the metric, and with digits enough for small amounts. @param {Numbers} numbers @param {number} index @returns {Measure} */
export function measureOf({ measures, aggregates, rows }, index) {
  const largest = Math.max(0, ...rows.map((it) => Math.abs(Number(it.values[index].value))));
  const isSmall = largest > 0 && largest < 0.1 && measures[index].format !== "percent";
  const digits = isSmall ? Math.min(2 - Math.floor(Math.log10(largest)), MOST_DIGITS) : measures[index].digits;
  // A metric does not say whether more is better.
  return { ...measures[index], label: aggregates[index].name, digits, better: "neither", has_rows: true };
}

/** @param {Locale} locale @param {Numbers} numbers @param {number} index @param {{value: Amount, currency: string | null}} cell */
function written(locale, numbers, index, { value, currency }) {
  if (!isNumber(numbers.aggregates[index].type)) return value ?? "–";
  return locale.amount(value, measureOf(numbers, index), currency);
}

/** Doubts about the span before do not count. @param {Locale} locale @param {Numbers} numbers @param {number} index */
export function judge(locale, numbers, index) {
  const doubts = doubtsBySpan({ locale, board: numbers }, numbers.measures[index].quality);
  const isAdded = Boolean(numbers.sql?.quality.currency_note) || doubts.now.some((it) => it.kind === "currencies");
  const isMixed = isAdded && !numbers.aggregates[index].function.startsWith("count");
  return { doubts, ...verdictOf({ isExact: !doubts.now.length, isMixed, ageMs: numbers.ageMs }) };
}

/**
 * @param {Locale} locale @param {Selection} selection @param {Numbers[]} answers
 * @param {{choose: (aggregate: Aggregate) => void, canCount: (aggregate: Aggregate) => boolean}} actions
 */
export function figures(locale, selection, answers, { choose, canCount }) {
  return selection.metric.select.flatMap((aggregate) => {
    const numbers = answers.find((it) => it.aggregates.includes(aggregate)) ?? answers[0];
    const index = numbers.aggregates.indexOf(aggregate);
    const scene = { locale, board: numbers };
    const { doubts, level, words } = judge(locale, numbers, index);
    const cell = numbers.rows.at(0)?.values[index];
    const { compared = null, previous = null, currency = null } = cell ?? {};
    const isCounted = aggregate.combined !== null || !numbers.sql;
    const counted = cell?.value ?? (isCounted ? ofNoRows(aggregate) : null);
    // Where sales are missing, nothing counted does not mean nothing sold.
    const value = doubts.now.length && Number(counted) === 0 ? null : counted;
    const isChosen = aggregate === selection.value;
    const isWaiting = !isCounted && value === null && !isChosen;
    if (isWaiting && !canCount(aggregate)) return [];
    const text = written(locale, numbers, index, { value, currency });
    const isCompared = isNumber(aggregate.type) && Number(previous) !== 0 && mayCompare(scene, doubts);
    const trend = isWaiting
      ? h("span.quiet", {}, "Choose it to count")
      : level !== "good"
      ? h("span", { class: level }, words)
      : numbers.sql && aggregate.function === "avg" && value !== null && hasCurrency(answers)
      ? h("span.quiet", {}, "As stored")
      : isCompared && change(scene, measureOf(numbers, index), compared, previous, currency);
    return h(
      "button.card.figure",
      { type: "button", "aria-pressed": isChosen, onclick: () => choose(aggregate) },
      h("span.quiet", {}, aggregate.name),
      h("b.value", { style: { "--letters": text.length } }, text),
      h("span.trend", {}, trend),
    );
  });
}

/** What the changes are against, and whose days these are. @param {Locale} locale @param {Selection} selection @param {Numbers} numbers */
export function figuresNote(locale, { metric, zone }, numbers) {
  const { previous, until, from, rows, quality } = numbers;
  const clocks = `Days begin by ${metric.zone_by ? `each row’s own ${metric.zone_by}` : zone}.`;
  if (!previous || until === `${from}T00:00`) return clocks;
  if (!quality.exact) return `No comparison: one of the two spans is not exact. ${clocks}`;
  const isEmpty = rows.every((row) => row.values.every((it) => it.previous === null || Number(it.previous) === 0));
  if (isEmpty) return `Nothing is counted in the span before. ${clocks}`;
  const cut = until ? ", up to the same point" : "";
  return `Changes are against ${locale.days(previous.from, previous.to)}${cut}. ${clocks}`;
}

/** @param {{level: string, words: string}} verdict @param {string | undefined} reason */
function remark({ level, words }, reason) {
  return level !== "good" && h("p", { class: level }, reason ? `${words}: ${reason}` : words);
}

/** @param {SqlQuality} quality */
function reasonOf(quality) {
  return quality.currency_note ?? [...quality.unavailable, ...quality.missing].at(0)?.reason;
}

/** @param {Locale} locale @param {Numbers} numbers @param {(value: string | null) => void} pick */
export function ranking(locale, numbers, pick) {
  const { rows, more, sql } = numbers;
  const size = (/** @type {Amount} */ amount) => Math.abs(Number(amount)) || 0;
  const largest = Math.max(0, ...rows.map((it) => size(it.values[0].value)));
  const lines = rows.map(({ groups: [{ value, label }], values: [cell] }) => {
    // An empty text and no value are two groups.
    const group = { value, label: label || (value === "" ? "“”" : null) };
    return h(
      "li",
      {},
      h("span.place"),
      h("span.name", {}, pickButton(locale, group, false, () => pick(value)), meter(size(cell.value) / largest)),
      h("bdi.number", {}, written(locale, numbers, 0, cell)),
    );
  });
  const verdict = judge(locale, numbers, 0);
  const reason = sql ? reasonOf(sql.quality) : sentences({ locale, board: numbers }, verdict.doubts.now).join(" ");
  const rest = more ? `The ${RANKED} largest.` : !rows.length && verdict.level === "good" && "Nothing in this span.";
  return [remark(verdict, reason), h("ol.groups", {}, ...lines), rest && h("p.quiet.foot", {}, rest)];
}

/** Values stand as SQL gives them, since a number may be an id. @param {Answer} answer @param {string} zone */
export function table({ columns, rows, quality }, zone) {
  const align = (/** @type {number} */ column) => ({ class: isNumber(columns[column].type) && "number" });
  const cell = (/** @type {Value} */ value, /** @type {number} */ column) => {
    const isTime = value !== null && columns[column].type === "timestamp";
    const time = () => new Date(clockOf(Date.parse(String(value)), zone)).toISOString().slice(0, 19).replace("T", " ");
    return h("td", align(column), isTime ? time() : String(value ?? "–"));
  };
  const head = columns.map(({ name }, column) => h("th", { scope: "col", ...align(column) }, name));
  const count = rows.length > MOST_ROWS
    ? `The first ${MOST_ROWS} rows; CSV has all`
    : `${rows.length} row${rows.length === 1 ? "" : "s"}`;
  const notes = [`${count}. Times are in ${zone}.`, ...quality.notes ?? []];
  const state = { isExact: quality.exact, isMixed: Boolean(quality.currency_note), ageMs: quality.age_ms ?? 0 };
  return [
    remark(verdictOf(state), reasonOf(quality)),
    grid("A scrollable table", head, rows.slice(0, MOST_ROWS).map((row) => row.map(cell))),
    ...notes.filter((it) => it !== quality.currency_note).map((it) => h("p.quiet.foot", {}, it)),
  ];
}
