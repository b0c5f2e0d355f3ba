// /explore: reads the address, asks, and shows the answers, again and again while the page is visible.
// An answer is shown only for the selection that it was asked for, and says so once it is old.

/** @import {Catalog, Query, Session} from "./api.js" */
/** @import {Line} from "./chart.js" */
/** @import {Mark} from "./quality.js" */
/** @import {Range} from "./queries.js" */
/** @import {Selection} from "./selection.js" */
import * as api from "./api.js";
import { Chart, lineOf } from "./chart.js";
import { plusDays, written } from "./days.js";
import { offerDrills, showModes } from "./drills.js";
import * as panels from "./panels.js";
import { choice, element, failure, make, show } from "./panels.js";
import { marksOf, verdictOf } from "./quality.js";
import * as queries from "./queries.js";
import { address, change, filterName, PRESETS, read } from "./selection.js";
import { forgetView, showView } from "./views.js";

const LEAST_PAUSE_MS = 1000;
const RETRY_MS = 5000;
// An open page asks for at most a fifth of the time.
const PAUSE_FACTOR = 4;

const isEmbedded = address().has("embed");
const sql = /** @type {HTMLTextAreaElement} */ (element("sql"));
const input = (/** @type {string} */ id) => /** @type {HTMLInputElement} */ (element(id));

/** @type {{session: Session, catalog: Catalog, chart: Chart, clockAheadMs: number} | null} */
let page = null;
/** What the chart shows. @type {{search: string, line: Line, before: Line | null, at: number} | null} */
let drawn = null;
let [turn, timer, tokenTimer, askedForTokenAt] = [0, 0, 0, -RETRY_MS];

/** The metrics for which the page has chosen a currency. @type {Set<string>} */
const withCurrency = new Set();

function selected() {
  if (!page) throw new Error("the page has not begun");
  return read(page.catalog, page.session, Date.now() + page.clockAheadMs);
}

/** @param {Parameters<typeof change>[0]} changes */
function choose(changes) {
  change({ at: null, ...changes });
  showSelection();
}

function showSelection() {
  if (!page) return;
  const selection = selected();
  showControls(selection, page);
  element("main").ariaBusy = "true";
  refresh();
  showRows(selection, page.session);
  showView({ catalog: page.catalog, span: selection.span, keys: selection.keys });
  const edited = address().get("sql");
  sql.value = edited ?? queries.asText(queries.seriesAsShown(selection));
  if (edited === null) return show(element("sql-answer"));
  /** @type {HTMLDetailsElement} */ (element("sql-panel")).open = true;
  fill("sql-answer", () => api.ask(ownQuery(selection)), (answer) => panels.table(answer, selection.zone));
}

/** @param {Selection} selection @param {{session: Session, catalog: Catalog}} page */
function showControls(selection, { session, catalog }) {
  const { metric, value, span, keys, table, window } = selection;
  const options = (/** @type {string[]} */ names) => names.map((name) => make("option", { value: name }, name));
  show(element("metric"), ...options(catalog.metrics.map((it) => it.name)));
  show(element("by"), ...options(selection.groups));
  show(element("own-keys"), ...options(session.keys ?? []));
  const values = {
    metric: metric.name,
    by: selection.by ?? "",
    from: span.from,
    to: plusDays(span.until, -1),
    key: "",
  };
  Object.entries(values).forEach(([id, text]) => input(id).value = text);
  input("compare").checked = selection.before !== null;
  const spans = Object.entries(PRESETS).map(([name, [label]]) =>
    choice({ span: name, from: null, to: null, window: null }, name === selection.preset, label)
  );
  show(element("spans"), ...spans);
  show(element("windows"), ...selection.windows.map((it) => choice({ window: it }, it === window, it)));
  const chip = (/** @type {object} */ changes, /** @type {string} */ words) =>
    make(
      "li",
      {},
      Object.assign(choice(changes, null, words, make("span", { ariaHidden: "true" }, "×")), {
        title: "Remove this filter",
      }),
    );
  show(
    element("filters"),
    ...keys.map((key) => chip({ key: keys.filter((it) => it !== key) }, `${table.partition_by}: ${key}`)),
    ...selection.filters.map(([column, text]) =>
      chip({ [filterName(column, text)]: null }, `${column}: ${text ?? "none"}`)
    ),
    ...selection.ignored.map((it) => make("li", { className: "warn" }, `▲ Not applied: ${it}`)),
  );
  const hasOneKey = session.keys !== null && session.keys.length <= 1;
  element("metric-field").hidden = catalog.metrics.length === 1;
  element("key-field").hidden = hasOneKey;
  element("leaders").hidden = hasOneKey || keys.length === 1;
  element("breakdown").hidden = !selection.by;
  element("by").hidden = selection.groups.length < 2;
  element("key-name").textContent = table.partition_by;
  element("chart-title").textContent = `${value.name} by ${window}`;
  element("breakdown-title").textContent = `${value.name} by ${selection.groups.length < 2 ? selection.by : ""}`;
  element("leaders-title").textContent = `${value.name} by ${table.partition_by}`;
  document.title = `${value.name} by ${window} – holdfast`;
}

