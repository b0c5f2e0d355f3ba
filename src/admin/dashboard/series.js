// A time series as a chart, or as a table. Lengths are percentages, so nothing is measured and any width fits.
// The line passes over an unknown window, dotted, and never drops to zero. Measures of different units never share an axis.

/** @import {Amount, Column, Measure, Value} from "./client.js" */
/** @import {Filters} from "./filters.js" */
/** @import {Scene} from "./layout.js" */
/** @import {Plot, PlotLine, Point} from "./plot.js" */
import { h, percent, spoken, table } from "./dom.js";
import { openButton } from "./figures.js";
import { pickButton, valuesOf } from "./filters.js";
import { isWithinDays, windowName, windowOf } from "./plot.js";

export { plotOf, plotsOfAnswer } from "./plot.js";

/**
 * `open` shows a window's rows, if its measure has any. `pick` filters by a line's group; `filters` are the chosen ones.
 * @typedef {{id: string, index: number} | null} ChosenPoint
 * @typedef {Scene & {state: {point: ChosenPoint}, set: (changes: {point: ChosenPoint}) => void}} ChartScene
 * @typedef {{open?: (window: ReturnType<typeof windowOf>, line: PlotLine) => void,
 *   pick?: (column: Column, group: Value) => void, filters?: Filters}} SeriesActions
 */

const MOST_LABELS = 7;
const FEW_POINTS = 14;
// As many as dashboard.css has.
export const COLOURS = 8;

/** @param {PlotLine} line */
function colourOf({ group, place }) {
  return group?.rest ? "colour-rest" : `colour-${place % COLOURS} ${place < COLOURS ? "" : "again"}`;
}

/** The plot's measure as a whole. @param {Plot} plot @returns {PlotLine} */
function wholeOf({ measure, points }) {
  return { name: measure.label, measure, points, group: null, place: 0 };
}

/** Round steps that include zero. @param {number[]} values @param {boolean} isWhole */
function ticksOf(values, isWhole) {
  const [low, high] = [Math.min(0, ...values), Math.max(0, ...values)];
  const rough = Math.max((high - low || 1) / 5, isWhole ? 1 : 0);
  const power = 10 ** Math.floor(Math.log10(rough));
  const step = power * ((isWhole && power < 10 ? [1, 2, 5] : [1, 2, 2.5, 5]).find((it) => it * power >= rough) ?? 10);
  const first = Math.floor(low / step);
  return Array.from({ length: Math.max(Math.ceil(high / step) - first, 1) + 1 }, (_, index) => (first + index) * step);
}

/** @param {Scene} scene @param {Point[]} points */
function timeAxis(scene, points) {
  const { locale, board } = scene;
  const isInMinutes = board.grain === "minute";
  const isInHours = isInMinutes || (board.grain === "hour" && board.from === board.to);
  const least = Math.ceil(points.length / MOST_LABELS);
  const step = isInMinutes && least > 30 ? 60 : isWithinDays(scene) && !isInHours ? 24 : 1;
  const every = step * Math.ceil(least / step);
  /** @type {Intl.DateTimeFormatOptions} */
  const options = isInHours
    ? { hour: "numeric", minute: isInMinutes ? "2-digit" : undefined }
    : { month: "short", ...board.grain === "month" ? { year: "numeric" } : { day: "numeric" } };
  const labels = points.flatMap(({ time }, index) => {
    const at = (index + 0.5) / points.length;
    return index % every || at > 0.97 ? [] : [h("bdi", { style: { left: percent(at) } }, locale.date(time, options))];
  });
  return h("div.times", { "aria-hidden": true }, ...labels);
}

/** @param {Scene} scene @param {{measure: Measure, currency: string | null}} format @param {Point} point */
function valueWords({ locale }, { measure, currency }, { value, state }) {
  const amount = locale.amount(value, measure, currency);
  if (state === "whole" || state === "future") return amount;
  if (value === null) return state === "running" ? amount : locale.say("series.unknown");
  return locale.say(state === "running" && measure.level ? "value.now" : `value.${state}`, { amount });
}

/** @param {Point[]} points @param {(value: Amount) => number} height */
function paths(points, height) {
  const known = points.flatMap((it, index) => it.value === null ? [] : [{ ...it, index }]);
  const x = (/** @type {{index: number}} */ it) => (100 * (it.index + 0.5) / points.length).toFixed(2);
  const place = (/** @type {typeof known[0]} */ it) => `${x(it)} ${(100 - 100 * height(it.value)).toFixed(2)}`;
  let [solid, dotted] = ["", ""];
  known.slice(1).forEach((to, index) => {
    const from = known[index];
    const line = `M${place(from)}L${place(to)}`;
    if (to.index === from.index + 1 && ["whole", "incomplete"].includes(to.state)) solid += line;
    else dotted += line;
  });
  const [whole, floor] = [known.map(place).join("L"), 100 - 100 * height("0")];
  const area = known.length ? `M${x(known[0])} ${floor}L${whole}L${x(known[known.length - 1])} ${floor}Z` : "";
  return { solid, dotted, area, whole: whole && `M${whole}` };
}

