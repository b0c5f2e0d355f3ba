// Every tile but the figures: its card, and what is in it. An empty tile says "no sales" only if that is certain.

/** @import {Cohorts, Figure, Funnel, Groups, Rows, Section, Series, Table, Tile} from "./client.js" */
/** @import {Child} from "./dom.js" */
/** @import {TileView, View} from "./layout.js" */
/** @import {SeriesActions} from "./series.js" */
/** @import {GridActions} from "./table.js" */
import { heading, scopeNote, titleOf } from "./captions.js";
import { share } from "./decimals.js";
import { h, icon, menu, meter, percent, spoken, table } from "./dom.js";
import { csvButton } from "./download.js";
import { change, mayCompare, openButton } from "./figures.js";
import { groupName, pickButton, valuesOf, without } from "./filters.js";
import { clockOf, DAY_MS } from "./locale.js";
import { badge, doubtsBySpan, doubtsOf } from "./quality.js";
import { chart, COLOURS, plotOf, seriesTable } from "./series.js";
import { measureTable, pager, rowsTable } from "./table.js";

/**
 * `body` is null if there is nothing to show.
 * @typedef {{tools?: Child[], body: Child}} Content
 * @typedef {Exclude<Tile, Figure | Section>} Card
 */

const NARROW_COHORTS = 5;
const NARROW_COLUMNS = 3;
const COUNT = /** @type {const} */ ({ format: "number", digits: null, unit: null });

/** The doubts about what a tile shows, without those about its comparison. @param {View} view @param {Tile} tile */
export function ownDoubts(view, tile) {
  if (tile.kind === "cohorts") return doubtsOf(view, tile.quality);
  return doubtsBySpan(view, tile.quality, { ...view.board, ...tile.span }).now;
}

/** @param {Card} tile */
function needsWidth(tile) {
  if (tile.kind === "table") return tile.measures?.length > NARROW_COLUMNS;
  if (tile.kind === "rows") return tile.columns?.length > NARROW_COLUMNS;
  return tile.kind === "cohorts" && tile.cohorts?.length > NARROW_COHORTS;
}

/** @param {TileView} view @param {Card} tile @param {number} index */
export function card(view, tile, index) {
  const { locale, board } = view;
  const [title, doubts] = [titleOf(view, tile), tile.problem ? [] : ownDoubts(view, tile)];
  const { tools = [], body } = tile.problem ? { body: null } : contentOf(view, tile, title);
  const isUnknown = tile.problem || doubts.length > 0;
  const isFiltered = Object.keys(without(view.filters, tile.unfiltered ?? [])).length > 0;
  const usual = isUnknown ? "tile.unknown" : isFiltered ? "empty.filtered" : `empty.${tile.kind}`;
  const words = h("p", { title: tile.problem?.detail }, locale.say(tile.problem ? "tile.failed" : usual));
  const isWide = needsWidth(tile) || index === board.tiles.findIndex((it) => it.kind === "series");
  return h(
    "div.card.tile",
    { class: `${tile.kind}-tile ${isWide && body ? "wide" : ""}` },
    h(
      "div.head",
      {},
      heading(view, tile),
      !tile.problem && badge(view, tile.quality, doubts),
      h("div.tools", {}, ...tools, body && csvButton(locale, title, view.actions.download)),
    ),
    !tile.problem && scopeNote(view, tile),
    body || h("div.empty", {}, icon(isUnknown ? "clock" : isFiltered ? "filter" : "sprout"), words),
  );
}

/** @param {TileView} view @param {Card} tile @param {string} title @returns {Content} */
function contentOf(view, tile, title) {
  if (tile.kind === "series") return series(view, tile, title);
  if (tile.kind === "funnel") return funnel(view, tile);
  if (tile.kind === "cohorts") return { body: cohorts(view, tile, title) };
  if (tile.kind === "rows") return { body: rows(view, tile, title) };
  if (tile.kind === "table") return { body: grid(view, tile, title) };
  return groups(view, tile);
}

/** What a click on a group does, if the dashboard can be filtered by its column. @param {TileView} view @param {Series | Groups | Table} tile */
function pickOf({ board, actions }, { by }) {
  return board.filterable?.some((it) => it.name === by?.name) ? actions.pick : undefined;
}

/**
 * Currencies are never added: a tile shows one at a time, and all tiles follow one choice.
 * @template {{currency: string | null}} T @param {View} view @param {T[]} sets @returns {[T | undefined, Child]}
 */
function chosenSet({ locale, state, set }, sets) {
  const chosen = sets.find((it) => it.currency === state.currency) ?? sets[0];
  const buttons = sets.map((it) => {
    const attributes = { type: "button", "aria-pressed": it === chosen, onclick: () => set({ currency: it.currency }) };
    return h("button", attributes, it.currency ?? locale.say("group.none"));
  });
  const group = { role: "group", "aria-label": locale.say("currency") };
  return [chosen, sets.length > 1 && h("div.segments", group, ...buttons)];
}

