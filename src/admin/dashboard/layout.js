// The whole dashboard as a function of its answer and of what the viewer has chosen.

/** @import {Dashboard, Figure, Problem} from "./client.js" */
/** @import {Child} from "./dom.js" */
/** @import {Locale} from "./locale.js" */
/** @import {Asked} from "./why.js" */
import { h, icon, menu, spoken } from "./dom.js";
import { figure } from "./figures.js";
import { delaySentence, sentences } from "./quality.js";
import { card, ownDoubts } from "./tiles.js";
import { whyDialog } from "./why.js";

/**
 * `State` is what no attribute holds. `choose` changes attributes, and so the request.
 * `asOf`: the last time at which the answer was known to hold. `isOld`: it is no longer kept up to date.
 * @typedef {{currency?: string | null, point: {id: string, index: number} | null, tables: string[], why: Asked | null,
 *   isPickingDays: boolean}} State
 * @typedef {{locale: Locale, board: Dashboard | null, state: State, span: string, compare: string, asOf: number | null,
 *   isOld: boolean, isLoading: boolean, problem: Problem | null, dashboards: {name: string, title: string}[],
 *   set: (changes: Partial<State>) => void, choose: (attributes: Record<string, string | null>) => void,
 *   explain: (measure: string, currency: string | null) => void}} Frame
 * @typedef {Frame & {board: Dashboard}} View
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
    // Only these sentences are announced, and only when they change.
    h("div.notices", { role: "status" }, ...notices(frame, view)),
    view ? h("div.tiles", { "aria-busy": isLoading }, ...tiles(view)) : placeholder,
    view && h("p.quiet.zone", {}, locale.say("zone", { zone: view.board.timezone.replaceAll("_", " ") })),
    view && whyDialog(view),
  );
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
    hasChoice && menu(locale.say("dashboard"), options, board?.name ?? "", (name) => choose({ name, grain: null })),
    hasChoice && icon("more"),
  );
}

/** @param {View} view */
function subtitle(view) {
  const { locale, board, isOld } = view;
  const state = isOld ? "old" : board.tiles.some((it) => it.quality.delayed) ? "delayed" : "live";
  const spans = locale.say("span.against", {
    days: locale.days(board.from, board.to),
    previous: locale.compared(board.previous),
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
function notices({ locale, problem, asOf }, view) {
  /** @param {"clock" | "warning"} name @param {string | null} words */
  const notice = (name, words, kind = "") => words && h("div.notice", { class: kind }, icon(name), h("p", {}, words));
  const status = problem?.status ?? 0;
  const reason = { 0: "lost", 400: "refused", 401: "expired", 403: "forbidden", 404: "forbidden" }[status] ?? "failed";
  const time = view && asOf && locale.moment(locale.local(asOf, view.board.timezone), view.board.today, false);
  const trouble = problem && [locale.say(`problem.${reason}`), time && locale.say("problem.as_of", { time })];
  const first = notice("warning", trouble && trouble.filter(Boolean).join(" "), "trouble");
  if (!view) return [first];
  const shown = view.board.tiles.filter((it) => !it.problem);
  const doubts = sentences(view, shown.flatMap((it) => ownDoubts(view, it)));
  const delay = delaySentence(view, shown.map((it) => it.quality));
  return [first, notice("clock", delay), notice("warning", doubts.join(" "))];
}

/** Figures that follow each other share a row. @param {View} view */
function tiles(view) {
  const { locale, board } = view;
  const isBlank = (/** @type {Figure} */ it) =>
    !it.problem && it.quality.exact && !it.quality.delayed &&
    it.sets.every((set) => !Number(set.value) && !Number(set.previous));
  const figures = board.tiles.filter((it) => it.kind === "figure");
  const welcome = board.in_progress && figures.length > 0 && figures.every(isBlank) && h(
    "div.card.welcome",
    {},
    icon("sprout"),
    h("div", {}, h("h3", {}, locale.say("welcome.title")), h("p.quiet", {}, locale.say("welcome.text"))),
  );
  /** @type {Child[]} */
  const all = board.tiles.map((tile, index) => {
    if (tile.kind !== "figure") return card(view, tile, index);
    if (board.tiles[index - 1]?.kind === "figure") return null;
    const length = [...board.tiles.slice(index), null].findIndex((it) => it?.kind !== "figure");
    const row = /** @type {Figure[]} */ (board.tiles.slice(index, index + length));
    // Six figures are two rows of three, not five and one.
    const style = { "--columns": Math.ceil(length / Math.ceil(length / 5)) };
    return h("div.figures", { style }, ...row.map((it) => figure(view, it)));
  });
  return [welcome, ...all];
}