/**
 * Shows an answer or its failure in a panel, unless the address has changed meanwhile.
 * @template T @param {string} id @param {() => Promise<T>} ask @param {(answer: T) => HTMLElement[]} draw
 */
async function fill(id, ask, draw) {
  const search = location.search;
  const children = await ask().then(draw).catch((error) => [failure(error)]);
  if (search === location.search) show(element(id), ...children);
}

async function refresh() {
  clearTimeout(timer);
  const [own, started, selection] = [++turn, performance.now(), selected()];
  const isOwn = () => own === turn;
  // The chart goes first: a caller's expensive queries wait for each other.
  await showChart(selection, isOwn);
  if (isOwn()) await Promise.all([showFigures(selection), ...showRankings(selection)]);
  if (!isOwn()) return;
  element("main").ariaBusy = "false";
  if (!document.hidden) {
    timer = setTimeout(refresh, Math.max(LEAST_PAUSE_MS, PAUSE_FACTOR * (performance.now() - started)));
  }
}

/** @param {Selection} selection @param {() => boolean} isOwn */
async function showChart(selection, isOwn) {
  const [search, { span, before, zone, value }] = [location.search, selection];
  const ask = (/** @type {Range} */ range) => queries.askWhatThereIs((it) => queries.series(selection, it), range);
  /** @param {Line} line @param {Line | null} earlier @param {string[]} notes @param {string[]} verdict */
  const draw = (line, earlier, notes, [className, textContent]) => {
    page?.chart.show(selection, line, earlier);
    const doubts = (earlier?.marks ?? []).filter((it) => !["fallback", "old"].includes(it.kind));
    const ofBefore = doubts.map((it) => ({ ...it, label: `Span before: ${it.label.toLowerCase()}` }));
    show(element("reasons"), ...panels.reasons([...line.marks, ...ofBefore], notes, zone));
    Object.assign(element("verdict"), { className, textContent });
  };
  /** @param {unknown} error @returns {Mark} */
  const failed = (error) => ({
    kind: "unavailable",
    from: -Infinity,
    to: Infinity,
    label: "No answer",
    reason: failure(error).textContent.slice(2),
  });
  const earlier = before && ask(before).then(
    // A line along zero would only hide the axis.
    (answer) =>
      answer.rows.length || !answer.quality.exact
        ? lineOf(selection, before, answer, marksOf(answer.quality, selection))
        : null,
    (error) => ({ values: [], marks: [failed(error)] }),
  );
  try {
    const answer = await ask(span);
    if (answer.quality.currency_note && await chooseCurrency(selection, isOwn)) return;
    const line = lineOf(selection, span, answer, marksOf(answer.quality, selection));
    const notes = [...answer.quality.notes ?? []];
    if (value.combined === null) {
      notes.push(`${value.name} does not add up: it is shown only where a window has one row.`);
    }
    // Such windows begin some microseconds beside the jump.
    if (answer.rows.some(([start]) => /\.\d{6}Z$/.test(String(start)))) {
      notes.push(`The chart has no place for the hour that clocks in ${zone} skip. The totals have it.`);
    }
    if (!answer.rows.length && answer.quality.exact) notes.push("Nothing is counted in this span.");
    if (isOwn() && drawn?.search !== search) draw(line, null, notes, verdictOf(answer.quality));
    const lineBefore = await earlier;
    if (!isOwn()) return;
    drawn = { search, line, before: lineBefore, at: selection.now - (answer.quality.age_ms ?? 0) };
    draw(line, lineBefore, notes, verdictOf(answer.quality));
    showModes(answer.quality);
  } catch (error) {
    if (!isOwn()) return;
    if (error instanceof api.Problem && error.status === 401) needToken(error);
    if (drawn?.search !== search) return draw({ values: [], marks: [failed(error)] }, null, [], ["bad", "✖ No answer"]);
    const marks = [...drawn.line.marks.filter((it) => it.kind !== "fallback"), {
      ...failed(error),
      kind: /** @type {const} */ ("old"),
      from: drawn.at,
    }];
    draw({ ...drawn.line, marks }, drawn.before, [], ["bad", `✖ As of ${written(drawn.at, "second", zone)}`]);
  }
}

