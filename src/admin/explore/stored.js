// A metric's rows, read in SQL and shaped as an answer about measures. This is for what a request refuses, such as the
// minimum of a text, hours of many weeks, or a sum over currencies; and for the reasons that it does not tell.

/** @import {Amount, Doubt, Measure, MeasureRow} from "../dashboard/client.js" */
/** @import {Aggregate} from "../shell/session.js" */
/** @import {Answer, Value} from "./api.js" */
/** @import {Mark} from "./quality.js" */
/** @import {Range} from "./queries.js" */
/** @import {Details, Numbers} from "./requests.js" */
/** @import {Selection, Span} from "./selection.js" */
import { clockOf, dayOf, plusDays, WINDOW_MS } from "./days.js";
import { doubtsOfMarks, markOfFailure, marksOf, qualityOf } from "./quality.js";
import * as queries from "./queries.js";

/** A sum over no rows is nothing sold; an average over none is unknown. @param {Aggregate} aggregate */
export function ofNoRows(aggregate) {
  return ["sum", "count"].includes(aggregate.function) ? "0" : null;
}

/** @param {Value | undefined} value @returns {Amount} */
function textOf(value) {
  return value === null || value === undefined ? null : String(value);
}

/** @param {number} at @param {string} zone */
function minuteOf(at, zone) {
  return new Date(clockOf(at, zone)).toISOString().slice(0, 16);
}

/** @param {Aggregate} aggregate @returns {Measure} */
function measureOf({ name, type }) {
  const digits = type === "int" || type.endsWith(",0)") ? 0 : 2;
  const plain = { description: null, unit: null, explains: false, level: false };
  return { name, label: name, format: "number", digits, better: "neither", ...plain };
}

/**
 * @param {Selection} selection @param {Answer} answer
 * @param {{aggregates: Aggregate[], rows: Pick<MeasureRow, "values">[], earlier?: Mark[]}} content @returns {Numbers}
 */
function shaped(selection, { quality: given }, { aggregates, rows, earlier = [] }) {
  const { span, before, now, zone, ownZone, window } = selection;
  const days = (/** @type {Span} */ { from, until }) => ({ from, to: plusDays(until, -1), until: null });
  /** @type {Doubt[]} */
  const doubts = [
    ...doubtsOfMarks(marksOf(given, selection), span.bounds),
    ...before ? doubtsOfMarks(earlier, before.bounds) : [],
  ];
  const quality = qualityOf(given, doubts);
  const today = dayOf(now, zone);
  return {
    ...days(span),
    previous: before && days(before),
    ...{ timezone: ownZone, today, in_progress: span.from <= today && today < span.until, grain: window },
    ...{ by: [], row_count: rows.length, more: false, quality, aggregates, ageMs: given.age_ms ?? 0 },
    measures: aggregates.map((it) => ({ ...measureOf(it), quality })),
    rows: rows.map((it) => ({ groups: [], currency: null, ...it })),
    sql: { quality: given, earlier },
  };
}

/** @param {Value | undefined} value @param {Amount} compared @param {Amount} previous */
function cell(value, compared = null, previous = null) {
  return { currency: null, value: textOf(value), compared, previous };
}

/** A span before that fails costs only the comparison. @param {Selection} selection @param {boolean} isCompared */
async function askSeries(selection, isCompared) {
  const ask = (/** @type {Range} */ range) => queries.askWhatThereIs((it) => queries.series(selection, it), range);
  const asked = isCompared && selection.before && ask(selection.before).then(
    ({ rows, quality }) => ({ rows, marks: marksOf(quality, selection) }),
    (error) => ({ rows: [], marks: [markOfFailure(error)] }),
  );
  return { answer: await ask(selection.span), before: await asked || { rows: [], marks: [] } };
}

/** Why the chart's numbers are not exact, and which tiers stand in. @param {Selection} selection @param {boolean} isCompared @returns {Promise<Details>} */
export async function details(selection, isCompared) {
  const { answer, before } = await askSeries(selection, isCompared);
  return { quality: answer.quality, earlier: before.marks };
}

/** @param {Selection} selection */
export async function series(selection) {
  const { value, span, window, zone } = selection;
  const { answer, before } = await askSeries(selection, true);
  /** @param {Value[][]} rows @param {number[]} bounds */
  const windows = (rows, bounds) => {
    const found = new Map(rows.map(([start, number]) => [Date.parse(String(start)), textOf(number)]));
    return bounds.slice(0, -1).map((at) => ({
      name: WINDOW_MS[window] < WINDOW_MS.day ? minuteOf(at, zone) : dayOf(at, zone),
      amount: found.has(at) ? found.get(at) : ofNoRows(value),
    }));
  };
  const earlier = windows(before.rows, selection.before?.bounds ?? []);
  const rows = windows(answer.rows, span.bounds).map(({ name, amount }, index) => ({
    window: name,
    previous_window: earlier[index]?.name,
    values: [cell(amount, null, earlier[index]?.amount)],
  }));
  // Such windows begin some microseconds beside the jump.
  if (answer.rows.some(([start]) => /\.\d{6}Z$/.test(String(start)))) {
    const note = `The chart has no place for the hour that clocks in ${zone} skip. The totals have it.`;
    answer.quality.notes = [...answer.quality.notes ?? [], note];
  }
  return shaped(selection, answer, { aggregates: [value], rows, earlier: before.marks });
}

/** @param {Selection} selection @param {Aggregate[]} aggregates @returns {Promise<Numbers>} */
export async function totals(selection, aggregates) {
  const { span, before, now, zone } = selection;
  const ask = (/** @type {Range} */ range) =>
    queries.askWhatThereIs((it) => queries.totals(selection, aggregates, it), range);
  // Half a day against a whole one would look like a loss, so only windows that have ended are compared.
  const ended = span.bounds.filter((at) => at <= now).length - 1;
  const isRunning = ended < span.bounds.length - 1;
  const whole = (/** @type {Span} */ { from, until, bounds }) => ({
    from,
    until: isRunning && ended < bounds.length ? new Date(bounds[ended]).toISOString() : until,
  });
  const total = await ask(span);
  const isShown = aggregates.some((it, column) => it.combined !== null || textOf(total.rows[0]?.[column]) !== null);
  const both = before && ended > 0 && isShown
    ? await Promise.all([ask(whole(span)), ask(whole(before))]).catch(() => [])
    : [];
  const values = aggregates.map((aggregate, column) => {
    const amount = (/** @type {Answer | undefined} */ it) =>
      it?.quality.exact ? textOf(it.rows[0]?.[column]) ?? (aggregate.combined && ofNoRows(aggregate)) : null;
    return cell(total.rows[0]?.[column], amount(both[0]), amount(both[1]));
  });
  const earlier = both.length ? marksOf(both[1].quality, selection) : [];
  const until = isRunning && ended >= 0 ? minuteOf(span.bounds[ended], zone) : null;
  return { ...shaped(selection, total, { aggregates, rows: [{ values }], earlier }), until };
}

/** @param {Selection} selection @param {string} column @returns {Promise<Numbers>} */
export async function ranking(selection, column) {
  const answer = await queries.askWhatThereIs((range) => queries.ranking(selection, column, range), selection.span);
  const rows = answer.rows.slice(0, queries.RANKED).map(([name, amount]) => ({
    groups: [{ value: textOf(name), label: null }],
    values: [cell(amount)],
  }));
  const more = answer.rows.length > rows.length;
  return { ...shaped(selection, answer, { aggregates: [selection.value], rows }), more };
}
