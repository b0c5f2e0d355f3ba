// A client of holdfast's API, for browsers and other runtimes with `fetch`. It imports nothing, so it can be copied.

/**
 * Amounts are decimal strings, so that no digit is lost. A change is from `previous` to `compared`, which both end at `until`.
 * @typedef {string | null} Amount
 * @typedef {{kind: "missing" | "building" | "unavailable" | "not_kept" | "no_rate" | "currencies" | "names" | "clocks"
 *   | "ambiguous" | "unconfirmed", from: string | null, to: string | null}} Doubt
 * @typedef {{exact: boolean, as_of: string | null, delayed: boolean, fallback: boolean, doubts: Doubt[]}} Quality
 * @typedef {{name: string, label: string, description: string | null, format: "money" | "number" | "percent",
 *   unit: string | null, digits: number | null, better: "more" | "less" | "neither", explains: boolean, level: boolean,
 *   has_rows?: boolean}} Measure
 * @typedef {{name: string, label: string}} Column
 * @typedef {{value: string | null, label: string | null}} Value
 * @typedef {Column & {values: Value[]}} ShownFilter
 * @typedef {{title: string | null, index: number, quality: Quality, problem?: {code: string, detail: string | null},
 *   unfiltered?: string[], span?: Partial<Period>}} AnyTile
 * @typedef {{currency: string | null, value: Amount, compared: Amount, previous: Amount}} Cell
 * @typedef {AnyTile & {kind: "figure", measure: string, sets: (Cell & {goal?: Amount})[]}} Figure
 * @typedef {Value & {measure: string, rest: boolean, values: Amount[]}} Line
 * @typedef {AnyTile & {kind: "series", measure: string, measures?: string[], by?: Column, times: string[],
 *   previous_times: string[], sets: {currency: string | null, values: Amount[], previous: Amount[], lines?: Line[]}[]}} Series
 * @typedef {Value & {amount: Amount, compared: Amount, previous: Amount}} Group
 * @typedef {AnyTile & {kind: "breakdown" | "ranking", measure: string, by: Column,
 *   sets: {currency: string | null, groups: Group[], more: number, rest: Amount, total: Amount}[]}} Groups
 * @typedef {AnyTile & {kind: "funnel", steps: {measure: string, currency?: string | null, value: Amount}[]}} Funnel
 * @typedef {AnyTile & {kind: "cohorts", measure: string, cohorts: {month: string, size: Amount, returned: Amount[]}[]}} Cohorts
 * @typedef {{columns: (Column & {format: string})[], rows: {cells: (string | null)[], currency: string | null}[],
 *   more: boolean}} RowList
 * @typedef {{offset: number, limit: number, order: string | null}} Page
 * @typedef {AnyTile & RowList & Page & {kind: "rows"}} Rows
 * @typedef {{window?: string, previous_window?: string | null, groups: Value[], currency: string | null,
 *   values: Cell[]}} MeasureRow
 * @typedef {AnyTile & Page & {kind: "table", measures: string[], by: Column, rows: MeasureRow[], row_count: number}} Table
 * @typedef {AnyTile & {kind: "section"}} Section
 * @typedef {Figure | Series | Groups | Funnel | Cohorts | Rows | Table | Section} Tile
 * @typedef {{kind: Tile["kind"], title: string | null, measure?: string, by?: Column, pending: true}} PendingTile
 * @typedef {{from: string, to: string, until: string | null}} Span
 * @typedef {Span & {previous: Span}} Spans
 * @typedef {Span & {previous: Span | null, timezone: string, today: string, in_progress: boolean,
 *   grain: string | null}} Period
 * @typedef {Spans & {name: string, title: string, timezone: string, today: string, in_progress: boolean, grain: string,
 *   grains: string[], measures: Record<string, Measure>, filterable?: Column[], filters?: ShownFilter[]}} Heading
 * @typedef {Heading & {tiles: Tile[]}} Dashboard
 * @typedef {Heading & {tiles: (Tile | PendingTile)[]}} Outline
 * @typedef {string | number | boolean | null} Literal
 * @typedef {{column: string, in?: Literal[], not_in?: Literal[], from?: Literal, to?: Literal}} Condition
 * @typedef {{filters?: Condition[], span?: string, from?: string, to?: string, timezone?: string, grain?: string,
 *   keys?: (string | number)[], lang?: string, limit?: number, offset?: number}} Selection
 * @typedef {Selection & {measures: string[], by?: string[], compare?: string, previous_from?: string,
 *   previous_to?: string, week_start?: number, currency?: string, order?: string[]}} MeasureRequest
 * @typedef {Period & {by: Column[], measures: (Measure & {quality: Quality})[], rows: MeasureRow[], row_count: number,
 *   more: boolean, quality: Quality}} MeasureAnswer
 * @typedef {{measures: (Measure & {currency: string | null, columns: Column[], grains: string[]})[],
 *   currencies: boolean}} MeasureList
 * @typedef {Selection & {measure: string, window?: string, source?: number, dashboard?: string}} RowsRequest
 * @typedef {RowList & {timezone: string, sources: string[], source: number, quality: Quality}} RowsAnswer
 * @typedef {{change: Amount, mix: Amount, rate: Amount}} Part
 * @typedef {Part & {groups: {name: string, label: string, value: string | null, value_label: string | null}[],
 *   before: Amount, after: Amount}} Cause
 * @typedef {Spans & {measure: Measure, currency: string | null, before: Amount, after: Amount, change: Amount,
 *   causes: Cause[], rest: Part, shared: boolean, quality: Quality}} Why
 * @typedef {{sql: string, params?: unknown[], keys?: (string | number)[]}} Query
 * @typedef {{columns: {name: string, type: string}[], rows: (string | number | boolean | null)[][],
 *   quality: {exact: boolean, as_of: string | null, notes?: string[]}}} Answer
 * @typedef {Record<string, string | number | boolean | string[] | null | undefined>} Parameters
 * @typedef {string | (() => string | Promise<string>)} Token
 */

