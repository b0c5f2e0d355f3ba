// The chart over time. What is not exact is drawn where it applies; a window that nobody knows is a hole, never a zero.

/** @import {Answer, Value} from "./api.js" */
/** @import {Mark} from "./quality.js" */
/** @import {Selection, Span} from "./selection.js" */
/** @import Plot from "./vendor/uplot.d.ts" */
import { clockOf, DAY_MS, WINDOW_MS, written } from "./days.js";
import { element, formatted, isNumber, make, ofNoRows } from "./panels.js";
import { doubtsAt } from "./quality.js";

/** @typedef {{values: Value[], marks: Mark[]}} Line */

const uPlot = /** @type {typeof Plot} */ (/** @type {unknown} */ (Reflect.get(globalThis, "uPlot")));
const FONT = "system-ui, -apple-system, 'Segoe UI', Roboto, sans-serif";
/** @type {Record<string, string>} */
const COLOURS = { missing: "warn", building: "link", unavailable: "quiet", old: "bad", fallback: "link" };

/**
 * A value for each window of the span that has begun.
 * @param {Selection} selection @param {Span} span @param {Answer} answer @param {Mark[]} marks @returns {Line}
 */
export function lineOf({ value, now }, { bounds }, answer, marks) {
  const found = new Map(answer.rows.map(([start, number]) => [Date.parse(String(start)), number]));
  const values = bounds.slice(0, -1).map((start, index) => {
    const isKnown = start <= now && !doubtsAt(marks, start, bounds[index + 1]).length;
    return found.has(start) ? found.get(start) ?? null : isKnown ? ofNoRows(value) : null;
  });
  return { values, marks };
}

export class Chart {
  /** @type {Plot | null} */
  #plot = null;
  /** @type {{selection: Selection, line: Line, before: Line | null} | null} */
  #shown = null;
  /** @type {Record<string, string>} */
  #colours = {};
  #place = element("chart");
  #tip = element("tip");

  /** @param {(at: number) => void} choose is called with the start of a window */
  constructor(choose) {
    const chooseCursor = () => {
      const index = this.#plot?.cursor.idx ?? null;
      if (index !== null && this.#shown) choose(this.#shown.selection.span.bounds[index]);
    };
    this.#place.addEventListener("click", chooseCursor);
    this.#place.addEventListener("keydown", (event) => event.key === "Enter" ? chooseCursor() : this.#move(event));
    this.#place.addEventListener("blur", () => this.#plot?.setCursor({ left: -10, top: -10 }));
    new ResizeObserver(() => this.#plot?.setSize(this.#size())).observe(this.#place);
    matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => {
      this.#readColours();
      this.#plot?.redraw();
    });
    this.#readColours();
  }

  /** @param {Selection} selection @param {Line} line @param {Line | null} before */
  show(selection, line, before) {
    this.#shown = { selection, line, before };
    const starts = selection.span.bounds.slice(0, -1);
    const number = (/** @type {Value | undefined} */ value) =>
      value === null || value === undefined || !isNumber(selection.value.type) ? null : Number(value);
    // The window that still runs is no drop in sales: it is drawn apart.
    const running = this.#running();
    const whole = starts.map((_, index) => index === running ? null : number(line.values[index]));
    const last = starts.map((_, index) => [running - 1, running].includes(index) ? number(line.values[index]) : null);
    /** @type {Plot.AlignedData} */
    const data = [starts, starts.map((_, index) => number(before?.values[index])), whole, last];
    if (this.#plot) this.#plot.setData(data);
    else this.#plot = new uPlot(this.#options(), data, this.#place);
    this.#explain();
  }

  /** The index of the window that has not ended; -9 if there is none. */
  #running() {
    const { span, now } = this.#shown?.selection ?? { span: { bounds: [] }, now: 0 };
    const next = span.bounds.findIndex((start) => start > now);
    return next > 0 ? next - 1 : -9;
  }

  #size() {
    return { width: this.#place.clientWidth, height: this.#place.clientHeight };
  }

  /** A canvas knows nothing of CSS variables. */
  #readColours() {
    const probe = this.#place.appendChild(make("span", {}));
    for (const name of ["one", "area", "quiet", "line", "card", "warn", "bad", "link", "text"]) {
      probe.style.color = `var(--${name})`;
      this.#colours[name] = getComputedStyle(probe).color;
    }
    probe.remove();
  }

