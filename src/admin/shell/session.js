// Who is looking at a page, and the requests that the client does not have. A token from the address or from the
// embedding page lives only here, in memory.

import { Client, Problem } from "../dashboard/client.js";
import { Locale } from "../dashboard/locale.js";

/**
 * @typedef {{name: string, type: string}} Column
 * @typedef {{name: string, function: string, type: string, combined: string | null}} Aggregate
 * @typedef {{name: string, table: string, group_by: string[], select: Aggregate[], windows: string[],
 *   where: string | null, zone_by: string | null}} Metric
 * @typedef {{name: string, partition_by: string, time: string}} Table
 * @typedef {{name: string, owner: string | null, columns: Column[]}} View
 * @typedef {{timezone: string, tables: Table[], metrics: Metric[], views?: View[]}} Catalog
 * @typedef {{name: string | null, keys: string[] | null, sees_rows: boolean, is_operator: boolean,
 *   timezone: string | null, now_ms: number, is_demo: boolean}} Session
 * @typedef {Awaited<ReturnType<Client["listMeasures"]>>["measures"][0]} Offered
 * @typedef {{client: Client, locale: Locale, session: Session, catalog: Catalog, measures: Offered[], owners: string[],
 *   hasDashboards: boolean, hasNumbers: boolean, clockAheadMs: number}} Viewer `owners`: the columns that say whose rows they are.
 */

// Longer than a query's deadline.
const TIMEOUT_MS = 20000;
// A proxy may serve the pages under a path.
const ROOT = new URL(".", location.href).href.slice(0, -1);

let token = "";

/** @param {string} text */
export function useToken(text) {
  token = text;
}

/** Empty if the login's cookie stands for it, or there are no tokens. */
export function ownToken() {
  return token;
}

/** A fragment is sent to no server. It leaves the address at once, so that nobody shares it with a link. */
export function takeToken() {
  const given = new URLSearchParams(location.hash.slice(1)).get("token");
  if (!given) return false;
  useToken(given);
  history.replaceState(null, "", location.pathname + location.search);
  return true;
}

export function goToLogin() {
  const next = location.pathname.slice(location.pathname.lastIndexOf("/")) + location.search;
  location.replace(`${ROOT}/login?${new URLSearchParams({ next })}`);
}

/** Its problems have their whole `document`. @param {string} method @param {string} path @param {object} [body] */
export async function send(method, path, body, accept = "application/json") {
  const headers = new Headers({ Accept: accept });
  if (body) headers.set("Content-Type", "application/json");
  if (token) headers.set("Authorization", `Bearer ${token}`);
  else headers.set("Holdfast-Page", "1");
  const options = { method, headers, body: body && JSON.stringify(body), signal: AbortSignal.timeout(TIMEOUT_MS) };
  const response = await fetch(ROOT + path, options).catch(() => {
    throw new Problem(0, { detail: "the server does not answer" });
  });
  if (response.ok) return response;
  const document = await response.json().catch(() => ({}));
  throw Object.assign(new Problem(response.status, document), { document });
}

/** @param {string} path */
async function get(path) {
  return (await send("GET", path)).json();
}

/** @returns {Promise<Session>} */
export function askSession() {
  return get("/api/v1/session");
}

/** @param {Session} session */
export function hasOneSeller({ keys }) {
  return keys !== null && keys.length <= 1;
}

/** The words are English; numbers, days and labels follow `lang`. @param {Session} session @param {string} lang @returns {Promise<Viewer>} */
export async function askViewer(session, lang) {
  const clockAheadMs = session.now_ms - Date.now();
  const client = new Client({ url: ROOT, token });
  const [catalog, en, { measures }, dashboards] = await Promise.all([
    /** @type {Promise<Catalog>} */ (get("/api/v1/metrics-catalog")),
    get("/embed/en.json"),
    // Without them there is still a header, and a key can be typed.
    client.listMeasures({ lang }).catch(() => ({ measures: [] })),
    client.dashboards().catch(() => []),
  ]);
  // A token with a list is told of no tables.
  const ofTables = catalog.tables.length
    ? catalog.tables.map((it) => it.partition_by)
    : catalog.metrics.map((it) => it.group_by[0]);
  const views = catalog.views ?? [];
  const owners = [...ofTables, ...views.map((it) => it.owner ?? "")].filter(Boolean);
  const locale = new Locale(lang, { en });
  const hasDashboards = dashboards.length > 0;
  const hasNumbers = catalog.metrics.length + views.length > 0;
  return { client, locale, session, catalog, measures, owners, hasDashboards, hasNumbers, clockAheadMs };
}