/** Neighbours in doubt share one band. @param {Point[]} points */
function bands(points) {
  const isDoubtful = (/** @type {Point | undefined} */ it) => it?.state === "incomplete" || it?.state === "delayed";
  return points.flatMap((point, first) => {
    if (!isDoubtful(point) || isDoubtful(points[first - 1])) return [];
    const length = [...points.slice(first), undefined].findIndex((it) => !isDoubtful(it));
    return [h("i.band", { style: { left: percent(first / points.length), width: percent(length / points.length) } })];
  });
}

/** @param {Plot} plot @param {(value: Amount) => number} height @param {boolean} hasPrevious */
function bars({ points, previous }, height, hasPrevious) {
  const bar = (/** @type {Point | undefined} */ point, /** @type {string} */ kind) => {
    const [zero, top] = [height("0"), height(point?.value ?? "0")];
    const style = { bottom: percent(Math.min(zero, top)), height: percent(Math.abs(top - zero)) };
    return h("i", { class: top === zero ? "" : `${kind} ${top < zero ? "below" : ""}`, style });
  };
  const slots = points.map((it, index) =>
    h("div", {}, hasPrevious && bar(previous[index], "bar previous"), bar(it, `bar ${it.state}`))
  );
  return h("div.bars", { class: hasPrevious && "paired" }, ...slots);
}

/** @param {Plot} plot @param {(value: Amount) => number} height @param {boolean} hasPrevious */
function curves({ points, previous, lines }, height, hasPrevious) {
  const box = { viewBox: "0 0 100 100", preserveAspectRatio: "none" };
  /** @param {Point[]} own @param {string} [colour] */
  const stroke = (own, colour) => {
    const { solid, dotted } = paths(own, height);
    return [h("path.own", { class: colour, d: solid }), h("path.own.dotted", { class: colour, d: dotted })];
  };
  if (lines.length) {
    return h(
      "div.lines",
      {},
      null,
      h("svg", box, ...lines.toReversed().flatMap((it) => stroke(it.points, colourOf(it)))),
    );
  }
  const padded = points.map((it, index) => previous[index] ?? { ...it, value: null });
  return h(
    "div.lines",
    {},
    h("svg.area", box, h("path", { d: paths(points, height).area })),
    h("svg", box, hasPrevious && h("path.previous", { d: paths(padded, height).whole }), ...stroke(points)),
  );
}

/**
 * Pointer and keys choose a window. To a screen reader it is a slider.
 * @param {ChartScene} scene @param {string} id @param {Plot} plot @param {((index: number) => void) | null} open
 */
function controls(scene, id, { points }, open) {
  const last = Math.max(points.findLastIndex((it) => it.state !== "future"), 0);
  const chosen = scene.state.point?.id === id ? Math.min(scene.state.point.index, last) : null;
  const choose = (/** @type {number} */ wanted) => {
    const index = Math.max(0, Math.min(wanted, last));
    if (index !== chosen) scene.set({ point: { id, index } });
  };
  const leave = () => scene.set({ point: null });
  const follow = (/** @type {PointerEvent & {currentTarget: Element}} */ { clientX, currentTarget }) => {
    const { left, width } = currentTarget.getBoundingClientRect();
    choose(Math.floor((clientX - left) / width * points.length));
  };
  const onkeydown = (/** @type {KeyboardEvent} */ event) => {
    const at = chosen ?? last;
    const to = { ArrowLeft: at - 1, ArrowDown: at - 1, ArrowRight: at + 1, ArrowUp: at + 1, Home: 0, End: last };
    if (event.key === "Escape") leave();
    if (event.key !== "Enter" && !Object.hasOwn(to, event.key)) return;
    event.preventDefault();
    if (event.key === "Enter") open?.(at);
    else choose(Reflect.get(to, event.key));
  };
  const attributes = {
    ...{ role: "slider", tabindex: 0, "aria-valuemin": 0, "aria-valuemax": last, "aria-valuenow": chosen ?? last },
    ...{ onkeydown, onpointermove: follow, onpointerdown: follow, onfocus: () => choose(chosen ?? last) },
    onblur: leave,
    onpointerleave: (/** @type {PointerEvent} */ event) => event.pointerType === "mouse" && leave(),
    // A finger has no other way to read a value. It opens rows from the chart's table.
    onclick: (/** @type {PointerEvent} */ event) => {
      if (event.pointerType !== "touch") open?.(chosen ?? last);
    },
  };
  return { chosen, last, attributes };
}

