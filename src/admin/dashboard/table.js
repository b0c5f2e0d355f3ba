// Tables of measures and of rows, and their pages. The server sorts and cuts, so an order holds for all rows, not for a page.

/** @import {Column, Measure, MeasureRow, RowList, Value} from "./client.js" */
/** @import {Child} from "./dom.js" */
/** @import {Filters} from "./filters.js" */
/** @import {Scene} from "./layout.js" */
/** @import {Locale} from "./locale.js" */
import { h, icon, spoken, table } from "./dom.js";
import { change, openButton } from "./figures.js";
import { groupName, pickButton, valuesOf } from "./filters.js";
import { windowName } from "./plot.js";

/**
 * `order` is a name, with `-` before it for the largest first. `open` is offered for the measures that have rows.
 * `isCompared`: the first measure's change is shown.
 * @typedef {{by: Column[], measures: Measure[], rows: MeasureRow[], order?: string | null, isCompared?: boolean,
 *   filters?: Filters}} Grid
 * @typedef {(order: string) => void} Sort
 * @typedef {{sort?: Sort, pick?: (column: Column, group: Value) => void,
 *   open?: (measure: Measure, row: MeasureRow) => void}} GridActions
 */

/** @param {Column & {isNumber: boolean, note?: Child}} column @param {string | null | undefined} order @param {Sort} [sort] */
function heading({ name, label, isNumber, note }, order, sort) {
  const direction = order === name ? "ascending" : order === `-${name}` ? "descending" : null;
  const isLargestNext = direction ? direction === "ascending" : isNumber;
  const words = h("bdi", {}, label, note && h("small", {}, note));
  const button = sort && h(
    "button.plain.sort",
    { type: "button", onclick: () => sort(isLargestNext ? `-${name}` : name) },
    words,
    icon((direction ? direction === "descending" : isLargestNext) ? "down" : "up"),
  );
  return h("th", { scope: "col", class: isNumber && "number", "aria-sort": direction }, button || words);
}

/** @param {Scene} scene @param {string} title @param {Grid} grid @param {GridActions} actions */
export function measureTable(scene, title, grid, { sort, pick, open } = {}) {
  const { locale, board } = scene;
  const { by, measures, rows, order, filters = {} } = grid;
  const hasWindows = rows.some((it) => it.window);
  const isCompared = grid.isCompared && rows.some((it) => Number(it.values[0].previous));
  const hasCurrencies = new Set(rows.map((it) => it.currency ?? null)).size > 1;
  const levelTime = hasWindows ? locale.say(`level.${board.grain}`) : locale.levelTime(board);
  const head = [
    hasWindows && heading({ name: "window", label: locale.say(`grain.${board.grain}`), isNumber: false }, order, sort),
    ...by.map((it) => heading({ ...it, isNumber: false }, order, sort)),
    hasCurrencies && h("th", { scope: "col" }, locale.say("currency")),
    ...measures.flatMap((it, index) => [
      heading({ ...it, isNumber: true, note: it.level && levelTime }, order, sort),
      isCompared && !index && h("th.changes", { scope: "col" }, locale.say("change")),
    ]),
  ];
  /** @param {Value} group @param {number} index */
  const name = (group, index) =>
    pick
      ? pickButton(locale, group, valuesOf(filters, by[index].name).includes(group.value), () => pick(by[index], group))
      : h("bdi", {}, groupName(scene, group.label, group.value));
  /** @param {MeasureRow} row @param {Measure} measure @param {number} index */
  const cells = (row, measure, index) => {
    const { value, compared, previous, currency } = row.values[index];
    const amount = locale.amount(value, measure, currency);
    const onclick = open && measure.has_rows && value !== null && (() => open(measure, row));
    return [
      h("td.number", {}, openButton(locale, amount, onclick)),
      isCompared && !index && h("td.changes", {}, change(scene, measure, compared, previous, currency)),
    ];
  };
  const body = rows.map((row) => [
    hasWindows && h("th", { scope: "row" }, windowName(scene, row.window ?? "")),
    ...row.groups.map((group, index) => h("th", { scope: "row" }, name(group, index))),
    hasCurrencies && h("td.quiet", {}, row.currency ?? "–"),
    ...measures.flatMap((measure, index) => cells(row, measure, index)),
  ]);
  return table(title, head, body);
}

/** @param {Scene} scene @param {string} title @param {Omit<RowList, "more"> & {order?: string | null}} list @param {Sort} [sort] */
export function rowsTable({ locale, board }, title, { columns, rows, order }, sort) {
  const isNumber = (/** @type {string} */ format) => ["number", "money"].includes(format);
  /** @param {string | null} value @param {string} format @param {string | null} currency */
  const written = (value, format, currency) => {
    if (value === null) return "–";
    if (format === "money") return locale.amount(value, { format, digits: null, unit: null }, currency);
    if (format === "number") return locale.number(value, { maximumFractionDigits: 20 });
    if (format === "day") return locale.date(value);
    return format === "time" ? locale.moment(locale.local(value, board.timezone), board.today, false) : value;
  };
  const head = columns.map((it) => heading({ ...it, isNumber: isNumber(it.format) }, order, sort));
  const body = rows.map(({ cells, currency }) =>
    columns.map(({ format }, index) =>
      h("td", { class: isNumber(format) && "number" }, h("bdi", {}, written(cells[index], format, currency)))
    )
  );
  return table(title, head, body);
}

/**
 * Nothing if all is on one page. `count`: of all rows, if it is known.
 * @param {Locale} locale @param {{offset: number, limit: number, shown: number, count?: number, more?: boolean}} page
 * @param {(offset: number) => void} turn
 */
export function pager(locale, { offset, limit, shown, count, more }, turn) {
  const hasNext = more ?? offset + shown < (count ?? 0);
  if (!offset && !hasNext) return null;
  const range = { first: offset + 1, last: offset + shown, total: count ?? 0 };
  /** A disabled button would lose the focus. @param {"back" | "next"} name @param {number | null} to */
  const button = (name, to) =>
    h(
      "button.square",
      { type: "button", class: name, "aria-disabled": to === null, onclick: () => to === null || turn(to) },
      icon(name),
      spoken(locale.say(`page.${name}`)),
    );
  return h(
    "div.pager",
    {},
    h("p.quiet", { "aria-live": "polite" }, shown > 0 && locale.say(count ? "page.of" : "page.range", range)),
    button("back", offset ? Math.max(offset - limit, 0) : null),
    button("next", hasNext ? offset + limit : null),
  );
}