/** @param {TileView} view @param {Series} tile @param {string} title @returns {Content} */
function series(view, tile, title) {
  const { locale, board, state, id } = view;
  const [set, currencies] = chosenSet(view, tile.sets);
  const values = set ? [set.values, set.previous, ...(set.lines ?? []).map((it) => it.values)].flat() : [];
  if (!set || !tile.times.length || !values.some(Number)) return { tools: [currencies], body: null };
  const [plot, isTable] = [plotOf(view, tile, set), state.unfolded.includes(id)];
  const grains = board.grains.map((it) => /** @type {[string, string]} */ ([it, locale.say(`grain.${it}`)]));
  const toggle = { type: "button", "aria-pressed": isTable, title: locale.say("series.table") };
  const tools = [
    currencies,
    !tile.span && grains.length > 1 &&
    menu(locale.say("grain"), grains, board.grain, (grain) => view.choose({ grain })),
    h("button.square", { ...toggle, onclick: () => view.unfold(id) }, icon("table"), spoken(toggle.title)),
  ];
  /** @type {SeriesActions} */
  const actions = {
    filters: view.filters,
    pick: pickOf(view, tile),
    open: (window, { measure, group }) =>
      view.actions.open(measure, { window, group: group && tile.by ? { ...tile.by, values: [group] } : undefined }),
  };
  return { tools, body: isTable ? seriesTable(view, title, plot, actions) : chart(view, id, title, plot, actions) };
}

/** A breakdown shows shares of a whole if there is one; otherwise it is a ranking without places. @param {TileView} view @param {Groups} tile */
function groups(view, tile) {
  const { locale, board } = view;
  const [set, currencies] = chosenSet(view, tile.sets);
  if (!set?.groups.length) return { tools: [currencies], body: null };
  const [measure, doubts] = [board.measures[tile.measure], doubtsBySpan(view, tile.quality)];
  const amounts = [...set.groups.map((it) => it.amount), ...set.more ? [set.rest] : []];
  const hasShares = tile.kind === "breakdown" && Number(set.total) > 0 && amounts.every((it) => Number(it) >= 0);
  const largest = Math.max(...set.groups.map((it) => Math.abs(Number(it.amount))));
  const colour = (/** @type {number} */ index) =>
    index < Math.min(set.groups.length, COLOURS) ? `colour-${index}` : "colour-rest";
  // For a new seller, every change would only repeat its amount.
  const isComparable = mayCompare(view, doubts) && set.groups.some((it) => Number(it.previous));
  const pick = pickOf(view, tile);
  const items = amounts.map((amount, index) => {
    const group = set.groups.at(index);
    const name = group ? groupName(view, group.label, group.value) : locale.say("group.more", { count: set.more });
    const isNew = group && measure.format !== "percent" && !Number(group.previous) && Number(amount) > 0;
    const trend = !group || !isComparable
      ? null
      : isNew
      ? h("span.change.neutral", {}, locale.say("change.new"))
      : change(view, measure, group.compared, group.previous, set.currency);
    const isChosen = group !== undefined && valuesOf(view.filters, tile.by.name).includes(group.value);
    const open = group && measure.has_rows &&
      (() => view.actions.open(measure, { group: { ...tile.by, values: [group] } }));
    const place = tile.kind === "ranking" && group ? locale.number(index + 1) : "";
    return h(
      "li",
      { class: !group && "rest" },
      hasShares ? h("i.swatch", { class: colour(index) }) : h("span.place", { "aria-hidden": true }, place),
      h(
        "span.name",
        { title: name },
        group && pick ? pickButton(locale, group, isChosen, () => pick(tile.by, group)) : h("bdi", {}, name),
        !hasShares && group && meter(Math.abs(Number(amount)) / largest),
      ),
      h("span.number.quiet.part", {}, hasShares && locale.share(share(amount, set.total), 0)),
      h(
        "bdi.number",
        {},
        (group || amount !== null) && openButton(locale, locale.amount(amount, measure, set.currency), open),
      ),
      h("span.number", {}, trend),
    );
  });
  const parts = amounts.flatMap((amount, index) =>
    Number(amount) ? [h("i", { class: colour(index), style: { width: percent(share(amount, set.total) ?? 0) } })] : []
  );
  const list = h("ol.groups", { class: hasShares && "shares" }, ...items);
  return { tools: [currencies], body: h("div", {}, hasShares && h("div.stack", {}, ...parts), list) };
}

