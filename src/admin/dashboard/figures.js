// A figure, and its change against the previous span.

/** @import {Amount, Cell, Figure, Measure, Span} from "./client.js" */
/** @import {Scene, TileView} from "./layout.js" */
/** @import {Locale} from "./locale.js" */
import { heading, scopeNote, titleOf } from "./captions.js";
import { decimal, exact, magnitude, rounded } from "./decimals.js";
import { h, icon, meter, spoken } from "./dom.js";
import { csvButton } from "./download.js";
import { clockOf, dayOf } from "./locale.js";
import { badge, doubtsBySpan } from "./quality.js";

/** @param {bigint} difference @param {Measure} measure */
export function toneOf(difference, { better }) {
  if (difference === 0n || better === "neither") return "neutral";
  return difference > 0n === (better === "more") ? "better" : "worse";
}

/**
 * An arrow, a colour and words. From zero, or across it, a percentage says nothing, so the difference is shown.
 * @param {Scene} view @param {Measure} measure @param {Amount} value @param {Amount} previous @param {string | null} currency
 */
export function change({ locale }, measure, value, previous, currency) {
  if (value === null || previous === null) return null;
  // Points are the difference of the two percentages as they are shown.
  const asShown = (/** @type {bigint} */ it) =>
    measure.format === "percent" ? rounded(it, locale.digits(measure, null) + 2) : it;
  const [now, before] = [value, previous].map(exact).map(asShown);
  const [difference, tone] = [now - before, toneOf(now - before, measure)];
  if (now === 0n && before === 0n) return null;
  if (difference === 0n) return h("span.change.neutral", {}, locale.say("change.none"));
  const ratio = Number(magnitude(difference)) / Number(before);
  const size = measure.format === "percent" || before <= 0n || now < 0n
    ? locale.difference(decimal(difference), measure, currency, "never")
    : locale.share(ratio, ratio < 1 ? 1 : 0);
  const direction = difference > 0n ? "up" : "down";
  const words = locale.say(`change.${tone}`, { change: locale.say(`change.${direction}`, { size }) });
  const shown = h("span", { "aria-hidden": true }, size);
  return h("span.change", { class: tone, title: words }, icon(direction), shown, spoken(words));
}

/** In the first hour of today, nothing has ended yet. @param {Scene} view @param {{now: unknown[], previous: unknown[]}} doubts */
export function mayCompare({ board }, { now, previous }) {
  return !now.length && !previous.length && board.until !== `${board.from}T00:00`;
}

/** An amount, which opens its rows if it can. @param {Locale} locale @param {string} amount @param {(() => void) | false | undefined} onclick */
export function openButton(locale, amount, onclick) {
  if (!onclick) return h("bdi", {}, amount);
  const attributes = { type: "button", "aria-haspopup": "dialog", title: locale.say("behind.open"), onclick };
  return h("button.plain.open", attributes, h("bdi", {}, amount));
}

/**
 * One change. While the span runs, it is not that of the large number: so it says how far it goes, and names no amount.
 * A click on it shows both amounts with their days.
 * @param {TileView} view @param {Measure} measure @param {Cell} cell @param {string} id
 */
function trend(view, measure, { compared, previous, currency }, id) {
  const { locale, board, state } = view;
  const { until } = board;
  const amount = (/** @type {Amount} */ it) => locale.amount(it, measure, currency);
  const words = !until
    ? locale.say("change.against", { amount: amount(previous) })
    : locale.say(until.endsWith("T00:00") ? "change.until.day" : "change.until", {
      time: locale.moment(until, board.today),
    });
  const isOpen = state.unfolded.includes(id);
  const button = h(
    "button.plain.compare",
    { type: "button", "aria-expanded": isOpen, onclick: () => view.unfold(id) },
    change(view, measure, compared, previous, currency) ?? h("span.change.neutral", {}, locale.say("change.none")),
    h("span.quiet", {}, words),
  );
  /** @param {Span} span @param {Amount} value */
  const line = (span, value) => {
    const lastDay = span.until ? dayOf(clockOf(span.until) - 1) : span.to;
    const when = !measure.level || (span.until && !span.until.endsWith("T00:00"))
      ? locale.compared(span)
      : locale.say("level.end", { day: locale.date(lastDay) });
    return h("p.detail", {}, h("span", {}, when), h("bdi", {}, amount(value)));
  };
  return { button, details: isOpen && h("div.details", {}, line(board, compared), line(board.previous, previous)) };
}