/** @param {Scene} scene @param {Plot} plot @param {number} index @param {{hasPrevious: boolean, opens: boolean}} parts */
function tip(scene, plot, index, { hasPrevious, opens }) {
  /** @param {string} kind @param {string} name @param {string} words */
  const entry = (kind, name, words) =>
    h("p", {}, h("i.key", { class: kind }), h("bdi", {}, name), h("b", { dir: "auto" }, words));
  const ofSpan = (/** @type {Point | undefined} */ point, /** @type {string} */ kind) =>
    point && entry(kind, windowName(scene, point.time), valueWords(scene, plot, point));
  const entries = plot.lines.length
    ? [
      h("p.quiet", {}, windowName(scene, plot.points[index].time)),
      ...plot.lines.map((it) => entry(colourOf(it), it.name, valueWords(scene, { ...plot, ...it }, it.points[index]))),
    ]
    : [ofSpan(plot.points[index], "own"), hasPrevious && ofSpan(plot.previous[index], "previous")];
  const at = (index + 0.5) / plot.points.length;
  // A tall one stands beside its window, so that it does not hide the lines there.
  const translate = plot.lines.length ? (at < 0.5 ? "0.8em" : "calc(-100% - 0.8em)") : percent(-at);
  const hint = opens && h("p.quiet.hint", {}, scene.locale.say("series.open"));
  return h(
    "div.tip",
    { class: plot.lines.length && "tall", style: { left: percent(at), translate } },
    ...entries,
    hint,
  );
}

/** @param {Scene} scene @param {Plot} plot @param {{hasPrevious: boolean, isSparse: boolean}} drawn @param {SeriesActions} actions */
function legend({ locale, board }, plot, { hasPrevious, isSparse }, { pick, filters = {} }) {
  const { points, lines, by } = plot;
  const has = (/** @type {string} */ state) => points.some((it) => it.state === state);
  const key = (/** @type {string} */ kind, /** @type {string} */ words) =>
    h("li", {}, h("i.key", { class: kind }), h("bdi", {}, words));
  const ofLines = lines.map((line) => {
    const { group } = line;
    if (!pick || !by || !group || group.rest) return key(colourOf(line), line.name);
    const button = pickButton(locale, group, valuesOf(filters, by.name).includes(group.value), () => pick(by, group));
    return h("li", {}, h("i.key", { class: colourOf(line) }), button);
  });
  return h(
    "ul.legend",
    { class: isSparse && "of-bars" },
    ...lines.length ? ofLines : [key("own", locale.days(board.from, board.to))],
    hasPrevious && board.previous && key("previous", locale.days(board.previous.from, board.previous.to)),
    points.some((it) => it.state === "running" && (!isSparse || Number(it.value))) &&
      key(lines.length ? "running colour-rest" : "running", locale.say("series.running")),
    (has("incomplete") || has("delayed")) &&
      key("band", locale.say(has("incomplete") ? "quality.incomplete" : "quality.delayed")),
    plot.isUnlike && h("li.unlike", {}, locale.say(`series.unlike.${board.grain}`)),
  );
}

/** Bars suit few windows, or many empty ones. @param {Plot} plot */
function needsBars({ points, lines }) {
  const whole = points.filter((it) => it.state === "whole");
  const isMostlyEmpty = whole.filter((it) => !Number(it.value)).length > 0.25 * whole.length;
  const counted = points.filter((it) => Number(it.value)).length;
  return !lines.length && (points.length <= FEW_POINTS || counted < 3 || isMostlyEmpty);
}

/** @param {ChartScene} scene @param {string} id @param {string} title @param {Plot} plot @param {SeriesActions} actions */
export function chart(scene, id, title, plot, actions = {}) {
  const byUnit = [...Map.groupBy(plot.lines, ({ measure }) => `${measure.format} ${measure.unit}`).values()];
  const plots = byUnit.length ? byUnit.map((lines) => ({ ...plot, lines, measure: lines[0].measure })) : [plot];
  const charts = plots.map((own, index) => {
    const name = plots.length > 1 ? own.lines.map((it) => it.name).join(", ") : title;
    return chartOfOneUnit(scene, `${id}-${index}`, name, own, actions);
  });
  return h("div.series", { class: plots.length > 1 && "stacked" }, ...charts.flat());
}

