// The page's numbers, by the request that dashboards use. Where that has no answer, stored.js gives one of the same shape.

/** @import {MeasureAnswer, MeasureRequest, Problem} from "../dashboard/client.js" */
/** @import {Aggregate, Viewer} from "../shell/session.js" */
/** @import {SqlQuality} from "./api.js" */
/** @import {Mark} from "./quality.js" */
/** @import {Selection, Span} from "./selection.js" */
import * as api from "./api.js";
import { daysBetween, plusDays } from "./days.js";
import * as queries from "./queries.js";
import * as stored from "./stored.js";

/**
 * The measures are `aggregates`, in that order. `sql` is there if SQL gave the numbers; `earlier` is about the span before.
 * @typedef {{quality: SqlQuality, earlier: Mark[]}} Details
 * @typedef {MeasureAnswer & {aggregates: Aggregate[], ageMs: number, sql?: Details}} Numbers
 */

const MOST_MEASURES = 20;
// Averages take at most a tenth of the time.
const PAUSE_FACTOR = 9;
/** The longest spans that a request takes. The page allows longer ones. @type {Record<string, number>} */
const MOST_DAYS = { minute: 2, hour: 14, day: 732, week: 3660, month: 3660 };

/** Requests that were of no use, so that each refresh does not repeat them. @type {Set<string>} */
const useless = new Set();

/** The last answer with the averages, and when to ask again. @type {{numbers: Numbers | null, dueAt: number}} */
let slow = { numbers: null, dueAt: 0 };

/** For another selection or token. */
export function forgetRequests() {
  useless.clear();
  slow = { numbers: null, dueAt: 0 };
}

/** @param {Viewer} viewer @param {Selection} selection @param {Aggregate} aggregate */
export function offered({ measures }, { metric }, aggregate) {
  return measures.find((it) => it.name === `${metric.name}.${aggregate.name}`);
}

/** @param {Viewer} viewer @param {Selection} selection @param {Aggregate} aggregate */
export function isMeasure(viewer, selection, aggregate) {
  const { window, span } = selection;
  const grains = offered(viewer, selection, aggregate)?.grains ?? [];
  // Without days, a request would compare an unfinished week with a whole one.
  return grains.includes(window) && grains.includes("day") && daysBetween(span.from, span.until) <= MOST_DAYS[window];
}

/** @param {Viewer} viewer @param {Selection} selection @param {Aggregate[]} aggregates @returns {MeasureRequest} */
function requestOf({ locale, session }, { metric, span, keys, filters, ownZone }, aggregates) {
  return {
    measures: aggregates.map((it) => `${metric.name}.${it.name}`),
    filters: filters.map(([column, value]) => ({ column, in: [value] })),
    from: span.from,
    to: plusDays(span.until, -1),
    lang: locale.tag,
    // The metric's own windows are shown, not those of the token's zone.
    timezone: session.timezone && session.timezone !== ownZone ? ownZone : undefined,
    keys: keys.length ? keys : undefined,
  };
}

/** @param {Span | null} before */
function against(before) {
  return before && { previous_from: before.from, previous_to: plusDays(before.until, -1) };
}

/**
 * Null if SQL must answer: it adds currencies up, with a warning, and shows the days that are left without the cold tier.
 * @param {Viewer} viewer @param {Selection} selection @param {Aggregate[]} aggregates @param {Partial<MeasureRequest>} more
 * @returns {Promise<Numbers | null>}
 */
async function measure(viewer, selection, aggregates, more) {
  const request = { ...requestOf(viewer, selection, aggregates), ...more };
  const key = JSON.stringify(request);
  if (useless.has(key) || !aggregates.every((it) => isMeasure(viewer, selection, it))) return null;
  try {
    const askedAt = Date.now() + viewer.clockAheadMs;
    const answer = await viewer.client.measures(request);
    const isApart = new Set(answer.rows.map((it) => it.currency)).size > 1 || (answer.more && !request.by);
    const ageMs = askedAt - Date.parse(answer.quality.as_of ?? "") || 0;
    if (!isApart) return { ...answer, aggregates, ageMs };
  } catch (error) {
    const { code, isPassing, status } = /** @type {Problem} */ (error);
    if (code === "cold-unavailable") return null;
    if (isPassing || status === 401) throw error;
  }
  useless.add(key);
  return null;
}

/** A row for each window. @param {Selection} selection */
function byWindow({ window, span }) {
  return { grain: window, order: ["window"], limit: span.bounds.length };
}

/** @param {Viewer} viewer @param {Selection} selection */
export async function series(viewer, selection) {
  const more = { ...byWindow(selection), ...against(selection.before) };
  return await measure(viewer, selection, [selection.value], more) ?? stored.series(selection);
}

/** @param {Viewer} viewer @param {Selection} selection */
export async function saveSeries(viewer, selection) {
  const { metric, value } = selection;
  const answer = await measure(viewer, selection, [value], byWindow(selection));
  if (!answer) return api.download(queries.seriesAsShown(selection), metric.name);
  const file = await viewer.client.measuresCsv({ ...requestOf(viewer, selection, [value]), ...byWindow(selection) });
  api.save(file, metric.name, answer.quality);
}

/** @param {Numbers[]} answers */
export function hasCurrency(answers) {
  return answers.some(({ rows }) => rows.some(({ values }) => values.some((it) => it.currency)));
}

/**
 * All aggregates; an aggregate's first answer holds. Averages and distinct counts may need the table's rows, which is slow.
 * So averages have their own pace, and a distinct count is requested only if it is chosen.
 * @param {Viewer} viewer @param {Selection} selection @param {(answers: Numbers[]) => void} late gets them again, with new averages
 */
export async function totals(viewer, selection, late) {
  const own = slow;
  const { metric, value, before } = selection;
  const request = (/** @type {Aggregate[]} */ all) => measure(viewer, selection, all, { ...against(before) });
  const measures = metric.select.filter((it) => isMeasure(viewer, selection, it)).slice(0, MOST_MEASURES);
  const quick = measures.filter((it) => it === value || (it.combined !== null && it.function !== "avg"));
  const others = metric.select.filter((it) => !quick.includes(it));
  const answers = await Promise.all([
    ...quick.length ? [request(quick).then((answer) => answer ?? stored.totals(selection, quick))] : [],
    ...others.length ? [stored.totals(selection, others)] : [],
  ]);
  // Beside converted amounts, a stored one would be misread.
  const isLacking = (/** @type {Aggregate} */ it) =>
    hasCurrency(answers) || answers.at(-1)?.rows[0].values[others.indexOf(it)].value === null;
  const averages = others.filter((it) => it.function === "avg" && measures.includes(it) && isLacking(it));
  if (!averages.length) return answers;
  const all = () => own.numbers ? answers.toSpliced(-1, 0, own.numbers) : answers;
  const started = performance.now();
  if (started < own.dueAt) return all();
  own.dueAt = Infinity;
  request(averages).catch(() => null).then((numbers) => {
    own.numbers = numbers;
    own.dueAt = performance.now() + PAUSE_FACTOR * (performance.now() - started);
    late(all());
  });
  return all();
}

/** @param {Viewer} viewer @param {Selection} selection @param {string} column */
export async function ranking(viewer, selection, column) {
  const { metric, value } = selection;
  const more = { by: [column], order: [`-${metric.name}.${value.name}`], limit: queries.RANKED };
  return await measure(viewer, selection, [value], more) ?? stored.ranking(selection, column);
}
