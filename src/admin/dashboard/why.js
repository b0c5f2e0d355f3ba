// "Why did it change?": a statement from the previous span's figure, over each cause and the rest, to this span's.
// What is shown adds up, also after rounding.

/** @import {Cause, Part, Problem, Why} from "./client.js" */
/** @import {View} from "./layout.js" */
import { decimal, exact, magnitude, rounded, roundedSteps } from "./decimals.js";
import { dialog } from "./dialog.js";
import { h, icon, percent } from "./dom.js";
import { change, toneOf } from "./figures.js";
import { groupName } from "./filters.js";
import { isolated } from "./locale.js";
import { badge, delaySentence, doubtsOf, sentences } from "./quality.js";

/** @typedef {{measure: string, currency: string | null, about: string[], answer?: Why, problem?: Problem}} Asked */

/** @param {View} view */
export function whyDialog(view) {
  const { locale, board, state: { why } } = view;
  const close = () => view.set({ why: null });
  if (!why) return dialog(locale, "why", close, null);
  const title = locale.say("why.title", { measure: locale.within(board.measures[why.measure]?.label ?? why.measure) });
  const failure = why.problem?.status === 422 ? "why.nothing" : "why.failed";
  const waiting = h("div.empty", {}, h("p", {}, locale.say(why.problem ? failure : "why.waiting")));
  const body = h("div", { "aria-live": "polite" }, why.answer ? statement(view, why.answer) : waiting);
  return dialog(locale, "why", close, { title, about: why.about, body });
}

/** A ratio moves because a group's weight does (mix), or its own ratio (rate). @param {View} view @param {Why} why @param {Part | Cause} part @param {bigint} shown @param {number} digits */
function details({ locale }, { measure, currency }, part, shown, digits) {
  const amount = (/** @type {string | null} */ it) => isolated(locale.amount(it, measure, currency));
  const ends = "before" in part && part.before !== null && part.after !== null &&
    { before: amount(part.before), after: amount(part.after) };
  if (part.mix === null || part.rate === null) return ends ? [h("p.detail", {}, locale.say("why.ends", ends))] : [];
  const mix = exact(part.rate) === 0n ? shown : rounded(exact(part.mix), digits);
  const line = (/** @type {string} */ words, /** @type {bigint} */ size) =>
    size !== 0n &&
    h(
      "p.detail",
      {},
      h("span", {}, words),
      size !== shown && h("bdi", {}, locale.difference(decimal(size), measure, currency)),
    );
  return [
    line(locale.say("why.mix"), mix),
    line(
      locale.say(ends ? "why.rate.ends" : "why.rate", { ...ends, measure: locale.within(measure.label) }),
      shown - mix,
    ),
  ];
}

/** @param {View} view @param {Why} why */
function statement(view, why) {
  const { locale } = view;
  const { measure, currency, causes, quality } = why;
  const doubts = doubtsOf(view, quality);
  const warnings = [delaySentence(view, [quality]), ...sentences(view, doubts)].filter(Boolean);
  const notice = warnings.length > 0 && h("div.notice", {}, icon("warning"), h("p", {}, warnings.join(" ")));
  if (why.before === null || why.after === null) {
    return h("div", {}, notice, h("div.empty", {}, h("p", {}, locale.say("why.nothing"))));
  }
  const digits = locale.digits(measure, currency) + (measure.format === "percent" ? 2 : 0);
  const [before, after] = [exact(why.before), exact(why.after)];
  const changes = causes.map((it) => exact(it.change ?? "0"));
  const steps = roundedSteps(before, [...changes, changes.reduce((rest, it) => rest - it, after - before)], digits);
  const levels = steps.reduce((all, step) => [...all, all[all.length - 1] + step], [0n]).map(Number);
  const [low, range] = [Math.min(...levels), Math.max(...levels) - Math.min(...levels)];
  /** A waterfall: each bar begins where the one above it ends. @param {number} from @param {number} to @param {bigint} size */
  const bar = (from, to, size) => {
    const style = {
      "inset-inline-start": percent((Math.min(from, to) - low) / range),
      width: percent(Math.abs(to - from) / range),
    };
    return h("td.fall", {}, h("span", {}, size !== 0n && h("i", { class: toneOf(size, measure), style })));
  };
  const signed = (/** @type {bigint} */ size) =>
    h("td.number", { class: toneOf(size, measure) }, h("bdi", {}, locale.difference(decimal(size), measure, currency)));
  const nameOf = (/** @type {Cause} */ { groups }) =>
    groups.map((it) =>
      locale.say("why.group", { by: isolated(it.label), value: isolated(groupName(view, it.value_label, it.value)) })
    )
      .join(" · ");
  const lines = [...causes, why.rest].map((part, index) => {
    const name = index < causes.length ? nameOf(causes[index]) : locale.say(causes.length ? "why.rest" : "why.all");
    const words = h("th", { scope: "row" }, h("p", {}, name), ...details(view, why, part, steps[index], digits));
    return h("tr.cause", {}, words, bar(levels[index], levels[index + 1], steps[index]), signed(steps[index]));
  });
  const end = (/** @type {string} */ words, /** @type {string} */ value) =>
    h(
      "tr.end",
      {},
      h("th", { scope: "row", colspan: 2 }, words),
      h("td.number", {}, h("bdi", {}, locale.amount(value, measure, currency))),
    );
  const total = rounded(after, digits) - rounded(before, digits);
  const size = isolated(locale.difference(decimal(magnitude(total)), measure, currency, "never"));
  const headline = locale.say(total > 0n ? "why.up" : total < 0n ? "why.down" : "change.none", { size });
  const notes = [
    locale.say(causes.length ? "why.note" : "why.spread"),
    causes.length > 1 && new Set(causes.map((it) => it.groups.map((group) => group.name).join())).size > 1 &&
    locale.say("why.once"),
    why.shared && locale.say("why.shared"),
  ];
  const isRelative = measure.format !== "percent" && before > 0n && after >= 0n && total !== 0n;
  return h(
    "div",
    {},
    h(
      "div.headline",
      {},
      h("p", {}, headline),
      isRelative && change(view, measure, why.after, why.before, currency),
      badge(view, quality, doubts),
    ),
    notice,
    h(
      "table.statement",
      {},
      h("tbody", {}, end(locale.compared(why.previous), why.before), ...lines, end(locale.compared(why), why.after)),
    ),
    h("p.quiet.foot", {}, notes.filter(Boolean).join(" ")),
  );
}