/** @param {ChartScene} scene @param {string} id @param {string} title @param {Plot} plot @param {SeriesActions} actions */
function chartOfOneUnit(scene, id, title, plot, actions) {
  const { locale } = scene;
  const { points, previous, measure, currency } = plot;
  const drawn = plot.lines.length ? plot.lines : [wholeOf(plot)];
  const values = [...drawn.flatMap((it) => it.points), ...previous].map((it) => Number(it.value));
  const ticks = ticksOf(values, measure.format !== "percent" && values.every(Number.isInteger));
  const [low, high] = [ticks[0], ticks[ticks.length - 1]];
  const height = (/** @type {Amount | number} */ value) => (Number(value) - low) / (high - low);
  const isSparse = needsBars(plot);
  const hasPrevious = previous.some((it) => Number(it.value));
  const opens = Boolean(actions.open && measure.has_rows) && drawn.every((it) => it.measure === measure);
  const open = (/** @type {number} */ index) => actions.open?.(windowOf(scene, plot, index), wholeOf(plot));
  const { chosen, last, attributes } = controls(scene, id, plot, opens ? open : null);
  const marked = chosen ?? last;
  const left = percent((marked + 0.5) / points.length);
  /** @type {Intl.NumberFormatOptions} */
  const short = { notation: "compact", maximumSignificantDigits: 3 };
  const labels = ticks.map((it) =>
    h("bdi", {}, locale.amount(String(it), { ...measure, unit: null }, currency, short))
  );
  const said = (/** @type {PlotLine} */ it) =>
    `${plot.lines.length ? `${it.name} ` : ""}${valueWords(scene, { ...plot, ...it }, it.points[marked])}`;
  // The running window's value changes with each sale, and would be read aloud each time.
  const words = points[marked].state === "running" ? locale.say("series.running") : drawn.map(said).join("; ");
  const dot = (/** @type {PlotLine} */ it) => {
    const { state, value } = it.points[marked];
    const style = { left, bottom: percent(height(value)) };
    return !isSparse && value !== null && h("i.dot", { class: `${state} ${colourOf(it)}`, style });
  };
  const area = h(
    "div.plot",
    {
      ...attributes,
      class: opens && "opens",
      "aria-label": title,
      "aria-valuetext": `${windowName(scene, points[marked].time)}: ${words}`,
      "aria-description": opens ? locale.say("series.open") : null,
    },
    h("div.grid", {}, ...ticks.map((it) => h("i", { class: it === 0 && "zero" }))),
    h("div", {}, ...bands(points)),
    chosen !== null && h("i.cursor", { style: { left } }),
    isSparse ? bars(plot, height, hasPrevious) : curves(plot, height, hasPrevious),
    h("div", {}, ...drawn.map(dot)),
    chosen !== null && tip(scene, plot, chosen, { hasPrevious, opens }),
  );
  const axis = h("div.ticks", { "aria-hidden": true }, ...labels);
  return [
    h("div.chart", { dir: "ltr" }, axis, area, timeAxis(scene, points)),
    legend(scene, plot, { hasPrevious, isSparse }, actions),
  ];
}

/** @param {Scene} scene @param {string} title @param {Plot} plot @param {SeriesActions} actions */
export function seriesTable(scene, title, plot, { open } = {}) {
  const { locale, board } = scene;
  const lines = plot.lines.length ? plot.lines : [wholeOf(plot)];
  const hasPrevious = plot.previous.length > 0;
  /** @param {PlotLine} line @param {number} index */
  const cell = (line, index) => {
    const onclick = open && line.measure.has_rows && !line.group?.rest && line.points[index].value !== null &&
      (() => open(windowOf(scene, plot, index), line));
    return h("td.number", {}, openButton(locale, valueWords(scene, { ...plot, ...line }, line.points[index]), onclick));
  };
  const rows = plot.points.flatMap((point, index) => {
    const before = plot.previous[index];
    const previous = before ? [spoken(`${windowName(scene, before.time)}: `), valueWords(scene, plot, before)] : ["–"];
    return point.state === "future" ? [] : [[
      h("th", { scope: "row" }, windowName(scene, point.time)),
      ...lines.map((line) => cell(line, index)),
      hasPrevious && h("td.number.quiet", {}, ...previous),
    ]];
  });
  const earlier = hasPrevious && board.previous ? [locale.days(board.previous.from, board.previous.to)] : [];
  const names = [locale.say(`grain.${board.grain}`), ...lines.map((it) => it.name), ...earlier];
  const head = names.map((name, index) => h("th", { scope: "col", class: index > 0 && "number" }, name));
  return h("div.listed", {}, table(title, head, rows));
}
