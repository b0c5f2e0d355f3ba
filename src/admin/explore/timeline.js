// The card with the dashboard's chart: its verdict, and below it the reasons in an operator's words.

/** @import {Child} from "../dashboard/dom.js" */
/** @import {Locale} from "../dashboard/locale.js" */
/** @import {ChosenPoint, SeriesActions} from "../dashboard/series.js" */
/** @import {Mark} from "./quality.js" */
/** @import {Details, Numbers} from "./requests.js" */
/** @import {Selection} from "./selection.js" */
import { h, icon, table } from "../dashboard/dom.js";
import { openButton } from "../dashboard/figures.js";
import { windowName } from "../dashboard/plot.js";
import { delaySentence, sentences } from "../dashboard/quality.js";
import { chart, plotOf, seriesTable } from "../dashboard/series.js";
import { element } from "../shell/header.js";
import { isNumber } from "./api.js";
import { written } from "./days.js";
import { judge, measureOf, show } from "./panels.js";
import { isDoubt, markOfFailure, marksOf } from "./quality.js";

/** @typedef {{locale: Locale, selection: Selection, numbers: Numbers, details: Details | null, isMoney: boolean}} Shown */

const ALWAYS = { from: -Infinity, to: Infinity };

export class Timeline {
  /** @type {Shown | null} */
  #shown = null;
  /** @type {ChosenPoint} */
  #point = null;
  #isTable = false;
  #open;