/**
 * Filters by the currency with the largest amount. Only once: who removes that filter gets the sum, with a warning.
 * @param {Selection} selection @param {() => boolean} isOwn
 */
async function chooseCurrency(selection, isOwn) {
  const column = selection.groups.find((it) => /currency/i.test(it));
  if (!column || withCurrency.has(selection.metric.name)) return false;
  const { rows } = await queries.askWhatThereIs((range) => queries.ranking(selection, column, range), selection.span);
  if (!isOwn() || !rows.length) return false;
  withCurrency.add(selection.metric.name);
  const currency = rows[0][0] === null ? null : String(rows[0][0]);
  change({ [filterName(column, currency)]: currency ?? "" }, false);
  showSelection();
  return true;
}

/** @param {Selection} selection */
function showFigures(selection) {
  const { span, before, now, window, zone } = selection;
  const ask = (/** @type {Range} */ range) => queries.askWhatThereIs((it) => queries.totals(selection, it), range);
  // Half a day against a whole one would look like a loss, so only windows that have ended are compared.
  const ended = span.bounds.filter((at) => at <= now).length - 1;
  const isRunning = ended < span.bounds.length - 1;
  const whole = (/** @type {typeof span} */ { from, until, bounds }) => ({
    from,
    until: isRunning && ended < bounds.length ? new Date(bounds[ended]).toISOString() : until,
  });
  const compared = before && ended > 0 ? Promise.all([ask(whole(span)), ask(whole(before))]).catch(() => null) : null;
  return fill("figures", () => Promise.all([ask(span), compared]), ([total, both]) => {
    const dates = before && [before.bounds[0], span.bounds[0] - 1].map((at) => written(at, "date", zone));
    const isEmpty = both?.[1].quality.exact && both[1].rows[0].every((value) => value === null);
    const against = isEmpty
      ? "Nothing is counted in the span before. "
      : both?.every((it) => it.quality.exact)
      ? `Changes are against ${[...new Set(dates)].join(" – ")}${
        isRunning ? `, by whole ${window}s up to the same point` : ""
      }. `
      : compared
      ? "No comparison: one of the two spans is not exact. "
      : "";
    const clocks = selection.metric.zone_by ? `each row’s own ${selection.metric.zone_by}` : zone;
    element("figures-note").textContent = `${against}Days begin by ${clocks}.`;
    return panels.figures(selection, total, both);
  });
}

/** @param {Selection} selection */
function showRankings(selection) {
  /** @param {string} id @param {string} column @param {(name: string | null) => object} changesFor */
  const rank = (id, column, changesFor) => {
    if (element(id).hidden) return Promise.resolve();
    const ask = () => queries.askWhatThereIs((range) => queries.ranking(selection, column, range), selection.span);
    return fill(`${id}-answer`, ask, (answer) => panels.ranking(answer, changesFor));
  };
  const by = selection.by ?? "";
  return [
    rank("breakdown", by, (name) => ({ [filterName(by, name)]: name ?? "" })),
    rank("leaders", selection.table.partition_by, (key) => ({ key })),
  ];
}

/** @param {Selection} selection @param {Session} session */
function showRows(selection, session) {
  const { at, table, metric, window, zone } = selection;
  element("rows").hidden = at === null;
  show(element("rows-answer"));
  if (at === null) return;
  const name = queries.hasRows(selection, session) ? table.name : `${metric.name}_${window}`;
  element("rows-title").textContent = `${name}: ${written(at, window, zone)}`;
  fill("rows-answer", () => api.ask(queries.rowsAt(selection, session, at)), (answer) => panels.table(answer, zone));
}

/** The edited SQL, for the chosen merchants. @param {Selection} selection @returns {Query} */
function ownQuery({ keys }) {
  return keys.length ? { sql: sql.value, keys } : { sql: sql.value };
}

/** @param {string} words */
function showTrouble(words) {
  Object.assign(element("trouble"), { hidden: !words, textContent: words });
}

/** @param {api.Problem} problem */
function needToken(problem) {
  if (isEmbedded) {
    // If the host's tokens are refused, it must not be asked without a pause.
    clearTimeout(tokenTimer);
    const ask = () => {
      askedForTokenAt = performance.now();
      parent.postMessage({ holdfast: "token-needed" }, "*");
    };
    tokenTimer = setTimeout(ask, askedForTokenAt + RETRY_MS - performance.now());
  }
  if (isEmbedded || api.hasToken()) showTrouble(api.hasToken() ? `✖ ${problem.message}` : "Waiting for a token …");
  else location.replace(`/login?${new URLSearchParams({ next: location.pathname + location.search })}`);
}