/**
 * `fresh`: the last answer still holds. `problem`: it may be old from now on, until the next `answer` or `fresh`.
 * `outline` and `tile` come before a dashboard's first answer, if its parameters have `progressive: true`.
 * @template T
 * @typedef {{answer: (answer: T) => void, fresh?: (asOf: string | null) => void,
 *   problem?: (problem: Problem, isFinal: boolean) => void, outline?: (outline: Outline) => void,
 *   tile?: (index: number, tile: Tile) => void}} Listener
 */

// Longer than a query's deadline.
const TIMEOUT_MS = 20000;
// A node sends something every 15 s.
const SILENCE_MS = 40000;
const [LEAST_PAUSE_MS, MOST_PAUSE_MS] = [500, 15000];
// A subscription without a byte for so long may be held back by a proxy. Then it is polled, and later tried again.
const [HELD_MS, POLL_MS, POLLING_MS] = [3000, 5000, 120000];
const MOST_TIMER_MS = 2 ** 31 - 1;

/** A problem document; or, with the status 0, no answer at all. */
export class Problem extends Error {
  /** @param {number} status @param {{detail?: string, code?: string}} document */
  constructor(status, { detail, code }) {
    super(detail ?? `the server answered ${status}`);
    this.status = status;
    this.code = code;
  }

  /** Another node, or a later try, may succeed. */
  get isPassing() {
    return [0, 408, 421, 429].includes(this.status) || this.status >= 500;
  }
}

/** @param {unknown} error */
function asProblem(error) {
  const detail = "the server does not answer, or this site is not in its [http] cors_origins";
  return error instanceof Problem ? error : new Problem(0, { code: "no-answer", detail });
}

/** A token from your backend, which answers with it as text or as `{"token": "…"}`. @param {string} url */
export function tokenFrom(url) {
  return async () => {
    const response = await fetch(url, { cache: "no-store", signal: AbortSignal.timeout(TIMEOUT_MS) });
    const text = (await response.text()).trim();
    const token = response.ok && text.startsWith("{") ? JSON.parse(text).token : text;
    if (response.ok && typeof token === "string" && /^[!-~]+$/.test(token) && !token.startsWith("<")) return token;
    // A backend whose session has ended often redirects to its login page.
    const status = response.status >= 500 ? response.status : 401;
    throw new Problem(status, { code: "no-token", detail: `${url} answered ${response.status} without a token` });
  };
}

/** After four fifths of its life. If it does not say, or this clock is far ahead, a 401 tells. @param {string} token */
function renewalOf(token) {
  try {
    const left = JSON.parse(atob(token.split(".")[1].replaceAll("-", "+").replaceAll("_", "/"))).exp * 1000 -
      Date.now();
    return left > 1000 ? Date.now() + 0.8 * left : Infinity;
  } catch {
    return Infinity;
  }
}

