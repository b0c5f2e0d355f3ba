// /explore: reads the address, asks, and shows the answers, again and again while the page is visible.
// An answer is shown only for the selection that it was asked for, and says so once it is old.

/** @import {Problem} from "../dashboard/client.js" */
/** @import {Child} from "../dashboard/dom.js" */
/** @import {Aggregate, Viewer} from "../shell/session.js" */
/** @import {Query} from "./api.js" */
/** @import {Numbers} from "./requests.js" */
/** @import {Selection} from "./selection.js" */
import { h, icon } from "../dashboard/dom.js";
import { element, showHeader } from "../shell/header.js";
import { SellerPicker } from "../shell/sellers.js";
import { askSession, askViewer, goToLogin, hasOneSeller, ownToken, takeToken, useToken } from "../shell/session.js";
import * as api from "./api.js";
import { plusDays, written } from "./days.js";
import { showDrills } from "./drills.js";
import * as panels from "./panels.js";
import { failure, show } from "./panels.js";
import { messageOf } from "./quality.js";
import * as queries from "./queries.js";
import * as requests from "./requests.js";
import { address, change, filterName, PRESETS, read } from "./selection.js";
import * as stored from "./stored.js";
import { Timeline } from "./timeline.js";
import { forgetView, showView } from "./views.js";

const LEAST_PAUSE_MS = 1000;
const RETRY_MS = 5000;
// An open page asks for at most a fifth of the time.
const PAUSE_FACTOR = 4;

const isEmbedded = address().has("embed");
const sql = /** @type {HTMLTextAreaElement} */ (element("sql"));
const input = (/** @type {string} */ id) => /** @type {HTMLInputElement} */ (element(id));

const timeline = new Timeline((at) => {
  choose({ at: new Date(at).toISOString() });
  element("rows-title").focus();
});

/** @type {{viewer: Viewer, picker: SellerPicker} | null} */
let page = null;
/** The address that the chart's numbers are for. @type {string | null} */
let drawn = null;
let turn = 0;
let beginning = 0;
let timer = 0;
let tokenTimer = 0;
let askedForTokenAt = -RETRY_MS;

/** The metrics for which the page has chosen a currency. @type {Set<string>} */
const withCurrency = new Set();

/** @param {Viewer} viewer */
function selected({ catalog, session, clockAheadMs }) {
  return read(catalog, session, Date.now() + clockAheadMs);
}

/** @param {Parameters<typeof change>[0]} changes */
function choose(changes) {
  change({ at: null, ...changes });
  showSelection();
}

function showSelection() {
  if (!page) return;
  const { viewer, picker } = page;
  const { catalog } = viewer;
  const keys = address().getAll("key");
  picker.show(keys);
  if (!catalog.metrics.length) return void showView({ catalog, span: null, keys });
  const selection = selected(viewer);
  showControls(viewer, selection);
  showFilters(selection);
  element("main").ariaBusy = "true";
  requests.forgetRequests();
  refresh();
  showRows(viewer, selection);
  showView({ catalog, span: selection.span, keys });
  const edited = address().get("sql");
  sql.value = edited ?? queries.asText(queries.seriesAsShown(selection));
  if (edited === null) return show("sql-answer");
  /** @type {HTMLDetailsElement} */ (element("sql-panel")).open = true;
  fill("sql-answer", () => api.ask(ownQuery(selection)), (answer) => panels.table(answer, selection.zone));
}

/** @param {Viewer} viewer @param {Selection} selection */
function showControls({ session, catalog }, selection) {
  const { metric, value, span, keys, table, window } = selection;
  const options = (/** @type {string[]} */ names) => names.map((name) => h("option", { value: name }, name));
  /** @param {Parameters<typeof change>[0]} changes @param {boolean} isChosen @param {string} words */
  const choice = (changes, isChosen, words) =>
    h("button", { type: "button", "aria-pressed": isChosen, onclick: () => choose(changes) }, words);
  show("metric", ...options(catalog.metrics.map((it) => it.name)));
  show("by", ...options(selection.groups));
  const values = { metric: metric.name, by: selection.by ?? "", from: span.from, to: plusDays(span.until, -1) };
  Object.entries(values).forEach(([id, text]) => input(id).value = text);
  input("compare").checked = selection.before !== null;
  const spans = Object.entries(PRESETS).map(([name, [label]]) =>
    choice({ span: name, from: null, to: null, window: null }, name === selection.preset, label)
  );
  show("spans", ...spans);
  show("windows", ...selection.windows.map((it) => choice({ window: it }, it === window, it)));
  element("metric-field").hidden = catalog.metrics.length === 1;
  element("leaders").hidden = hasOneSeller(session) || keys.length === 1;
  element("breakdown").hidden = !selection.by;
  element("by").hidden = selection.groups.length < 2;
  element("chart-title").textContent = `${value.name} by ${window}`;
  element("breakdown-title").textContent = `${value.name} by ${selection.groups.length < 2 ? selection.by : ""}`;
  element("leaders-title").textContent = `${value.name} by ${table.partition_by}`;
  document.title = `${value.name} by ${window} – holdfast`;
}

