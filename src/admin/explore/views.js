// The panel of views: the rows of one, or their sums by a column. It asks only when a choice changes, since views read rows.

/** @import {Catalog, Column, View} from "../shell/session.js" */
/** @import {Query} from "./api.js" */
/** @import {Range} from "./queries.js" */
import { h } from "../dashboard/dom.js";
import { element } from "../shell/header.js";
import * as api from "./api.js";
import { failure, show, table } from "./panels.js";
import { MOST_ROWS, quoted } from "./queries.js";
import { address, change } from "./selection.js";

/** `span` is null in a cluster without metrics. @typedef {{catalog: Catalog, span: Range | null, keys: string[]}} Context */

const menu = (/** @type {string} */ id) => /** @type {HTMLSelectElement} */ (element(id));
const isTime = (/** @type {Column} */ column) => ["timestamp", "date"].includes(column.type);
const addsUp = (/** @type {Column} */ column) => /^(int|decimal)/.test(column.type);

/** The query that the panel shows or waits for. @type {Query | null} */
let asked = null;

/** Another token may be another merchant's. */
export function forgetView() {
  asked = null;
}

/** @param {Context} context */
export async function showView(context) {
  const { views = [], timezone } = context.catalog;
  const view = offer("view", "Choose one", views, context);
  const by = offer("view-by", "Nothing: show rows", view?.columns ?? [], context);
  const sum = offer("view-sum", "Nothing", view?.columns.filter(addsUp) ?? [], context);
  const name = address().get("view");
  const time = view?.columns.find(isTime);
  element("views").hidden = !views.length && !name;
  element("view-by-field").hidden = element("view-download").hidden = !view;
  element("view-sum-field").hidden = !by;
  element("view-note").textContent = !view
    ? ""
    : time && context.span
    ? `The span applies to ${time.name}.`
    : "Of all days.";
  if (!view) {
    forgetView();
    return show("view-answer", name && failure(`there is no view ${name}`));
  }
  const query = queryOf(view, by, sum, context);
  element("view-download").onclick = () =>
    api.download(query, view.name).catch((error) => show("view-note", failure(error)));
  if (JSON.stringify(query) === JSON.stringify(asked)) return;
  asked = query;
  show("view-answer", h("p.quiet", {}, "Asking …"));
  const answer = api.ask({ ...query, sql: `${query.sql} limit ${MOST_ROWS + 1}` });
  const children = await answer.then((it) => table(it, timezone), (error) => [failure(error)]);
  if (query === asked) show("view-answer", ...children);
}

/**
 * Fills a menu, and gives what the address has chosen under its id.
 * @template {{name: string}} T @param {string} id @param {string} none @param {T[]} all @param {Context} context
 */
function offer(id, none, all, context) {
  const chosen = all.find((it) => it.name === address().get(id));
  show(id, h("option", { value: "" }, none), ...all.map(({ name }) => h("option", { value: name }, name)));
  menu(id).value = chosen?.name ?? "";
  menu(id).onchange = () => {
    change({ ...id === "view" && { "view-by": null, "view-sum": null }, [id]: menu(id).value || null });
    showView(context);
  };
  return chosen;
}

/** @param {View} view @param {Column | undefined} by @param {Column | undefined} sum @param {Context} context @returns {Query} */
function queryOf(view, by, sum, { span, keys }) {
  const time = view.columns.filter(isTime).map((it) => quoted(it.name))[0];
  const params = time && span ? [span.from, span.until] : [];
  const rows = `from ${quoted(view.name)}${params.length ? ` where ${time} >= ? and ${time} < ?` : ""}`;
  let sql = `select * ${rows} order by ${time ? `${time} desc` : 1}`;
  if (by) {
    const group = isTime(by) ? `date(${quoted(by.name)}) as "day"` : quoted(by.name);
    const total = sum ? `sum(${quoted(sum.name)}) as ${quoted(`sum of ${sum.name}`)}, ` : "";
    const order = isTime(by) ? "1 desc" : "2 desc nulls last, 1";
    sql = `select ${group}, ${total}count(*) as "rows" ${rows} group by 1 order by ${order}`;
  }
  return keys.length ? { sql, params, keys } : { sql, params };
}