/** Integers keep all their digits. @param {string} text */
function parse(text) {
  /** @param {string} _key @param {unknown} value @param {{source?: string}} [context] */
  const exactly = (_key, value, context) =>
    Number.isInteger(value) && !Number.isSafeInteger(value) ? context?.source ?? value : value;
  return JSON.parse(text, exactly);
}

/** @param {string} path @param {Parameters} parameters */
function address(path, parameters) {
  const pairs = Object.entries(parameters).flatMap(([name, values]) =>
    [values ?? []].flat().map((value) => [name, String(value)])
  );
  return `${path}?${new URLSearchParams(pairs)}`;
}

/** @param {string} name @param {Parameters} parameters */
function dashboardAddress(name, parameters) {
  return address(`/api/v1/dashboards/${encodeURIComponent(name)}`, parameters);
}

/** Server-sent events. @param {Response} response @param {() => void} heard called for any bytes */
async function* eventsOf(response, heard) {
  const reader = /** @type {ReadableStream} */ (response.body).pipeThrough(new TextDecoderStream()).getReader();
  let [rest, event] = ["", { event: "", id: "", data: "" }];
  for (let read = await reader.read(); !read.done; read = await reader.read()) {
    heard();
    const lines = (rest + read.value).split(/\r?\n/);
    rest = lines.pop() ?? "";
    for (const line of lines) {
      const [, field, value] = line.match(/^(event|id|data): ?(.*)$/s) ?? [];
      if (field === "data") event.data += `${value}\n`;
      else if (field === "event" || field === "id") event[field] = value;
      if (line) continue;
      if (event.data) yield event;
      event = { event: "", id: "", data: "" };
    }
  }
}

export class Client {
  #urls;
  #node = 0;
  #source;
  /** @type {{text: Promise<string>, renewAt: number} | null} */
  #token = null;

  /**
   * @param {{url?: string | string[], token?: Token}} options `url`: one or more query nodes; by default the one that
   * served this file. A function as `token` is called again before its token expires, and after a 401.
   */
  constructor({ url = [], token = "" } = {}) {
    const urls = [url].flat().map((it) => it.replace(/\/+$/, ""));
    this.#urls = urls.length ? urls : [import.meta.url.replace(/\/embed\/(\w+\/)?client\.js.*$/, "")];
    this.#source = token;
  }

  /** @param {Query} query @returns {Promise<Answer>} */
  query(query) {
    return this.#ask("/api/v1/query", query);
  }

