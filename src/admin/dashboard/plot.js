// What a chart shows: each window's value and state, for one line or several.
// A window in doubt without a value is unknown, never zero. The previous span is there only where its windows are like these.

/** @import {Amount, Column, Line, Measure, MeasureAnswer, MeasureRow, Selection, Series, Span} from "./client.js" */
/** @import {Scene} from "./layout.js" */
import { groupName } from "./filters.js";
import { clockOf, DAY_MS, dayOf } from "./locale.js";
import { doubtsOf, within } from "./quality.js";

/**
 * `points` and `previous` are those of the first measure as a whole. If there are `lines`, they are drawn instead.
 * `isUnlike`: the previous span has values, but in other windows.
 * @typedef {{time: string, value: Amount, state: "whole" | "running" | "incomplete" | "delayed" | "future"}} Point
 * @typedef {{name: string, measure: Measure, points: Point[], group: Line | null, place: number}} PlotLine
 * @typedef {{points: Point[], previous: Point[], measure: Measure, currency: string | null, lines: PlotLine[],
 *   by: Column | null, isUnlike: boolean}} Plot
 * @typedef {Pick<Series, "measure" | "by" | "times" | "previous_times" | "quality">} Windows
 */

/** @type {Record<string, number>} */
const GRAIN_MS = { minute: 60000, hour: DAY_MS / 24, day: DAY_MS, week: 7 * DAY_MS, month: 31 * DAY_MS };
const MOST_LINES = 8;

/** @param {Scene} scene */
export function isWithinDays({ board }) {
  return board.grain === "hour" || board.grain === "minute";
}

/** @param {Scene} scene @param {string} time */
export function windowName(scene, time) {
  const { locale, board } = scene;
  if (board.grain === "week") return locale.say("series.week", { day: locale.date(time) });
  if (board.grain === "month") return locale.date(time, { year: "numeric", month: "long" });
  const year = time.slice(0, 4) < board.from.slice(0, 4) ? "numeric" : undefined;
  const day = /** @type {const} */ ({ weekday: "short", year, month: "short", day: "numeric" });
  return locale.date(time, isWithinDays(scene) ? { ...day, hour: "numeric", minute: "2-digit" } : day);
}

/** @param {string[]} times @param {number} index @param {Span} span */
function lastDayOf(times, index, span) {
  return times[index + 1] ? dayOf(clockOf(times[index + 1]) - DAY_MS) : span.to;
}

/** One window, as a request for its rows names it. @param {Scene} scene @param {Plot} plot @param {number} index @returns {Selection & {window?: string}} */
export function windowOf(scene, { points }, index) {
  const { board } = scene;
  const times = points.map((it) => it.time);
  if (!isWithinDays(scene)) return { from: times[index], to: lastDayOf(times, index, board) };
  return { from: board.from, to: board.to, window: times[index], grain: board.grain ?? undefined };
}

/** How many windows, from the first on, are like the previous span's: two days are no match for a week. @param {Scene} scene @param {Windows} windows */
function pairedCount({ board }, { times, previous_times }) {
  const { previous, grain } = board;
  if (!previous) return 0;
  /** @param {string[]} all @param {number} index @param {Span} span */
  const shape = (all, index, span) => {
    const [start, end] = [clockOf(all[index]), clockOf(lastDayOf(all, index, span)) + DAY_MS];
    return grain === "week" ? end - start : [start, end].map((it) => new Date(it).getUTCDate()).join();
  };
  const count = Math.min(times.length, previous_times.length);
  if (grain !== "week" && grain !== "month") return count;
  const isUnlike = (/** @type {string} */ _, /** @type {number} */ index) =>
    shape(times, index, board) !== shape(previous_times, index, previous);
  const first = times.slice(0, count).findIndex(isUnlike);
  return first < 0 ? count : first;
}

/**
 * @param {Scene} scene @param {Windows} tile @param {Series["sets"][0]} set
 * @param {Record<string, Measure>} measures by default the dashboard's @returns {Plot}
 */
