// The whole dashboard as a function of its answer and of what the viewer has chosen.

/** @import {Column, Dashboard, Figure, Measure, Outline, Period, Problem, ShownFilter, Tile, Value} from "./client.js" */
/** @import {Child, Described} from "./dom.js" */
/** @import {Filters} from "./filters.js" */
/** @import {Locale} from "./locale.js" */
/** @import {TilePages, Turn} from "./pages.js" */
/** @import {windowOf} from "./plot.js" */
/** @import {RowsDialog} from "./rows.js" */
/** @import {ChosenPoint} from "./series.js" */
/** @import {Asked} from "./why.js" */
import { heading } from "./captions.js";
import { h, icon, menu, spoken } from "./dom.js";
import { figure } from "./figures.js";
import { asJson, chips, filterNames } from "./filters.js";
import { delaySentence, sentences } from "./quality.js";
import { card, ownDoubts } from "./tiles.js";
import { whyDialog } from "./why.js";

/**
 * A `Scene` is all that charts and tables need: its `board` may be an answer about measures, too.
 * `asOf`: the last time at which the answer was known to hold. `isOld`: it is no longer kept up to date.
 * @typedef {{locale: Locale, board: Period, asOf?: number | null, isOld?: boolean}} Scene
 *
 * `State` is what no attribute holds. `unfolded`: charts that are shown as tables, and changes with their details.
 * @typedef {{currency?: string | null, point: ChosenPoint, unfolded: string[], why: Asked | null, isPickingDays: boolean,
 *   failure: string | null}} State
 *
 * What a click in one tile can do. `Part` narrows a figure to a group, or to a window of its chart.
 * @typedef {{group?: ShownFilter, window?: ReturnType<typeof windowOf>}} Part
 * @typedef {{pick: (column: Column, group: Value) => void, open: (measure: Measure, part?: Part) => void,
 *   explain: (measure: string, currency: string | null) => void, turn: (to: Turn) => void, download: () => void}} TileActions
 *
 * `choose` changes attributes, and so the request. Until a tile of `board` is ready, that of `earlier` is shown, greyed.
 * @typedef {{locale: Locale, board: Outline | null, earlier: Dashboard | null, state: State, span: string, compare: string,
 *   filters: Filters, labels: ShownFilter[], asOf: number | null, isOld: boolean, isLoading: boolean,
 *   problem: Problem | null, dashboards: {name: string, title: string}[], pages: TilePages, rows: RowsDialog,
 *   set: (changes: Partial<State>) => void, choose: (attributes: Record<string, string | null>) => void,
 *   unfold: (id: string) => void, actionsOf: (board: Outline, tile: Tile, index: number) => TileActions}} Frame
 * @typedef {Frame & {board: Outline}} View
 * @typedef {View & {id: string, isInSection: boolean, actions: TileActions}} TileView
 */

const SPANS = ["today", "yesterday", "7d", "30d", "90d", "365d"];
const CALENDAR_SPANS = ["week", "month", "quarter", "year"].flatMap((unit) => [`this_${unit}`, `last_${unit}`]);
const COMPARISONS = ["previous", "weekdays", "year"];
export const CUSTOM = "custom";

/** @param {Frame} frame */
export function dashboard(frame) {
  const { locale, board, problem, isLoading } = frame;
  const view = board && { ...frame, board };
  const placeholder = problem ? null : h(
    "div.tiles.skeleton",
    {},
    spoken(locale.say("loading")),
    h("div.figures", {}, ...[1, 2, 3, 4].map(() => h("div.card"))),
    h("div.card.tile.wide"),
  );
  return h(
    "div.dashboard",
    { lang: locale.tag },
    h("div.top", {}, h("div.titles", {}, title(frame), view && subtitle(view)), spanPicker(frame)),
    view && (frame.state.isPickingDays || frame.span === CUSTOM) && dayPicker(view),
    chips(locale, frame.filters, frame.labels, (filters) => frame.choose({ filters: asJson(filters) })),
    h("p.spoken", { "aria-live": "polite" }, filterNames(locale, frame.filters, frame.labels).join(", ")),
    // Only these sentences are announced, and only when they change.
    h("div.notices", { role: "status" }, ...notices(frame, view)),
    view ? h("div.tiles", { "aria-busy": isLoading }, ...tiles(view)) : placeholder,
    view && footnote(view),
    view && whyDialog(view),
    view && frame.rows.describe(view),
  );
}