/** @param {TileView} view @param {Funnel} tile */
function funnel(view, { steps: all, quality }) {
  const { locale, board } = view;
  const apart = all.filter((step) => all.some((it) => it !== step && it.measure === step.measure));
  const sets = [...new Set(apart.map((it) => it.currency ?? null))].map((currency) => ({ currency }));
  const [set, currencies] = chosenSet(view, sets);
  const steps = all.filter((it) => !apart.includes(it) || (it.currency ?? null) === set?.currency);
  const largest = Math.max(...steps.map((it) => Number(it.value)));
  if (!(largest > 0)) return { tools: [currencies], body: null };
  const isSure = !doubtsBySpan(view, quality).now.length;
  const items = steps.map(({ measure, value, currency = null }, index) => {
    const part = index && isSure ? share(value, steps[index - 1].value) : null;
    const format = board.measures[measure];
    const amount = locale.amount(isSure || Number(value) ? value : null, format, currency);
    return h(
      "li",
      {},
      h("bdi.name", {}, format.label),
      h("span.quiet", {}, part !== null && locale.say("funnel.step", { share: locale.share(part) })),
      h("b.number", {}, openButton(locale, amount, format.has_rows && (() => view.actions.open(format)))),
      meter(Number(value) / largest),
    );
  });
  const [first, last] = [steps[0], steps[steps.length - 1]];
  const overall = isSure && steps.length > 2 ? share(last.value, first.value) : null;
  const summary = overall !== null &&
    h("p.quiet.foot", {}, locale.say("funnel.whole", { share: locale.share(overall) }));
  return { tools: [currencies], body: h("div", {}, h("ol.funnel", {}, ...items), summary) };
}

/** @param {View} view @param {Cohorts} tile @param {string} title */
function cohorts({ locale, board }, tile, title) {
  const first = tile.cohorts.findIndex((it) => Number(it.size));
  const shown = first < 0 ? [] : tile.cohorts.slice(first);
  if (!shown.some((it) => it.returned.length)) return null;
  const months = Array.from({ length: Math.max(...shown.map((it) => it.returned.length)) }, (_, index) => index);
  const largest = Math.max(...shown.flatMap((it) => it.returned.map((count) => share(count, it.size) ?? 0)));
  // A month is counted only up to the span's end.
  const firstOpenDay = board.in_progress ? board.today : new Date(clockOf(board.to) + DAY_MS).toISOString();
  const monthNumber = (/** @type {string} */ day) => 12 * Number(day.slice(0, 4)) + Number(day.slice(5, 7));
  const body = shown.map(({ month, size, returned }) => {
    const cells = months.map((index) => {
      const count = returned[index] ?? null;
      const part = tile.quality.exact || Number(count) ? share(count, size) : null;
      if (part === null) return h("td.heat", {}, index < returned.length && "–");
      const isRunning = monthNumber(month) + index + 1 === monthNumber(firstOpenDay);
      const title = locale.say("cohorts.cell", { count: Number(count), size: Number(size) });
      const attributes = {
        title,
        class: isRunning && "running",
        style: { "--heat": percent(0.06 + 0.4 * (part / largest || 0)) },
      };
      return h(
        "td.heat.known",
        attributes,
        locale.share(part, largest < 0.1 ? 1 : 0),
        isRunning && spoken(locale.say("series.running")),
      );
    });
    const name = h("th", { scope: "row" }, locale.date(month, { year: "numeric", month: "short" }));
    return [
      name,
      h("td.number", {}, locale.amount(tile.quality.exact || Number(size) ? size : null, COUNT, null)),
      ...cells,
    ];
  });
  const head = [
    h("th", { scope: "col" }, locale.say("cohorts.first")),
    h("th.number", { scope: "col" }, board.measures[tile.measure].label),
    ...months.map((it) => h("th.heat", { scope: "col" }, locale.say("cohorts.later", { count: it + 1 }))),
  ];
  return h("div.cohorts", {}, table(title, head, body), h("p.quiet.foot", {}, locale.say("cohorts.note")));
}

/** @param {TileView} view @param {Rows} tile @param {string} title */
function rows(view, tile, title) {
  const { offset = 0, limit = tile.rows.length, order, more } = tile;
  if (!tile.rows.length && !offset) return null;
  const page = { offset, limit, more, shown: tile.rows.length };
  return h(
    "div",
    {},
    rowsTable(view, title, tile, (order) => view.actions.turn({ order, offset: 0 })),
    pager(view.locale, page, (offset) => view.actions.turn({ order, offset })),
  );
}

/** @param {TileView} view @param {Table} tile @param {string} title */
function grid(view, tile, title) {
  const { locale, board, filters, actions } = view;
  const { by, rows, order, offset, limit } = tile;
  if (!rows.length && !offset) return null;
  const measures = tile.measures.map((name) => board.measures[name]);
  const isCompared = mayCompare(view, doubtsBySpan(view, tile.quality));
  /** @type {GridActions} */
  const clicks = {
    sort: (order) => actions.turn({ order, offset: 0 }),
    pick: pickOf(view, tile),
    open: (measure, row) => actions.open(measure, { group: by && { ...by, values: row.groups } }),
  };
  const page = { offset, limit, shown: rows.length, count: tile.row_count };
  return h(
    "div",
    {},
    measureTable(view, title, { by: by ? [by] : [], measures, rows, order, isCompared, filters }, clicks),
    pager(locale, page, (offset) => actions.turn({ order, offset })),
  );
}