  /** @param {Parameters} parameters @returns {Promise<{name: string, title: string}[]>} */
  async dashboards(parameters = {}) {
    return (await this.#ask(address("/api/v1/dashboards", parameters))).dashboards;
  }

  /** @param {string} name @param {Parameters} parameters @returns {Promise<Dashboard>} */
  dashboard(name, parameters = {}) {
    return this.#ask(dashboardAddress(name, parameters));
  }

  /** All groups or rows of one tile. @param {string} name @param {number} tile its index @param {Parameters} parameters */
  tileCsv(name, tile, parameters = {}) {
    return this.#csv(dashboardAddress(name, { ...parameters, tile }));
  }

  /** What this token may ask for. @param {Parameters} parameters @returns {Promise<MeasureList>} */
  listMeasures(parameters = {}) {
    return this.#ask(address("/api/v1/measures", parameters));
  }

  /** @param {MeasureRequest} request @returns {Promise<MeasureAnswer>} */
  measures(request) {
    return this.#ask("/api/v1/measures", request);
  }

  /** @param {MeasureRequest} request */
  measuresCsv(request) {
    return this.#csv("/api/v1/measures", request);
  }

  /** The rows behind a figure. @param {RowsRequest} request @returns {Promise<RowsAnswer>} */
  measureRows(request) {
    return this.#ask("/api/v1/measures/rows", request);
  }

  /** @param {RowsRequest} request */
  measureRowsCsv(request) {
    return this.#csv("/api/v1/measures/rows", request);
  }

  /** @param {Parameters} parameters @returns {Promise<Why>} */
  why(parameters) {
    return this.#ask(address("/api/v1/why", parameters));
  }

  /** Returns the function that ends it. @param {Query} query @param {Listener<Answer>} listener */
  subscribe(query, listener) {
    return this.#follow("/api/v1/query", query, listener);
  }

  /** Returns the function that ends it. @param {string} name @param {Parameters} parameters @param {Listener<Dashboard>} listener */
  subscribeDashboard(name, parameters, listener) {
    return this.#follow(dashboardAddress(name, parameters), undefined, listener);
  }

  /** Returns the function that ends it. @param {MeasureRequest} request @param {Listener<MeasureAnswer>} listener */
  subscribeMeasures(request, listener) {
    return this.#follow("/api/v1/measures", request, listener);
  }

  /** Requests at the same time share one call of the function. */
  #currentToken() {
    if (this.#token && Date.now() < this.#token.renewAt) return this.#token;
    const source = this.#source;
    const text = new Promise((resolve, reject) => {
      AbortSignal.timeout(TIMEOUT_MS).addEventListener("abort", () => reject(new Error("it took too long")));
      Promise.resolve().then(() => typeof source === "string" ? source : source()).then(resolve, reject);
    }).then((text) => {
      if (typeof source !== "string") token.renewAt = renewalOf(text);
      return text;
    }, (error) => {
      token.renewAt = 0;
      throw error instanceof Problem ? error : new Problem(0, { code: "no-token", detail: `no token: ${error}` });
    });
    const token = this.#token = { text, renewAt: Infinity };
    return token;
  }

  /**
   * One request to the current node; a second one if a new token may help.
   * @param {string} path @param {object | undefined} body @param {Record<string, string>} given @param {AbortSignal} signal
   * @returns {Promise<{response: Response, token: {renewAt: number}}>}
   */
  async #send(path, body, given, signal, mayRenew = typeof this.#source !== "string") {
    const [token, headers] = [this.#currentToken(), new Headers(given)];
    const url = this.#urls[this.#node] + path;
    if (await token.text) headers.set("Authorization", `Bearer ${await token.text}`);
    // The login's cookie counts only for pages of the same origin, which alone can send this.
    else if (globalThis.document && new URL(url, document.baseURI).origin === origin) headers.set("Holdfast-Page", "1");
    if (body) headers.set("Content-Type", "application/json");
    const options = { method: body ? "POST" : "GET", headers, body: body && JSON.stringify(body), signal };
    const response = await fetch(url, options);
    if (response.ok) return { response, token };
    const problem = new Problem(response.status, await response.json().catch(() => ({})));
    if (problem.status === 401) token.renewAt = 0;
    if (problem.status === 401 && mayRenew) return this.#send(path, body, given, signal, false);
    throw problem;
  }

  /** Unless another request has left it already. @param {number} node */
  #leave(node) {
    if (this.#node === node) this.#node = (node + 1) % this.#urls.length;
  }

  /** @param {string} path @param {object} [body] */
  #ask(path, body) {
    return this.#fetch(path, body, {}, async (response) => parse(await response.text()));
  }

