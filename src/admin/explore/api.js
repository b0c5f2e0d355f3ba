// Queries in SQL, whose answers tell an operator more about their quality than those about measures do.

/** @import {Column} from "../shell/session.js" */
import { send } from "../shell/session.js";

/**
 * @typedef {string | number | boolean | null} Value
 * @typedef {{code: string, from: string | null, to: string | null, changes: number | null, reason: string}} Gap
 * @typedef {{code: string, what: string, reason: string, first_day?: string, last_day?: string}} Unavailable
 * @typedef {{exact: boolean, as_of: string | null, age_ms: number | null, served_by: string[], missing: Gap[],
 *   missing_more?: number, unavailable: Unavailable[], unavailable_more?: number, notes?: string[],
 *   currency_note?: string, modes: Record<string, string>}} SqlQuality
 * @typedef {{columns: Column[], rows: Value[][], quality: SqlQuality}} Answer
 * @typedef {{sql: string, params?: string[], keys?: string[]}} Query
 */

// The browser reads the file after the click has returned.
const KEPT_MS = 60000;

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

/** Saves an answer as CSV. @param {Query} query @param {string} name */
export async function download(query, name) {
  const response = await send("POST", "/api/v1/query", query, "text/csv");
  save(await response.blob(), name, JSON.parse(response.headers.get("Holdfast-Quality") ?? "{}"));
}

/** A file has no place for its quality but its name. @param {Blob} file @param {string} name @param {{exact: boolean, as_of: string | null}} quality */
export function save(file, name, quality) {
  const asOf = quality.as_of ? `_as-of-${quality.as_of.slice(0, 19).replaceAll(":", "")}Z` : "";
  const href = URL.createObjectURL(file);
  const download = `${name}${asOf}${quality.exact ? "" : "_not-exact"}.csv`;
  Object.assign(document.createElement("a"), { href, download }).click();
  setTimeout(() => URL.revokeObjectURL(href), KEPT_MS);
}

/** @param {string} type */
export function isNumber(type) {
  return /^(int|double|decimal)/.test(type);
}