/** @param {Selection} selection */
function showFilters({ keys, table, filters, ignored }) {
  /** @param {Parameters<typeof change>[0]} changes @param {string} words */
  const chip = (changes, words) => {
    const attributes = { type: "button", title: "Remove this filter", onclick: () => choose(changes) };
    return h("li", {}, h("button.chip", attributes, h("span", {}, words), icon("close")));
  };
  show(
    "filters",
    ...keys.map((key) => chip({ key: keys.filter((it) => it !== key) }, `${table.partition_by}: ${key}`)),
    ...filters.map(([column, text]) => chip({ [filterName(column, text)]: null }, `${column}: ${text ?? "none"}`)),
    ...ignored.map((it) => h("li.warn", {}, `▲ Not applied: ${it}`)),
  );
}

/**
 * Shows an answer or its failure in a panel, unless the address or the token has changed meanwhile.
 * @template T @param {string} id @param {() => Promise<T>} ask @param {(answer: T) => Child[]} draw
 */
async function fill(id, ask, draw) {
  const { search } = location;
  const own = page;
  const isOwn = () => search === location.search && own === page;
  const children = await ask().then((answer) => isOwn() ? draw(answer) : []).catch((error) => [failure(error)]);
  if (isOwn()) show(id, ...children);
}

async function refresh() {
  clearTimeout(timer);
  if (!page?.viewer.catalog.metrics.length) return;
  const { viewer } = page;
  const own = ++turn;
  const started = performance.now();
  const selection = selected(viewer);
  const isOwn = () => own === turn;
  // The chart goes first: a caller's expensive queries wait for each other.
  await showChart(viewer, selection, isOwn);
  if (isOwn()) await Promise.all([showFigures(viewer, selection), ...showRankings(viewer, selection)]);
  if (!isOwn()) return;
  element("main").ariaBusy = "false";
  if (!document.hidden) {
    timer = setTimeout(refresh, Math.max(LEAST_PAUSE_MS, PAUSE_FACTOR * (performance.now() - started)));
  }
}

/** @param {Viewer} viewer @param {Selection} selection @param {() => boolean} isOwn */
async function showChart(viewer, selection, isOwn) {
  const { search } = location;
  const { locale, session } = viewer;
  try {
    const numbers = await requests.series(viewer, selection);
    if (numbers.sql?.quality.currency_note && await chooseCurrency(selection, isOwn)) return;
    // An answer about measures names no tier and no cause, so SQL is asked if there is something to explain.
    const { exact, delayed, fallback } = numbers.quality;
    const isPlain = exact && !delayed && !fallback;
    const details = numbers.sql ?? (isPlain ? null : await stored.details(selection, !exact).catch(() => null));
    if (!isOwn()) return;
    drawn = search;
    const isMoney = requests.offered(viewer, selection, selection.value)?.format === "money";
    timeline.show({ locale, selection, numbers, details, isMoney });
    if (session.is_demo && session.is_operator && !isEmbedded) showDrills(details?.quality.modes ?? {}, refresh);
  } catch (error) {
    if (!isOwn()) return;
    if (Object(error).status === 401) needToken(error);
    if (drawn === search) timeline.showOld(error);
    else timeline.showFailure(error);
  }
}

/**
 * Filters by the currency with the largest amount. Only once: who removes that filter gets the sum, with a warning.
 * @param {Selection} selection @param {() => boolean} isOwn
 */
async function chooseCurrency(selection, isOwn) {
  const column = selection.groups.find((it) => /currency/i.test(it));
  if (!column || withCurrency.has(selection.metric.name)) return false;
  const { rows } = await stored.ranking(selection, column);
  if (!isOwn() || !rows.length) return false;
  withCurrency.add(selection.metric.name);
  const currency = rows[0].groups[0].value;
  change({ [filterName(column, currency)]: currency ?? "" }, false);
  showSelection();
  return true;
}

/** @param {Viewer} viewer @param {Selection} selection */
function showFigures(viewer, selection) {
  const actions = {
    choose: (/** @type {Aggregate} */ it) => choose({ value: it.name }),
    canCount: (/** @type {Aggregate} */ it) => requests.isMeasure(viewer, selection, it),
  };
  const draw = (/** @type {Numbers[]} */ answers) => {
    show("figures-note", panels.figuresNote(viewer.locale, selection, answers[0]));
    return panels.figures(viewer.locale, selection, answers, actions);
  };
  const own = turn;
  const late = (/** @type {Numbers[]} */ answers) => own === turn && show("figures", ...draw(answers));
  return fill("figures", () => requests.totals(viewer, selection, late), draw);
}

