// Requests to holdfast's API. A token from the address or from the embedding page lives only here, in memory.

/**
 * @typedef {{name: string, type: string}} Column
 * @typedef {string | number | boolean | null} Value
 * @typedef {{code: string, from: string | null, to: string | null, changes: number | null, reason: string}} Gap
 * @typedef {{code: string, what: string, reason: string, first_day?: string, last_day?: string}} Unavailable
 * @typedef {{exact: boolean, as_of: string | null, age_ms: number | null, served_by: string[], missing: Gap[],
 *   missing_more?: number, unavailable: Unavailable[], unavailable_more?: number, notes?: string[],
 *   currency_note?: string, modes: Record<string, string>}} Quality
 * @typedef {{columns: Column[], rows: Value[][], quality: Quality}} Answer
 * @typedef {{sql: string, params?: string[], keys?: string[]}} Query
 * @typedef {{name: string, function: string, type: string, combined: string | null}} Aggregate
 * @typedef {{name: string, table: string, group_by: string[], select: Aggregate[], windows: string[],
 *   where: string | null, zone_by: string | null}} Metric
 * @typedef {{name: string, partition_by: string, time: string}} Table
 * @typedef {{name: string, columns: Column[]}} View
 * @typedef {{timezone: string, tables: Table[], metrics: Metric[], views?: View[]}} Catalog
 * @typedef {{name: string | null, keys: string[] | null, sees_rows: boolean, is_operator: boolean,
 *   timezone: string | null, now_ms: number, is_demo: boolean}} Session
 */

// Longer than a query's deadline.
const TIMEOUT_MS = 15000;

let token = "";

/** @param {string} text */
export function useToken(text) {
  token = text;
}

export function hasToken() {
  return token !== "";
}

/** A problem document; or, with the status 0, no answer at all. */
export class Problem extends Error {
  /** @param {number} status @param {{detail?: string, code?: string, first_day?: string}} document */
  constructor(status, document) {
    super(document.detail ?? `the server answered ${status}`);
    this.status = status;
    this.code = document.code;
    this.firstDay = document.first_day;
  }
}

/** @param {string} method @param {string} path @param {object} [body] */
export async function send(method, path, body, accept = "application/json") {
  const headers = new Headers({ Accept: accept });
  if (body) headers.set("Content-Type", "application/json");
  if (token) headers.set("Authorization", `Bearer ${token}`);
  const options = { method, headers, body: body && JSON.stringify(body), signal: AbortSignal.timeout(TIMEOUT_MS) };
  const response = await fetch(path, options).catch(() => {
    throw new Problem(0, { detail: "the server does not answer" });
  });
  if (!response.ok) throw new Problem(response.status, await response.json().catch(() => ({})));
  return response;
}

/** @returns {Promise<[Session, Catalog]>} */
export function begin() {
  const get = async (/** @type {string} */ path) => (await send("GET", path)).json();
  return Promise.all([get("/api/v1/session"), get("/api/v1/metrics-catalog")]);
}

/**
 * Integers keep all their digits: an order's number may be larger than JavaScript's numbers.
 * @param {string} _key @param {unknown} value @param {{source?: string}} [context]
 */
function exactly(_key, value, context) {
  return Number.isInteger(value) && !Number.isSafeInteger(value) ? context?.source ?? value : value;
}

/** @param {Query} query @returns {Promise<Answer>} */
export async function ask(query) {
  return JSON.parse(await (await send("POST", "/api/v1/query", query)).text(), exactly);
}

/**
 * Saves an answer as CSV. A file has no place for its quality but its name.
 * @param {Query} query @param {string} name
 */
export async function download(query, name) {
  const response = await send("POST", "/api/v1/query", query, "text/csv");
  /** @type {Quality} */
  const quality = JSON.parse(response.headers.get("Holdfast-Quality") ?? "{}");
  const asOf = quality.as_of ? `_as-of-${quality.as_of.slice(0, 19).replaceAll(":", "")}Z` : "";
  const link = document.createElement("a");
  link.href = URL.createObjectURL(await response.blob());
  link.download = `${name}${asOf}${quality.exact ? "" : "_not-exact"}.csv`;
  link.click();
  URL.revokeObjectURL(link.href);
}