  /** @returns {Plot.Options} */
  #options() {
    const colour = (/** @type {string} */ name) => () => this.#colours[name];
    const axis = { stroke: colour("quiet"), font: `12px ${FONT}`, ticks: { show: false } };
    const compact = new Intl.NumberFormat(undefined, { notation: "compact", maximumSignificantDigits: 3 });
    // A point between two holes has no line.
    /** @type {Plot.Series.Points.Filter} */
    const alone = (plot, series) =>
      [...plot.data[series]].flatMap((value, index, all) =>
        value !== null && (all[index - 1] ?? all[index + 1] ?? null) === null ? [index] : []
      );
    const points = { show: true, filter: alone, size: 6 };
    return {
      ...this.#size(),
      legend: { show: false },
      padding: [28, 24, 0, 0],
      cursor: { y: false, drag: { x: false, y: false } },
      scales: {
        x: { time: false, range: (_, first, last) => first < last ? [first, last] : [first - 1, last + 1] },
        y: {
          range: (_, least, most) => uPlot.rangeNum(Math.min(0, least ?? 0), Math.max(0, most ?? 0) || 1, 0.08, true),
        },
      },
      axes: [
        {
          ...axis,
          size: 30,
          grid: { show: false },
          splits: () => this.#ticks(),
          values: (_, all) => this.#tickLabels(all),
        },
        {
          ...axis,
          size: 52,
          space: 44,
          grid: { stroke: colour("line"), width: 1 },
          values: (_, all) => all.map((it) => compact.format(it)),
        },
      ],
      series: [
        {},
        { stroke: colour("quiet"), width: 1, dash: [4, 4], points },
        { stroke: colour("one"), fill: colour("area"), width: 2, points },
        {
          stroke: colour("one"),
          width: 1.5,
          dash: [2, 4],
          points: {
            show: true,
            filter: () => [this.#running()].filter((it) => it >= 0),
            size: 8,
            width: 2,
            fill: colour("card"),
          },
        },
      ],
      hooks: { draw: [(plot) => this.#drawMarks(plot)], setCursor: [() => this.#explain()] },
    };
  }

  /** Starts of windows: midnights if there are enough of them. */
  #ticks() {
    if (!this.#shown) return [];
    const { span, zone } = this.#shown.selection;
    const starts = span.bounds.slice(0, -1);
    const midnights = starts.filter((at) => clockOf(at, zone) % DAY_MS === 0);
    const [all, room] = [midnights.length > 2 ? midnights : starts, Math.max(2, this.#place.clientWidth / 90)];
    const step =
      (all === midnights ? [1, 2, 7, 14, 28, 56, 91, 182, 364] : [1, 2, 3, 6, 12, 30, 60, 120, 360]).find((it) =>
        all.length / it <= room
      ) ?? 720;
    return all.filter((_, index) => index % step === 0);
  }

  /** @param {number[]} ticks */
  #tickLabels(ticks) {
    const { zone, window } = this.#shown?.selection ?? { zone: "UTC", window: "day" };
    const isTime = (/** @type {number} */ at) => WINDOW_MS[window] < DAY_MS && clockOf(at, zone) % DAY_MS !== 0;
    return ticks.map((at) => written(at, window === "month" ? "month" : isTime(at) ? "time" : "date", zone));
  }

  /** @param {Plot} plot */
  #drawMarks(plot) {
    if (!this.#shown) return;
    const { selection: { span: { bounds }, at: chosen, now }, line: { marks } } = this.#shown;
    const [{ ctx, bbox }, ratio] = [plot, uPlot.pxRatio];
    const x = (/** @type {number} */ index) => plot.valToPos(bounds[index], "x", true);
    const half = bbox.width / Math.max(1, bounds.length - 2) / 2;
    ctx.save();
    ctx.setLineDash([]);
    Object.assign(ctx, {
      font: `600 ${12 * ratio}px ${FONT}`,
      textBaseline: "middle",
      textAlign: "left",
      lineWidth: ratio,
    });
    /** @param {string} text @param {number} left @param {number} y @param {string} colour */
    const label = (text, left, y, colour) => {
      const width = Math.min(ctx.measureText(text).width, bbox.width - 12 * ratio);
      const start = Math.min(left, bbox.left + bbox.width - width - 12 * ratio);
      ctx.fillStyle = this.#colours.card;
      ctx.fillRect(start + 2 * ratio, y - 9 * ratio, width + 8 * ratio, 18 * ratio);
      ctx.fillStyle = colour;
      ctx.fillText(text, start + 6 * ratio, y, width);
    };
    const bands = marks.flatMap((mark) => {
      const windows = bounds.slice(0, -1).flatMap((from, index) =>
        from <= now && doubtsAt([mark], from, bounds[index + 1]).length ? [index] : []
      );
      if (!windows.length) return [];
      const left = Math.max(bbox.left, x(windows[0]) - half);
      const right = Math.min(bbox.left + bbox.width, x(windows[windows.length - 1]) + half);
      return [{ mark, left, right: Math.max(right, left + 4 * ratio) }];
    });
    for (const { mark, left, right } of bands) {
      hatch(ctx, [left, bbox.top, right - left, bbox.height], this.#colours[COLOURS[mark.kind]]);
    }
    // One label for each kind: many gaps would bury the chart.
    bands.filter(({ mark }, index) => bands.findIndex((it) => it.mark.kind === mark.kind) === index)
      .forEach(({ mark, left }, row) =>
        label(mark.label, left, bbox.top + (13 + 20 * row) * ratio, this.#colours[COLOURS[mark.kind]])
      );
    const fallbacks = marks.filter((it) => it.kind === "fallback").map((it) => it.label);
    if (fallbacks.length) {
      ctx.fillStyle = this.#colours.link;
      ctx.fillRect(bbox.left, bbox.top - 15 * ratio, bbox.width, 2 * ratio);
      label(`Fallback: ${fallbacks.join(", ")}`, bbox.left + 10 * ratio, bbox.top - 14 * ratio, this.#colours.link);
    }
    if (chosen !== null) {
      ctx.fillStyle = this.#colours.text;
      ctx.fillRect(x(bounds.indexOf(chosen)) - ratio / 2, bbox.top, ratio, bbox.height);
    }
    ctx.restore();
  }

  /** Fills the tooltip for the window under the cursor. */
  #explain() {
    const index = this.#plot?.cursor.idx ?? null;
    this.#tip.hidden = index === null;
    if (index === null || !this.#plot || !this.#shown) return;
    const { selection: { span, before: earlier, window, zone, value }, line, before } = this.#shown;
    /** @param {Span} of @param {Line} its */
    const entry = ({ bounds }, { values, marks }, soFar = "") =>
      bounds[index + 1] === undefined ? [] : [
        make(
          "p",
          {},
          make("span", { className: "quiet" }, written(bounds[index], window, zone) + soFar),
          make("b", {}, formatted(values[index], value.type)),
        ),
        ...doubtsAt(marks, bounds[index], bounds[index + 1]).slice(0, 2).map((it) =>
          make("p", { className: "warn" }, `${it.label}: ${it.reason}`)
        ),
      ];
    const lines = [
      ...entry(span, line, index === this.#running() ? ", so far" : ""),
      ...earlier && before ? entry(earlier, before) : [],
    ];
    this.#tip.replaceChildren(...lines);
    const [at, width] = [(this.#plot.cursor.left ?? 0) + this.#plot.bbox.left / uPlot.pxRatio, this.#tip.offsetWidth];
    this.#tip.style.left = `${Math.max(0, at + 14 + width > this.#place.clientWidth ? at - 14 - width : at + 14)}px`;
  }

  /** @param {KeyboardEvent} event */
  #move(event) {
    const count = this.#plot?.data[0].length ?? 0;
    const step = { ArrowLeft: -1, ArrowRight: 1, Home: -count, End: count }[event.key];
    if (!this.#plot || step === undefined) return;
    event.preventDefault();
    const from = this.#plot.cursor.idx ?? (this.#running() < 0 ? count - 1 : this.#running()) - Math.sign(step);
    const index = Math.max(0, Math.min(count - 1, from + step));
    this.#plot.setCursor({ left: this.#plot.valToPos(this.#plot.data[0][index], "x"), top: 1 });
  }
}

/** Stripes show also to those who cannot tell colours apart. @param {CanvasRenderingContext2D} ctx @param {number[]} box @param {string} colour */
function hatch(ctx, [left, top, width, height], colour) {
  ctx.save();
  ctx.beginPath();
  ctx.rect(left, top, width, height);
  ctx.clip();
  Object.assign(ctx, { fillStyle: colour, strokeStyle: colour, globalAlpha: 0.08 });
  ctx.fill();
  ctx.beginPath();
  for (let x = left - height; x < left + width; x += 9 * uPlot.pxRatio) {
    ctx.moveTo(x, top + height);
    ctx.lineTo(x + height, top);
  }
  ctx.globalAlpha = 0.3;
  ctx.stroke();
  ctx.restore();
}