function listen() {
  /** @param {string} id @param {string} type @param {() => void} act */
  const on = (id, type, act) =>
    element(id).addEventListener(type, (event) => {
      event.preventDefault();
      act();
    });
  /** @param {string} id @param {(selection: Selection, session: Session) => Query} query */
  const offerCsv = (id, query) =>
    on(id, "click", () => {
      const selection = selected();
      if (page) {
        api.download(query(selection, page.session), selection.metric.name).then(
          () => "",
          (error) => `✖ ${error.message}`,
        ).then(showTrouble);
      }
    });
  element("main").addEventListener("click", ({ target }) => {
    const changes = target instanceof Element && target.closest("button")?.dataset.changes;
    if (changes) choose(JSON.parse(changes));
  });
  on("metric", "change", () => {
    const ofOtherMetric = [...address().keys()].filter((name) =>
      /^(value|window|by|sql|where\..*|null\..*)$/s.test(name)
    );
    choose({ ...Object.fromEntries(ofOtherMetric.map((name) => [name, null])), metric: input("metric").value });
  });
  for (const id of ["from", "to"]) {
    on(id, "change", () => {
      const [from, to] = [input("from").value, input("to").value].sort();
      // While a year is typed, it is 0002 first.
      if (from >= "1970") choose({ from, to, span: null, window: null });
    });
  }
  const addKey = () => {
    const key = input("key").value.trim();
    if (key) choose({ key: [...new Set([...selected().keys, key])] });
  };
  on("key", "change", addKey);
  on("controls", "submit", addKey);
  on("by", "change", () => choose({ by: input("by").value }));
  on("compare", "change", () => choose({ compare: input("compare").checked ? null : "no" }));
  on("sql-form", "submit", () => choose({ sql: sql.value }));
  on("sql-reset", "click", () => choose({ sql: null }));
  on("rows-close", "click", () => {
    choose({});
    element("chart").focus();
  });
  offerCsv("download", queries.seriesAsShown);
  offerCsv("sql-download", ownQuery);
  offerCsv("rows-download", (selection, session) => queries.rowsAt(selection, session, selection.at ?? 0, ""));
  addEventListener("popstate", () => takeToken() || !page ? begin() : showSelection());
  document.addEventListener("visibilitychange", () => page && !document.hidden && refresh());
  // Only sites of [http] cors_origins can be the parent.
  addEventListener("message", ({ source, data }) => {
    if (!isEmbedded || source !== parent || data?.holdfast !== "token" || typeof data.token !== "string") return;
    api.useToken(data.token);
    begin();
  });
  const tellHeight = () => parent.postMessage({ holdfast: "height", pixels: document.body.offsetHeight }, "*");
  if (isEmbedded) new ResizeObserver(tellHeight).observe(document.body);
}

/** A fragment is sent to no server. It leaves the address at once, so that nobody shares it with a link. */
function takeToken() {
  const token = new URLSearchParams(location.hash.slice(1)).get("token");
  if (!token) return false;
  api.useToken(token);
  history.replaceState(null, "", location.pathname + location.search);
  return true;
}

async function begin() {
  clearTimeout(timer);
  try {
    const [session, catalog] = await api.begin();
    showTrouble(catalog.metrics.length || catalog.views?.length ? "" : "This cluster has no metrics yet.");
    element("main").classList.toggle("only-views", !catalog.metrics.length);
    element("main").hidden = false;
    element("status-link").hidden = !session.is_operator;
    element("logout").hidden = session.name === null || api.hasToken();
    element("who").textContent = session.name;
    forgetView();
    if (!catalog.metrics.length) return showView({ catalog, span: null, keys: [] });
    if (!page && session.is_demo && session.is_operator && !isEmbedded) offerDrills(refresh);
    const chart = page?.chart ?? new Chart((at) => {
      choose({ at: new Date(at).toISOString() });
      element("rows-title").focus();
    });
    // Another token may be another merchant's.
    drawn = null;
    page = { session, catalog, chart, clockAheadMs: session.now_ms - Date.now() };
    showSelection();
  } catch (error) {
    if (error instanceof api.Problem && error.status === 401) return needToken(error);
    showTrouble(failure(error).textContent);
    element("logout").hidden = api.hasToken();
    if (!(error instanceof api.Problem && error.status === 403)) timer = setTimeout(begin, RETRY_MS);
  }
}

document.documentElement.dataset.theme = address().get("theme") ?? "";
document.body.classList.toggle("embedded", isEmbedded);
element("top").hidden = isEmbedded;
takeToken();
// A token from the address would not come along.
if (!api.hasToken()) element("status-link").before(make("a", { href: "/dashboard" }, "Dashboard"));
listen();
begin();