/** @param {View} view */
function footnote({ locale, board }) {
  const zone = locale.say("zone", { zone: board.timezone.replaceAll("_", " ") });
  return h("p.quiet.zone", {}, h("span", {}, zone), board.until && h("span", {}, locale.say("change.note")));
}

/** Those that are there, each on the page that is shown. @param {View} view */
function readyTiles({ board, pages }) {
  return board.tiles.flatMap((it, index) => "pending" in it || it.kind === "section" ? [] : [pages.shown(index, it)]);
}

/** @param {Frame} frame */
function title({ locale, board, dashboards, choose }) {
  const options = dashboards.map((it) => /** @type {[string, string]} */ ([it.name, it.title]));
  const hasChoice = options.some(([name]) => name !== board?.name);
  return h(
    "div.title",
    {},
    h(
      "h2",
      { part: "title", class: hasChoice && board && "spoken" },
      h("bdi", {}, board?.title ?? locale.say("dashboard")),
    ),
    hasChoice &&
      menu(locale.say("dashboard"), options, board?.name ?? "", (name) => choose({ name, grain: null, filters: null })),
    hasChoice && icon("more"),
  );
}

/** @param {View} view */
function subtitle(view) {
  const { locale, board, isOld } = view;
  const state = isOld ? "old" : readyTiles(view).some((it) => it.quality.delayed) ? "delayed" : "live";
  const spans = locale.say("span.against", {
    days: locale.days(board.from, board.to),
    previous: locale.days(board.previous.from, board.previous.to),
  });
  const live = (board.in_progress || isOld) && h("span.pulse", { class: state }, locale.say(`quality.${state}`));
  return h("p.subtitle", {}, live, h("span.quiet", {}, spans));
}

/** Buttons where there is room, and a menu where there is none. @param {Frame} frame */
function spanPicker({ locale, span, compare, state, set, choose }) {
  const chosen = state.isPickingDays ? CUSTOM : span;
  const name = (/** @type {string} */ it) =>
    /^\d+d$/.test(it) ? locale.say("span.days", { count: parseInt(it) }) : locale.say(`span.${it}`);
  const other = span === CUSTOM || CALENDAR_SPANS.includes(span) ? [] : [span];
  const spans = [...new Set([...SPANS, ...other, CUSTOM])];
  const options = (/** @type {string[]} */ names) =>
    names.map((it) => /** @type {[string, string]} */ ([it, name(it)]));
  const pick = (/** @type {string} */ it) => {
    set({ isPickingDays: it === CUSTOM });
    if (it !== CUSTOM) choose({ span: it, from: null, to: null, grain: null });
  };
  const all = [...spans.slice(0, -1), ...CALENDAR_SPANS, CUSTOM];
  const more = options(CALENDAR_SPANS);
  if (!CALENDAR_SPANS.includes(chosen)) more.unshift(["", locale.say("span.more")]);
  const buttons = spans.map((it) =>
    h("button", { type: "button", "aria-pressed": it === chosen, onclick: () => pick(it) }, name(it))
  );
  return h(
    "div.spans",
    {},
    h("div.segments", { role: "group", "aria-label": locale.say("span") }, ...buttons),
    h("div.more-spans", {}, menu(locale.say("span.more"), more, CALENDAR_SPANS.includes(chosen) ? chosen : "", pick)),
    h("div.all-spans", {}, menu(locale.say("span"), options(all), chosen, pick)),
    menu(
      locale.say("compare"),
      COMPARISONS.map((it) => [it, locale.say(`compare.${it}`)]),
      compare,
      (it) => choose({ compare: it === COMPARISONS[0] ? null : it }),
    ),
  );
}

/** @param {View} view */
function dayPicker({ locale, board, choose }) {
  const field = (/** @type {"from" | "to"} */ name) =>
    h(
      "label",
      {},
      locale.say(`span.${name}`),
      h("input", { type: "date", name, required: "", min: "1970-01-01", max: board.today, value: board[name] }),
    );
  const onsubmit = (/** @type {SubmitEvent & {target: HTMLFormElement}} */ event) => {
    event.preventDefault();
    const [from, to] = [...new FormData(event.target).values()].map(String).sort();
    choose({ from, to, span: null, grain: null });
  };
  return h("form.days", { onsubmit }, field("from"), field("to"), h("button", {}, locale.say("span.apply")));
}