  /** @param {string} path @param {object} [body] */
  #csv(path, body) {
    return this.#fetch(path, body, { Accept: "text/csv" }, (response) => response.blob());
  }

  /**
   * Tries each node once.
   * @template T @param {string} path @param {object | undefined} body @param {Record<string, string>} headers
   * @param {(response: Response) => Promise<T>} read
   */
  async #fetch(path, body, headers, read) {
    for (let left = this.#urls.length - 1;; left--) {
      const node = this.#node;
      try {
        const { response } = await this.#send(path, body, headers, AbortSignal.timeout(TIMEOUT_MS));
        return await read(response);
      } catch (error) {
        const problem = asProblem(error);
        if (problem.isPassing) this.#leave(node);
        if (!problem.isPassing || !left) throw problem;
      }
    }
  }

  /** @template T @param {string} path @param {object | undefined} body @param {Listener<T>} listener */
  #follow(path, body, listener) {
    const page = globalThis.document;
    const progress = { lastId: "", failures: 0, pollsUntil: 0 };
    let [turn, timer] = [new AbortController(), 0];
    const connect = async () => {
      clearTimeout(timer);
      turn.abort();
      // A hidden tab costs the server nothing.
      if (page?.hidden) return;
      const [{ signal }, node] = [turn = new AbortController(), this.#node];
      const attempt = Date.now() < progress.pollsUntil
        ? this.#poll(path, body, listener, progress, signal)
        : this.#listen(path, body, listener, progress, signal);
      const problem = await attempt.catch(asProblem);
      if (signal.aborted) return;
      if (!problem) return void (timer = setTimeout(connect, Date.now() < progress.pollsUntil ? POLL_MS : 0));
      const isFinal = !problem.isPassing && (problem.status !== 401 || typeof this.#source === "string");
      if (problem.isPassing) this.#leave(node);
      // Each node gets a quick try before anybody is told. Chance keeps a lost node's clients from returning at once.
      const rounds = Math.floor(progress.failures++ / this.#urls.length);
      const pause = Math.min(LEAST_PAUSE_MS * 2 ** rounds, MOST_PAUSE_MS) * (0.5 + Math.random() / 2);
      if (isFinal) end();
      else timer = setTimeout(connect, pause);
      if (isFinal || rounds > 0) listener.problem?.(problem, isFinal);
    };
    const end = () => {
      clearTimeout(timer);
      turn.abort();
      page?.removeEventListener("visibilitychange", connect);
      globalThis.removeEventListener?.("online", connect);
    };
    page?.addEventListener("visibilitychange", connect);
    globalThis.addEventListener?.("online", connect);
    connect();
    return end;
  }

  /**
   * One plain request in place of events.
   * @template T @param {string} path @param {object | undefined} body @param {Listener<T>} listener
   * @param {{lastId: string, failures: number}} progress @param {AbortSignal} ended
   */
  async #poll(path, body, listener, progress, ended) {
    const answer = await this.#ask(path.replace(/([?&])progressive=true(&|$)/, "$1"), body);
    if (ended.aborted) return null;
    [progress.lastId, progress.failures] = ["", 0];
    tell(() => listener.answer(answer));
    return null;
  }

  /**
   * One connection. It ends with its problem, or with null when its token is due or a plain request has overtaken it.
   * @template T @param {string} path @param {object | undefined} body @param {Listener<T>} listener
   * @param {{lastId: string, failures: number, pollsUntil: number}} progress @param {AbortSignal} ended
   */
  async #listen(path, body, listener, progress, ended) {
    const connection = new AbortController();
    const close = () => connection.abort();
    ended.addEventListener("abort", close);
    let [silence, renewal, isDue] = [setTimeout(close, TIMEOUT_MS), 0, false];
    const held = new AbortController();
    const overtake = async () => {
      if (held.signal.aborted) return;
      const problem = await this.#poll(path, body, listener, progress, held.signal).catch(asProblem);
      if (problem || held.signal.aborted) return;
      [isDue, progress.pollsUntil] = [true, Date.now() + POLLING_MS];
      close();
    };
    const suspicion = setTimeout(overtake, HELD_MS);
    const heard = () => {
      held.abort();
      clearTimeout(silence);
      silence = setTimeout(close, SILENCE_MS);
    };
    try {
      const headers = { Accept: "text/event-stream", ...progress.lastId && { "Last-Event-ID": progress.lastId } };
      const { response, token } = await this.#send(path, body, headers, connection.signal);
      const renew = () => {
        [isDue, token.renewAt] = [true, 0];
        close();
      };
      renewal = setTimeout(renew, Math.min(Math.max(token.renewAt - Date.now(), LEAST_PAUSE_MS), MOST_TIMER_MS));
      for await (const { event, id, data } of eventsOf(response, heard)) {
        if (ended.aborted) break;
        const document = parse(data);
        if (event === "problem") {
          const problem = new Problem(document.status, document);
          if (problem.status === 401) token.renewAt = 0;
          if (!problem.isPassing || this.#urls.length > 1) return problem;
          tell(() => listener.problem?.(problem, false));
          continue;
        }
        if (event === "outline") tell(() => listener.outline?.(document));
        if (event === "tile") tell(() => listener.tile?.(document.index, document.tile));
        // A connection that breaks after each outline is still failing.
        if (event === "outline" || event === "tile") continue;
        progress.failures = 0;
        if (event === "answer") progress.lastId = id;
        if (event === "answer") tell(() => listener.answer(document));
        if (event === "fresh") tell(() => listener.fresh?.(document.as_of));
      }
      return asProblem(null);
    } catch (error) {
      return isDue ? null : asProblem(error);
    } finally {
      [silence, renewal, suspicion].forEach((timer) => clearTimeout(timer));
      held.abort();
      close();
    }
  }
}

/** A listener's mistake shows on the console, and is not taken for a lost connection. @param {() => void} call */
function tell(call) {
  try {
    call();
  } catch (error) {
    console.error(error);
  }
}