/** It is reached only when it is, not by rounding. @param {Locale} locale @param {Measure} measure @param {Figure["sets"][0]} set */
function progress(locale, measure, { value, goal, currency }) {
  if (goal === undefined) return null;
  if (goal === null) return h("div.goal", {}, h("p.quiet", {}, locale.say("goal.unknown")));
  const amount = locale.amount(goal, measure, currency);
  if (value === null || exact(goal) <= 0n) {
    return h("div.goal", {}, h("p.quiet", {}, locale.say("goal", { amount })));
  }
  const part = Number(100n * exact(value) / exact(goal)) / 100;
  const isLimit = measure.better === "less";
  const tone = isLimit ? exact(value) > exact(goal) && "worse" : part >= 1 && "better";
  const words = locale.say(isLimit ? "goal.limit" : "goal.share", { share: locale.share(part, 0), amount });
  const mark = tone && icon(isLimit ? "warning" : "check");
  return h("div.goal", { class: tone }, meter(Math.max(0, Math.min(part, 1))), h("p", {}, mark, words));
}

/** @param {TileView} view @param {Figure} tile */
export function figure(view, tile) {
  const { locale, board, actions } = view;
  const measure = board.measures[tile.measure];
  const title = titleOf(view, tile);
  if (tile.problem) {
    const words = h("p.quiet", { title: tile.problem.detail }, locale.say("tile.failed"));
    const head = h("div.head", {}, heading(view, tile));
    return h("div.card.figure", {}, head, h("div.set", {}, h("p.value", {}, "–"), words));
  }
  const doubts = doubtsBySpan(view, tile.quality);
  const sets = tile.sets.length ? tile.sets : [{ currency: null, value: null, compared: null, previous: null }];
  const lines = sets.map((set) => {
    const { currency, compared, previous } = set;
    // Where sales are missing, nothing counted does not mean nothing sold.
    const value = doubts.now.length && !Number(set.value) ? null : set.value;
    const amount = locale.amount(value, measure, currency);
    const text = sets.length > 1 && currency && measure.format !== "money" ? `${amount} (${currency})` : amount;
    const isComparable = mayCompare(view, doubts) && compared !== null && previous !== null &&
      // "No change" would be said of the first sale.
      Boolean(Number(compared) || Number(previous) || !Number(value));
    const why = isComparable && exact(compared) !== exact(previous) && measure.explains && h(
      "button.why",
      { type: "button", "aria-haspopup": "dialog", onclick: () => actions.explain(tile.measure, currency) },
      h("span", { "aria-hidden": true }, locale.say("why.button")),
      spoken(locale.say("why.title", { measure: sets.length > 1 ? `${title} (${currency ?? "–"})` : title })),
    );
    const open = measure.has_rows && value !== null && (() => actions.open(measure));
    const shown = isComparable && trend(view, measure, set, `${view.id} ${currency}`);
    const lacking = measure.level && value === null && !board.in_progress && !doubts.now.length;
    // A stock that has no past is not worth a remark.
    const isPlain = measure.level && !lacking && !doubts.now.length;
    const none = !isPlain && h("span.quiet", {}, locale.say(lacking ? "level.unknown" : "change.unknown"));
    return h(
      "div.set",
      { class: open && "opens" },
      h("p.value", { style: { "--letters": text.length } }, openButton(locale, text, open)),
      sets.length === 1 && scopeNote(view, tile),
      h("p.trend", {}, shown ? shown.button : none),
      why,
      shown && shown.details,
      progress(locale, measure, { ...set, value: doubts.now.length ? null : value }),
    );
  });
  // Beside a long label, a warning would push this figure below its neighbours.
  const verdict = badge(view, tile.quality, doubts.now);
  const isQuiet = verdict.attributes.class === "tick";
  return h(
    "div.card.figure",
    { class: sets.length > 1 && "several" },
    h("div.head", {}, heading(view, tile), isQuiet && verdict, csvButton(locale, title, actions.download)),
    measure.description && spoken(measure.description),
    ...lines,
    !isQuiet && verdict,
    sets.length > 1 && scopeNote(view, tile),
  );
}