/** @param {Viewer} viewer @param {Selection} selection */
function showRankings(viewer, selection) {
  /** @param {string} id @param {string} column @param {(name: string | null) => void} pick */
  const rank = (id, column, pick) => {
    if (element(id).hidden) return Promise.resolve();
    const ask = () => requests.ranking(viewer, selection, column);
    return fill(`${id}-answer`, ask, (numbers) => panels.ranking(viewer.locale, numbers, pick));
  };
  const by = selection.by ?? "";
  return [
    rank("breakdown", by, (name) => choose({ [filterName(by, name)]: name ?? "" })),
    rank("leaders", selection.table.partition_by, (key) => choose({ key })),
  ];
}

/** @param {Viewer} viewer @param {Selection} selection */
function showRows({ session }, selection) {
  const { at, table, metric, window, zone } = selection;
  element("rows").hidden = at === null;
  show("rows-answer");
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

/** @param {unknown} problem */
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
  if (isEmbedded || ownToken()) showTrouble(ownToken() ? `✖ ${messageOf(problem)}` : "Waiting for a token …");
  else goToLogin();
}

function listen() {
  /** @param {string} id @param {string} type @param {() => void} act */
  const on = (id, type, act) =>
    element(id).addEventListener(type, (event) => {
      event.preventDefault();
      act();
    });
  /** @param {string} id @param {(viewer: Viewer, selection: Selection) => Promise<void>} save */
  const offerCsv = (id, save) =>
    on(id, "click", () => {
      if (!page) return;
      save(page.viewer, selected(page.viewer)).then(() => "", (error) => `✖ ${messageOf(error)}`).then(showTrouble);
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
  on("controls", "submit", () => {});
  on("by", "change", () => choose({ by: input("by").value }));
  on("compare", "change", () => choose({ compare: input("compare").checked ? null : "no" }));
  on("sql-form", "submit", () => choose({ sql: sql.value }));
  on("sql-reset", "click", () => choose({ sql: null }));
  on("rows-close", "click", () => {
    choose({});
    /** @type {HTMLElement | null} */ (element("chart").querySelector("[tabindex]"))?.focus();
  });
  offerCsv("download", requests.saveSeries);
  offerCsv("sql-download", (_, selection) => api.download(ownQuery(selection), selection.metric.name));
  offerCsv(
    "rows-download",
    ({ session }, it) => api.download(queries.rowsAt(it, session, it.at ?? 0, ""), it.metric.name),
  );
  addEventListener("popstate", () => takeToken() || !page ? begin() : showSelection());
  document.addEventListener("visibilitychange", () => page && !document.hidden && refresh());
  // Only sites of [http] cors_origins can be the parent.
  addEventListener("message", ({ source, data }) => {
    if (!isEmbedded || source !== parent || data?.holdfast !== "token" || typeof data.token !== "string") return;
    useToken(data.token);
    begin();
  });
  const tellHeight = () => parent.postMessage({ holdfast: "height", pixels: document.body.offsetHeight }, "*");
  if (isEmbedded) new ResizeObserver(tellHeight).observe(document.body);
}

async function begin() {
  clearTimeout(timer);
  const own = ++beginning;
  try {
    const viewer = await askViewer(await askSession(), navigator.language);
    if (own !== beginning) return;
    showTrouble(viewer.hasNumbers ? "" : "This cluster has no metrics yet.");
    element("main").classList.toggle("only-views", !viewer.catalog.metrics.length);
    element("main").hidden = false;
    if (!isEmbedded) showHeader(viewer);
    const picker = new SellerPicker(element("seller"), viewer, {
      choose: (key) => choose({ key }),
      takesSeveral: true,
    });
    element("key-field").hidden = !isEmbedded || element("seller").hidden;
    // Another token may be another merchant's.
    forgetView();
    drawn = null;
    page = { viewer, picker };
    showSelection();
  } catch (error) {
    if (own !== beginning) return;
    const { status } = /** @type {Problem} */ (error);
    if (status === 401) return needToken(error);
    showTrouble(`✖ ${messageOf(error)}`);
    if (!isEmbedded) showHeader(null);
    if (status !== 403) timer = setTimeout(begin, RETRY_MS);
  }
}

document.documentElement.dataset.theme = address().get("theme") ?? "";
document.body.classList.toggle("embedded", isEmbedded);
// A frame has no header.
if (isEmbedded) element("key-field").append(element("seller"));
takeToken();
listen();
begin();