/** @param {Frame} frame @param {View | null} view */
function notices({ locale, problem, asOf, state, filters }, view) {
  /** @param {"clock" | "warning"} name @param {string | null} words */
  const notice = (name, words, kind = "") => words && h("div.notice", { class: kind }, icon(name), h("p", {}, words));
  const status = problem?.status ?? 0;
  const refused = asJson(filters) ? "refused.filters" : "refused";
  const reason = { 0: "lost", 400: refused, 401: "expired", 403: "forbidden", 404: "forbidden" }[status] ?? "failed";
  const time = view && asOf && locale.moment(locale.local(asOf, view.board.timezone), view.board.today, false);
  const trouble = problem && [locale.say(`problem.${reason}`), time && locale.say("problem.as_of", { time })];
  const first = notice("warning", trouble && trouble.filter(Boolean).join(" "), "trouble");
  if (!view) return [first];
  const shown = readyTiles(view).filter((it) => !it.problem);
  const doubts = sentences(view, shown.flatMap((it) => ownDoubts(view, it)));
  const delay = delaySentence(view, shown.map((it) => it.quality));
  const failure = notice("warning", state.failure && locale.say(state.failure), "trouble passing");
  return [first, notice("clock", delay), notice("warning", doubts.join(" ")), failure];
}

/** A tile in its own span; while it is not ready, the earlier one or an empty card. @param {View} view @param {number} index @returns {Described} */
function tileAt(view, index) {
  const own = view.board.tiles[index];
  const isInSection = view.board.tiles.slice(0, index).some((it) => it.kind === "section");
  if (own.kind === "section") return h("h3.section", {}, h("bdi", {}, own.title));
  const isKept = view.earlier?.name === view.board.name && view.earlier.tiles[index]?.kind === own.kind;
  const board = "pending" in own && isKept && view.earlier ? view.earlier : view.board;
  const given = board.tiles[index];
  if ("pending" in given || given.kind === "section") {
    const head = h("div.head", {}, heading({ ...view, isInSection }, given));
    const kind = own.kind === "figure" ? "figure" : "tile";
    const isWide = index === board.tiles.findIndex((it) => it.kind === "series");
    return h(`div.card.${kind}.pending`, { class: isWide && "wide" }, head, spoken(view.locale.say("loading")));
  }
  const tile = view.pages.shown(index, given);
  const spans = {
    ...tile.span,
    previous: tile.span?.previous ?? board.previous,
    grain: tile.span?.grain ?? board.grain,
  };
  const actions = view.actionsOf(board, tile, index);
  const tileView = { ...view, board: { ...board, ...spans }, id: `tile-${index}`, isInSection, actions };
  const shown = tile.kind === "figure" ? figure(tileView, tile) : card(tileView, tile, index);
  if (board === view.earlier || view.pages.isTurning(index)) shown.attributes.class += " stale";
  return shown;
}

/** Figures that follow each other share a row. @param {View} view */
function tiles(view) {
  const { locale, board } = view;
  const isBlank = (/** @type {Figure} */ it) =>
    !it.problem && it.quality.exact && !it.quality.delayed &&
    it.sets.every((set) => !Number(set.value) && !Number(set.previous));
  const figures = readyTiles(view).filter((it) => it.kind === "figure");
  const isNew = board.in_progress && !board.filters?.length && !board.tiles.some((it) => "pending" in it) &&
    figures.length > 0 && figures.every(isBlank);
  const welcome = isNew && h(
    "div.card.welcome",
    {},
    icon("sprout"),
    h("div", {}, h("h3", {}, locale.say("welcome.title")), h("p.quiet", {}, locale.say("welcome.text"))),
  );
  /** @type {Child[]} */
  const all = board.tiles.map((tile, index) => {
    if (tile.kind !== "figure") return tileAt(view, index);
    if (board.tiles[index - 1]?.kind === "figure") return null;
    const length = [...board.tiles.slice(index), null].findIndex((it) => it?.kind !== "figure");
    // Six figures are two rows of three, not five and one.
    const style = { "--columns": Math.ceil(length / Math.ceil(length / 5)) };
    return h("div.figures", { style }, ...Array.from({ length }, (_, place) => tileAt(view, index + place)));
  });
  return [welcome, ...all];
}
