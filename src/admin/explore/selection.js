// What the page shows. All of it is in the address, so that a link shows the same to somebody else.

/** @import {Aggregate, Catalog, Metric, Session, Table} from "../shell/session.js" */
import * as days from "./days.js";

/**
 * Whole windows. `bounds` has their starts and the end of the last.
 * @typedef {{from: string, until: string, bounds: number[]}} Span
 * `ownZone` is the one that days begin by, where a token names it for a metric with `zone_by`; else it is `zone`.
 * @typedef {{metric: Metric, table: Table, value: Aggregate, zone: string, ownZone: string, now: number, preset: string | null,
 *   window: string, windows: string[], span: Span, before: Span | null, keys: string[],
 *   filters: [string, string | null][], groups: string[], by: string | undefined, at: number | null,
 *   ignored: string[]}} Selection
 */

/** Spans that end today, with their days. @type {Record<string, [string, number]>} */
export const PRESETS = {
  today: ["Today", 1],
  "7d": ["7 days", 7],
  "30d": ["30 days", 30],
  "90d": ["90 days", 90],
  "365d": ["Year", 365],
};
const USUAL_POINTS = 200;
const MOST_POINTS = 3000;

export function address() {
  return new URLSearchParams(location.search);
}

/** Puts changes into the address; null removes a name. @param {Record<string, string | string[] | null>} changes */
export function change(changes, isStep = true) {
  const params = address();
  for (const [name, values] of Object.entries(changes)) {
    params.delete(name);
    for (const value of [values ?? []].flat()) params.append(name, value);
  }
  // An embedded page must not fill its host's history.
  history[params.has("embed") || !isStep ? "replaceState" : "pushState"](null, "", `?${params}`);
}

/** The name of a filter in the address. @param {string} column @param {string | null} value */
export function filterName(column, value) {
  return `${value === null ? "null" : "where"}.${column}`;
}

/**
 * What the address names and the catalog lacks is told in `ignored`.
 * @param {Catalog} catalog @param {Session} session @param {number} instant @returns {Selection}
 */
export function read(catalog, session, instant) {
  const [params, zone, ignored] = [address(), catalog.timezone, /** @type {string[]} */ ([])];
  /** @template T @param {string} name @param {T[]} all @param {(one: T) => string} nameOf */
  const chosen = (name, all, nameOf = String) => {
    const found = all.find((one) => nameOf(one) === params.get(name));
    if (params.has(name) && found === undefined) ignored.push(`${name}=${params.get(name)}`);
    return found;
  };
  const metric = chosen("metric", catalog.metrics, (it) => it.name) ?? catalog.metrics[0];
  // A token with a list is told of no tables.
  const table = catalog.tables.find((it) => it.name === metric.table) ??
    { name: "", partition_by: metric.group_by[0], time: "" };
  const value = chosen("value", metric.select, (it) => it.name) ??
    metric.select.find((it) => it.function === "sum") ?? metric.select[0];
  // Windows by a merchant's own clocks look like the cluster's, and so must the time.
  const ownZone = (metric.zone_by && session.timezone) || zone;
  const now = days.instantOf(days.clockOf(instant, ownZone), zone);

  const [from, to] = [params.get("from"), params.get("to")];
  const dates = days.isDay(from) && days.isDay(to) && from <= to ? [from, to] : null;
  if (!dates && (from || to)) ignored.push(`from=${from ?? ""}, to=${to ?? ""}`);
  const preset = dates ? null : chosen("span", Object.keys(PRESETS)) ?? "7d";
  const today = days.dayOf(now, zone);
  let [first, last] = dates ?? [days.plusDays(today, 1 - PRESETS[preset ?? "7d"][1]), today];

  const points = (/** @type {string} */ window) =>
    (days.daysBetween(first, last) + 1) * days.DAY_MS / days.WINDOW_MS[window];
  const coarsest = metric.windows[metric.windows.length - 1];
  if (points(coarsest) > MOST_POINTS) {
    first = days.plusDays(last, 1 - Math.floor(MOST_POINTS * days.WINDOW_MS[coarsest] / days.DAY_MS));
    ignored.push(`the days before ${first}, which are too many for ${coarsest}s`);
  }
  const windows = metric.windows.filter((it) => points(it) <= MOST_POINTS);
  const window = chosen("window", windows) ?? windows.find((it) => points(it) <= USUAL_POINTS) ?? coarsest;
  const span = spanOf(window, days.firstDay(window, first), days.nextFirstDay(window, last), zone);

  const groups = metric.group_by.slice(1);
  const filters = /** @type {Selection["filters"]} */ ([]);
  for (const [name, text] of params) {
    const [, kind, column] = name.match(/^(where|null)\.(.*)$/s) ?? [];
    if (groups.includes(column)) filters.push([column, kind === "null" ? null : text]);
    else if (kind) ignored.push(`${name}=${text}`);
  }
  const at = Date.parse(params.get("at") ?? "");
  return {
    ...{ metric, table, value, zone, ownZone, now, preset, window, windows, span, filters, groups, ignored },
    before: params.get("compare") === "no" ? null : spanBefore(window, span, zone),
    keys: params.getAll("key"),
    by: chosen("by", groups) ?? groups[0],
    at: span.bounds.slice(0, -1).includes(at) ? at : null,
  };
}

/** @param {string} window @param {string} from @param {string} until @param {string} zone @returns {Span} */
function spanOf(window, from, until, zone) {
  return { from, until, bounds: days.boundaries(window, from, until, zone) };
}

/** As many days, weeks or months. @param {string} window @param {Span} span @param {string} zone */
function spanBefore(window, span, zone) {
  const from = window === "month"
    ? span.bounds.slice(1).reduce((day) => days.firstDay(window, days.plusDays(day, -1)), span.from)
    : days.plusDays(span.from, -days.daysBetween(span.from, span.until));
  return spanOf(window, from, span.from, zone);
}