export function plotOf(scene, tile, set, measures = Reflect.get(scene.board, "measures")) {
  const { board, locale } = scene;
  const doubts = doubtsOf(scene, tile.quality);
  const asOf = tile.quality.as_of ? clockOf(locale.local(tile.quality.as_of, board.timezone)) : null;
  // The viewer's clock may be wrong, but not about the day.
  const today = clockOf(board.today);
  const own = asOf !== null && !tile.quality.delayed ? asOf : clockOf(locale.local(Date.now(), board.timezone));
  const now = Math.min(
    Math.max(own, scene.asOf ? clockOf(locale.local(scene.asOf, board.timezone)) : 0, today),
    today + DAY_MS - 1,
  );
  /** @param {string[]} times @param {Amount[]} values @param {string} lastDay @returns {Point[]} */
  const pointsOf = (times, values, lastDay) =>
    times.map((time, index) => {
      const [start, value] = [clockOf(time), values[index] ?? null];
      const next = times[index + 1] ? clockOf(times[index + 1]) : start + GRAIN_MS[board.grain ?? "day"];
      const end = Math.min(next, clockOf(lastDay) + DAY_MS);
      if (start > now && !Number(value)) return { time, value: null, state: "future" };
      const isDelayed = tile.quality.delayed && end > (asOf ?? today);
      const doubt = within(doubts, start, end).length ? "incomplete" : isDelayed ? "delayed" : null;
      if (doubt) return { time, value: Number(value) ? value : null, state: doubt };
      return { time, value, state: end > now ? "running" : "whole" };
    });
  const lines = (set.lines ?? []).map((line, place) => {
    const measure = measures[line.measure];
    const group = line.rest ? locale.say("series.rest") : groupName(scene, line.label, line.value);
    const points = pointsOf(tile.times, line.values, board.to);
    return { name: tile.by ? group : measure.label, measure, points, group: tile.by ? line : null, place };
  });
  const paired = lines.length ? 0 : pairedCount(scene, tile);
  return {
    points: pointsOf(tile.times, set.values, board.to),
    previous: pointsOf(tile.previous_times, set.previous, board.previous?.to ?? board.to).slice(0, paired),
    measure: measures[tile.measure],
    currency: set.currency,
    lines,
    by: tile.by ?? null,
    isUnlike: !paired && !lines.length && set.previous.some(Number),
  };
}

/**
 * One for each currency of an answer with a grain: a line for each measure, or for the first one's largest groups.
 * An answer with groups has only the windows with rows, so `times` should name them all.
 * @param {Scene} scene @param {MeasureAnswer} answer @param {string[]} times
 */
export function plotsOfAnswer(scene, answer, times = [...new Set(answer.rows.map((it) => it.window ?? ""))].sort()) {
  const { by: [by], measures, rows, quality } = answer;
  const byName = Object.fromEntries(measures.map((it) => [it.name, it]));
  const earlier = new Map(rows.map((it) => [it.window, it.previous_window]));
  const previous_times = times.flatMap((time) => earlier.get(time) ?? []);
  const tile = { measure: measures[0].name, by, times, previous_times, quality };
  /** @param {MeasureRow[]} own @param {number} index @param {"value" | "previous"} field */
  const values = (own, index, field = "value") => {
    const found = new Map(own.map((it) => [it.window, it.values[index][field] ?? null]));
    return times.map((time) => found.get(time) ?? null);
  };
  const size = (/** @type {MeasureRow[]} */ own) => own.reduce((sum, it) => sum + Number(it.values[0].value), 0);
  return [...Map.groupBy(rows, (it) => it.currency).values()].map((own) => {
    const currency = own.flatMap((it) => it.values).find((it) => it.currency)?.currency ?? null;
    const groups = by ? [...Map.groupBy(own, (it) => it.groups[0].value).values()] : [];
    const line = { measure: tile.measure, value: null, label: null, rest: false };
    const lines = by
      ? groups.sort((a, b) => size(b) - size(a)).slice(0, MOST_LINES)
        .map((it) => ({ ...line, ...it[0].groups[0], values: values(it, 0) }))
      : measures.map((it, index) => ({ ...line, measure: it.name, values: values(own, index) }));
    const whole = { values: by ? [] : values(own, 0), previous: by ? [] : values(own, 0, "previous") };
    const set = { currency, ...whole, lines: by || lines.length > 1 ? lines : [] };
    return plotOf({ ...scene, board: answer }, tile, set, byName);
  });
}
