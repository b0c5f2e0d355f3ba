// An answer's quality in a seller's words: which sales are in doubt, never which part of the cluster is.

/** @import {Period, Quality} from "./client.js" */
/** @import {Scene} from "./layout.js" */
import { h, icon, spoken } from "./dom.js";
import { clockOf, DAY_MS } from "./locale.js";

/** By the cluster's clocks; null is an open end. @typedef {{kind: string, from: string | null, to: string | null}} LocalDoubt */

/** @param {Scene} view @param {Quality} quality @returns {LocalDoubt[]} */
export function doubtsOf({ locale, board }, { exact, doubts }) {
  if (!exact && !doubts.length) return [{ kind: "missing", from: null, to: null }];
  // An end is excluded, so one within a minute is rounded up.
  const local = (/** @type {string | null} */ at, plusMs = 0) =>
    at && locale.local(Date.parse(at) + plusMs, board.timezone);
  return doubts.map(({ kind, from, to }) => ({ kind, from: local(from), to: local(to, 59999) }));
}

/** @param {LocalDoubt[]} doubts @param {number} start @param {number} end */
export function within(doubts, start, end) {
  return doubts.filter(({ from, to }) => (!from || clockOf(from) < end) && (!to || clockOf(to) > start));
}

/**
 * The doubts about the span, and those about the previous one. A doubt outside both concerns all: cohorts reach further.
 * @param {Scene} view @param {Quality} quality @param {Pick<Period, "from" | "to" | "previous">} spans
 */
export function doubtsBySpan(view, quality, spans = view.board) {
  const all = doubtsOf(view, quality);
  const [own, previous] = [spans, spans.previous].map((it) =>
    it ? within(all, clockOf(it.from), clockOf(it.to) + DAY_MS) : []
  );
  return { now: all.filter((it) => own.includes(it) || !previous.includes(it)), previous };
}

/** One sentence for each kind, from its earliest doubt to its latest. @param {Scene} view @param {LocalDoubt[]} doubts */
export function sentences({ locale, board }, doubts) {
  return [...new Set(doubts.map((it) => it.kind))].map((kind) => {
    const own = doubts.filter((it) => it.kind === kind);
    const from = own.some((it) => !it.from) ? null : own.map((it) => it.from).sort()[0];
    const to = own.some((it) => !it.to) ? null : own.map((it) => it.to).sort().at(-1);
    // A seller reads the last day as included.
    const lastDay = from && to?.endsWith("T00:00") && new Date(clockOf(to) - DAY_MS).toISOString().slice(0, 16);
    const [first, last] = [from, lastDay || to].map((it) => it ? locale.moment(it, board.today) : "");
    const range = from && to ? (first === last ? "on" : "between") : from ? "since" : to ? "before" : "any";
    return locale.say(`doubt.${kind}`, { sales: locale.say(`sales.${range}`, { from: first, to: last }) });
  });
}

/** @param {Scene} view @param {Quality[]} qualities */
export function delaySentence({ locale, board }, qualities) {
  const times = qualities.filter((it) => it.delayed).map((it) => Date.parse(it.as_of ?? ""));
  if (!times.length) return null;
  const since = Math.min(...times);
  if (!(since > 0)) return locale.say("delayed.unknown");
  return locale.say("delayed.since", { time: locale.moment(locale.local(since, board.timezone), board.today, false) });
}

/** A tile's own verdict: a faint tick when all is well. @param {Scene} view @param {Quality} quality @param {LocalDoubt[]} doubts */
export function badge(view, quality, doubts) {
  const say = (/** @type {string} */ key) => view.locale.say(key);
  if (doubts.length) {
    return h("span.badge", { title: sentences(view, doubts).join(" ") }, icon("warning"), say("quality.incomplete"));
  }
  if (quality.delayed) {
    return h("span.badge", { title: delaySentence(view, [quality]) }, icon("clock"), say("quality.delayed"));
  }
  if (view.isOld) return h("span.badge.old", {}, icon("clock"), say("quality.old"));
  return h("span.tick", { title: say("quality.exact") }, icon("check"), spoken(say("quality.exact")));
}