  /** @param {(at: number) => void} open is called with the start of a window */
  constructor(open) {
    this.#open = open;
    element("as-table").addEventListener("click", () => {
      this.#isTable = !this.#isTable;
      element("as-table").ariaPressed = String(this.#isTable);
      this.#draw();
    });
    show("as-table", icon("table"));
  }

  /** @param {Shown} shown */
  show(shown) {
    this.#shown = shown;
    this.#draw();
    tell(judge(shown.locale, shown.numbers, 0), marksOfShown(shown), notesOf(shown), shown.selection.zone);
  }

  /** Keeps the last numbers, and says of when they are. @param {unknown} error */
  showOld(error) {
    const shown = this.#shown;
    if (!shown) return this.showFailure(error);
    const { numbers, selection: { now, zone } } = shown;
    this.#shown = { ...shown, numbers: { ...numbers, quality: { ...numbers.quality, delayed: true } } };
    this.#draw();
    /** @type {Mark[]} */
    const marks = [...marksOfShown(shown).filter(isDoubt), { ...markOfFailure(error), kind: "old" }];
    tell({ level: "bad", words: `✖ As of ${written(now - numbers.ageMs, "second", zone)}` }, marks, [], zone);
  }

  /** @param {unknown} error */
  showFailure(error) {
    this.#shown = null;
    show("chart", h("div.empty", {}, icon("clock"), h("p", {}, "Not known right now.")));
    tell({ level: "bad", words: "✖ No answer" }, [markOfFailure(error)], [], "UTC");
  }

  #draw() {
    if (this.#shown) show("chart", this.#describe(this.#shown));
  }

  /** @param {Shown} shown @returns {Child} */
  #describe({ locale, selection: { value, window, span }, numbers }) {
    const set = (/** @type {{point: ChosenPoint}} */ { point }) => {
      this.#point = point;
      this.#draw();
    };
    const scene = { locale, board: numbers, state: { point: this.#point }, set };
    const title = `${value.name} by ${window}`;
    const times = numbers.rows.map((it) => it.window ?? "");
    const cells = numbers.rows.map((it) => it.values[0]);
    if (!times.length) return h("div.empty", {}, h("p", {}, "Nothing to draw."));
    if (!isNumber(value.type)) {
      const rows = cells.flatMap((cell, index) => {
        const button = openButton(locale, cell.value ?? "", () => this.#open(span.bounds[index]));
        const name = h("th", { scope: "row" }, windowName(scene, times[index]));
        return cell.value === null ? [] : [[name, h("td", {}, button)]];
      });
      return h("div.listed", {}, table(title, [window, value.name].map((it) => h("th", { scope: "col" }, it)), rows));
    }
    const previous_times = numbers.rows.flatMap((it) => it.previous_window ?? []);
    const plot = plotOf(scene, { measure: "own", times, previous_times, quality: numbers.quality }, {
      currency: cells.find((it) => it.currency)?.currency ?? null,
      values: cells.map((it) => it.value),
      previous: cells.map((it) => it.previous),
    }, { own: measureOf(numbers, 0) });
    /** @type {SeriesActions} */
    const actions = {
      open: (part) => {
        const time = part.window ?? part.from ?? "";
        // When clocks go back, two hours have one name.
        const index = this.#point && times[this.#point.index] === time ? this.#point.index : times.indexOf(time);
        this.#open(span.bounds[index]);
      },
    };
    return this.#isTable ? seriesTable(scene, title, plot, actions) : chart(scene, "own", title, plot, actions);
  }
}

/** Where SQL gives no reason for a doubt, the dashboard's words stand in. @param {Shown} shown @returns {Mark[]} */
function marksOfShown({ locale, selection, numbers, details }) {
  const scene = { locale, board: numbers };
  const { doubts } = judge(locale, numbers, 0);
  /** @param {Mark[]} marks @param {typeof doubts.now} own @returns {Mark[]} */
  const completed = (marks, own) => {
    const reasons = marks.some(isDoubt) ? [] : sentences(scene, own);
    /** @type {(reason: string) => Mark} */
    const mark = (reason) => ({ kind: "missing", label: "Not exact", reason, ...ALWAYS });
    return [...marks, ...reasons.map(mark)];
  };
  const marks = completed(details ? marksOf(details.quality, selection) : [], doubts.now);
  const delay = !details && delaySentence(scene, [numbers.quality]);
  if (delay) marks.push({ kind: "old", label: "Old", reason: delay, ...ALWAYS });
  const earlier = completed(details?.earlier.filter(isDoubt) ?? [], doubts.previous);
  return [...marks, ...earlier.map((it) => ({ ...it, label: `Span before: ${it.label.toLowerCase()}` }))];
}

/** @param {Shown} shown */
function notesOf({ selection: { value }, numbers: { sql, rows, quality }, isMoney }) {
  const isEmpty = quality.exact && rows.every(({ values: [it] }) => it.value === null || it.value === "0");
  return [
    ...sql?.quality.notes ?? [],
    ...sql && value.combined === null
      ? [`${value.name} does not add up: it is shown only where a window has one row.`]
      : [],
    ...sql && isMoney ? ["Amounts are as the metric stores them, and are not converted."] : [],
    ...isNumber(value.type) ? [] : [`${value.name} is no number, so it is listed.`],
    ...isEmpty && (!sql || value.combined !== null) ? ["Nothing is counted in this span."] : [],
  ];
}

/** @param {{level: string, words: string}} verdict @param {Mark[]} marks @param {string[]} notes @param {string} zone */
function tell({ level, words }, marks, notes, zone) {
  const line = (/** @type {Mark} */ { kind, label, reason, from, to }) => {
    const since = from > 0 && kind !== "old" ? ` from ${written(from, "hour", zone)}` : "";
    const until = to < Infinity ? ` until ${written(to, "hour", zone)}` : "";
    return h("li", { class: kind }, h("b", {}, label), `${since}${until}: ${reason}`);
  };
  const fallbacks = marks.filter((it) => it.kind === "fallback").map((it) => it.label);
  Object.assign(element("verdict"), { className: level, textContent: words });
  show("fallback", fallbacks.length > 0 && `Fallback: ${fallbacks.join(", ")}`);
  element("fallback").className = fallbacks.length ? "in-use" : "";
  show("reasons", ...marks.map(line), ...notes.map((it) => h("li.note", {}, it)));
}
