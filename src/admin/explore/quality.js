// An answer's quality in an operator's words: where in time the numbers are not what they seem, and why.

/** @import {Doubt, Quality} from "../dashboard/client.js" */
/** @import {SqlQuality} from "./api.js" */
/** @import {Selection} from "./selection.js" */
import { DAY_MS, plusDays, startOf, written } from "./days.js";

/**
 * `from` and `to` are infinite where the end is open. A fallback's numbers are right; the others' are not, or not today's.
 * @typedef {"missing" | "building" | "unavailable" | "old" | "fallback"} Kind
 * @typedef {{kind: Kind, code?: string, from: number, to: number, label: string, reason: string}} Mark
 */

// As OLD_MS in model/report.rs.
const OLD_MS = 15000;
const BUILDING = ["backfilling", "zone-recount"];

/** What stands in for a tier that rows pass on their way in. @type {Record<string, string>} */
const WITHOUT = { mq: "new rows go straight to kv", kv: "new rows go to the bypass buffer" };
/** @type {Record<string, string>} */
const SOURCES = { local: "this node’s memory", state: "the slaves’ memory", precomputed: "a precomputed answer" };

/** @param {SqlQuality} quality @param {Selection} selection @returns {Mark[]} */
export function marksOf(quality, { zone, metric, now }) {
  /** @type {Mark[]} */
  const marks = [];
  /** @param {Kind} kind @param {string} label @param {string} reason */
  const add = (kind, label, reason, from = -Infinity, to = Infinity) => marks.push({ kind, from, to, label, reason });
  /** Many partitions may have the same doubt, and share one mark. @param {Mark} mark */
  const addDoubt = (mark) => {
    const { kind, code, from, to } = mark;
    const same = marks.find((it) => it.kind === kind && it.code === code && it.from <= to && from <= it.to);
    if (same) [same.from, same.to] = [Math.min(same.from, from), Math.max(same.to, to)];
    else marks.push(mark);
  };
  // By its own clocks, a row may be in a window a day away.
  const beside = metric.zone_by ? DAY_MS : 0;
  for (const { code, from, to, reason } of quality.missing) {
    const ends = [from ? Date.parse(from) - beside : -Infinity, to ? Date.parse(to) + beside : Infinity];
    const doubt = { code, reason, from: ends[0], to: ends[1] };
    if (BUILDING.includes(code)) addDoubt({ kind: "building", label: "Being built", ...doubt });
    else addDoubt({ kind: "missing", label: "Changes missing", ...doubt });
  }
  for (const { code, first_day: first, last_day: last, reason } of quality.unavailable) {
    const ends = [first ? startOf(first, zone) : -Infinity, last ? startOf(plusDays(last, 1), zone) : Infinity];
    addDoubt({ kind: "unavailable", label: "Unavailable", code, reason, from: ends[0], to: ends[1] });
  }
  if (quality.missing_more || quality.unavailable_more || (!quality.exact && !marks.length)) {
    add("missing", "Not exact", "more is missing than the answer lists");
  }
  if (isOld(quality)) {
    const asOf = Date.parse(quality.as_of ?? "");
    const reason = asOf > 0 ? `nothing newer than ${written(asOf, "hour", zone)} is counted` : "its age is not known";
    add("old", "Old", reason, asOf > 0 ? now - (quality.age_ms ?? 0) : -Infinity, Infinity);
  }
  if (quality.served_by.includes("precomputed")) {
    add("fallback", "Precomputed", "the cold tier is unavailable; this answer was precomputed");
  }
  for (const [tier, mode] of Object.entries(quality.modes)) {
    const sources = quality.served_by.map((it) => SOURCES[it] ?? it).join(" and ") || "nowhere";
    const reason = (mode === "degraded" && WITHOUT[tier]) || `these numbers are from ${sources}`;
    if (mode !== "normal") {
      marks.push({ kind: "fallback", from: -Infinity, to: Infinity, label: `${tier} is ${mode}`, reason });
    }
  }
  return marks;
}

/** @param {SqlQuality} quality */
function isOld(quality) {
  return (quality.age_ms ?? 0) > OLD_MS;
}

/** @param {Mark} mark */
export function isDoubt({ kind }) {
  return kind !== "fallback" && kind !== "old";
}

/** @param {unknown} error */
export function messageOf(error) {
  // The client also suspects `cors_origins`, which cannot be the cause here.
  if (Object(error).status === 0) return "the server does not answer";
  return error instanceof Error ? error.message : String(error);
}

/** @param {unknown} error @returns {Mark} */
export function markOfFailure(error) {
  return { kind: "unavailable", from: -Infinity, to: Infinity, label: "No answer", reason: messageOf(error) };
}

/** As the dashboard's components take them, and within these times. @param {Mark[]} marks @param {number[]} bounds @returns {Doubt[]} */
export function doubtsOfMarks(marks, bounds) {
  const within = (/** @type {number} */ at) =>
    new Date(Math.min(Math.max(at, bounds[0]), bounds[bounds.length - 1])).toISOString();
  return marks.filter(isDoubt).map(({ kind, from, to }) => ({
    kind: /** @type {Doubt["kind"]} */ (kind),
    from: within(from),
    to: within(to),
  }));
}

/** @param {SqlQuality} quality @param {Doubt[]} doubts @returns {Quality} */
export function qualityOf(quality, doubts) {
  const fallback = Object.values(quality.modes).some((it) => it !== "normal");
  return { exact: quality.exact && !doubts.length, as_of: quality.as_of, delayed: isOld(quality), fallback, doubts };
}

/**
 * A level and a few words; never a colour alone.
 * @param {{isExact: boolean, isMixed: boolean, ageMs: number}} state @returns {{level: string, words: string}}
 */
export function verdictOf({ isExact, isMixed, ageMs }) {
  const seconds = Math.round(ageMs / 1000);
  const age = seconds < 120
    ? `${seconds} s`
    : seconds < 7200
    ? `${Math.round(seconds / 60)} min`
    : `${Math.round(seconds / 3600)} h`;
  if (isMixed) return { level: "warn", words: "▲ Mixed currencies" };
  if (!isExact) return { level: "warn", words: "▲ Not exact" };
  if (ageMs > OLD_MS) return { level: "bad", words: `✖ ${age} old` };
  return { level: "good", words: seconds < 3 ? "✓ Exact, live" : `✓ Exact as of ${age} ago` };
}
