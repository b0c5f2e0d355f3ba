// The page's SQL: for its panel, for the rows behind a point, and for what is no measure.
// Names are quoted and values are parameters, so neither is ever read as SQL.

/** @import {Aggregate, Session} from "../shell/session.js" */
/** @import {Answer, Query} from "./api.js" */
/** @import {Selection} from "./selection.js" */
import { ask } from "./api.js";
import { plusDays } from "./days.js";

/** Days as the cluster writes them, or an instant in RFC 3339; `until` is left out. @typedef {{from: string, until: string}} Range */

export const RANKED = 10;
export const MOST_ROWS = 200;

/** @param {string} name */
export function quoted(name) {
  return `"${name.replaceAll('"', '""')}"`;
}

/** Counts of different values do not add up, so they are known only for a single row. @param {Aggregate} value */
function selected(value) {
  const name = quoted(value.name);
  return `${value.combined ?? `case when count(*) = 1 then max(${name}) end`} as ${name}`;
}

/**
 * @param {Selection} selection @param {string} head @param {string[]} conditions @param {string[]} params
 * @param {string} tail @returns {Query}
 */
function filtered({ filters, keys }, head, conditions, params, tail) {
  for (const [column, value] of filters) {
    conditions.push(value === null ? `${quoted(column)} is null` : `cast(${quoted(column)} as text) = ?`);
    if (value !== null) params.push(value);
  }
  const sql = `${head}\nwhere ${conditions.join(" and ")}${tail && `\n${tail}`}`;
  return keys.length ? { sql, params, keys } : { sql, params };
}

/** @param {Selection} selection @param {string} columns @param {Range} range */
function ofMetric(selection, columns, { from, until }, tail = "") {
  const head = `select ${columns}\nfrom ${quoted(`${selection.metric.name}_${selection.window}`)}`;
  return filtered(selection, head, ["window_start >= ?", "window_start < ?"], [from, until], tail);
}

/** @param {Selection} selection @param {Range} range */
export function series(selection, range, start = "window_start") {
  const tail = "group by window_start order by window_start";
  return ofMetric(selection, `${start}, ${selected(selection.value)}`, range, tail);
}

/** For people: with the time as the chart shows it. @param {Selection} selection */
export function seriesAsShown(selection) {
  const start = `to_char(window_start, 'YYYY-MM-DD HH24:MI') as ${quoted(selection.window)}`;
  return series(selection, selection.span, start);
}

/** @param {Selection} selection @param {Aggregate[]} aggregates @param {Range} range */
export function totals(selection, aggregates, range) {
  return ofMetric(selection, aggregates.map(selected).join(", "), range);
}

/** One more than is shown, which tells that there are more. @param {Selection} selection @param {string} column @param {Range} range */
export function ranking(selection, column, range) {
  const tail = `group by ${quoted(column)} order by 2 desc nulls last, 1 limit ${RANKED + 1}`;
  return ofMetric(
    selection,
    `cast(${quoted(column)} as text) as "name of it", ${selected(selection.value)}`,
    range,
    tail,
  );
}

/** Can the caller see the table's own rows behind a window? @param {Selection} selection @param {Session} session */
export function hasRows({ metric }, session) {
  // With zone_by, each row has other ends of its window.
  return session.sees_rows && metric.where !== null && !metric.zone_by;
}

/** The table's rows, or else the metric's. @param {Selection} selection @param {Session} session @param {number} at */
export function rowsAt(selection, session, at, limit = ` limit ${MOST_ROWS + 1}`) {
  const { bounds } = selection.span;
  const [from, until] = [at, bounds[bounds.indexOf(at) + 1]].map((it) => new Date(it).toISOString());
  if (!hasRows(selection, session)) {
    return ofMetric(
      selection,
      "*",
      { from, until },
      `order by ${quoted(selection.value.name)} desc nulls last${limit}`,
    );
  }
  const time = quoted(selection.table.time);
  // The metric's condition may end with a comment.
  const conditions = [
    `${time} >= cast(? as timestamp)`,
    `${time} < cast(? as timestamp)`,
    `(${selection.metric.where}\n)`,
  ];
  const head = `select * from ${quoted(selection.table.name)}`;
  return filtered(selection, head, conditions, [from, until], `order by ${time} desc${limit}`);
}

/** With its values in their places, to be edited. @param {Query} query */
export function asText({ sql, params = [] }) {
  const values = [...params];
  return sql.replace(/"(?:[^"]|"")*"|'(?:[^']|'')*'|\?/g, (token) => {
    return token === "?" ? `'${values.shift()?.replaceAll("'", "''")}'` : token;
  });
}

/**
 * If the cold tier is unavailable, asks for the days that others have, and states the rest as unavailable.
 * @param {(range: Range) => Query} query @param {Range} range @returns {Promise<Answer>}
 */
export async function askWhatThereIs(query, range) {
  try {
    return await ask(query(range));
  } catch (error) {
    const { code, first_day: from } = Object(error).document ?? {};
    if (code !== "cold-unavailable" || !from || from <= range.from) throw error;
    const answer = await ask(query({ ...range, from }));
    const reason = "these days are only in the cold tier, which cannot be read now";
    answer.quality.exact = false;
    answer.quality.unavailable.push({
      code: "only-in-cold",
      what: `days before ${from}`,
      reason,
      last_day: plusDays(from, -1),
    });
    return answer;
  }
}
