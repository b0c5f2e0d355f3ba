// <holdfast-dashboard>: its attributes say what to show, and one subscription keeps that up to date.
// An answer stays on the screen only for the token that it was asked with, and says so once it is old.

/** @import {Dashboard, Outline, ShownFilter, Tile, Token} from "./client.js" */
/** @import {Filters} from "./filters.js" */
/** @import {State, TileActions} from "./layout.js" */
/** @import {Words} from "./locale.js" */
import { causesOf, rowsOf, saveTile } from "./actions.js";
import { Address, CHOICES } from "./address.js";
import { Client, Problem, tokenFrom } from "./client.js";
import { render } from "./dom.js";
import { asJson, asParameters, filterNames, fromJson, toggled, without } from "./filters.js";
import { CUSTOM, dashboard } from "./layout.js";
import { Locale, wordsOf } from "./locale.js";
import { TilePages } from "./pages.js";
import { RowsDialog } from "./rows.js";

const WORDS_TIMEOUT_MS = 5000;
const LIST_RETRY_MS = 10000;
const FAILURE_SHOWN_MS = 8000;

const sheet = new CSSStyleSheet();
/** @type {Record<string, Words>} */
let builtIn = {};

/** `/embed.js` calls it with dashboard.css and the files in words/. @param {string} style @param {Record<string, Words>} words */
export function define(style, words) {
  sheet.replaceSync(style);
  builtIn = words;
  if (!customElements.get("holdfast-dashboard")) customElements.define("holdfast-dashboard", DashboardElement);
}

export class DashboardElement extends HTMLElement {
  static observedAttributes = [...CHOICES, ..."timezone key lang words server token-url menu address".split(" ")];

  #root = this.attachShadow({ mode: "open" });
  /** @type {Token | undefined} */
  #token;
  /** @type {Client | null} */
  #client = null;
  #locale = new Locale("en", builtIn);
  /** @type {{url: string | null, words: Words}} */
  #own = { url: null, words: {} };
  /** @type {Outline | null} */
  #board = null;
  /** The last whole answer, while the one to a new choice is awaited. @type {Dashboard | null} */
  #earlier = null;
  /** It names its chip until the answer does. @type {ShownFilter | null} */
  #picked = null;
  /** @type {Problem | null} */
  #problem = null;
  /** @type {number | null} */
  #asOf = null;
  /** @type {{name: string, title: string}[]} */
  #dashboards = [];
  /** @type {State} */
  #state = { point: null, unfolded: [], why: null, isPickingDays: false, failure: null };
  #pages = new TilePages(() => this.#set({}), (problem) => this.#tell("page.failed", problem));
  #rows = new RowsDialog(() => this.#set({}));
  /** @type {Address | null} */
  #address = null;
  #isLoading = true;
  #isStarting = false;
  #isDrawDue = false;
  #turn = new AbortController();

  constructor() {
    super();
    this.#root.adoptedStyleSheets = [sheet];
    // A page may have set it before this class was known.
    if (Object.hasOwn(this, "token")) {
      this.#token = this.token;
      Reflect.deleteProperty(this, "token");
    }
  }

  /** For each column the values that count. The attribute has them as JSON. @returns {Filters} */
  get filters() {
    return fromJson(this.getAttribute("filters")) ?? {};
  }

  /** @param {Filters | string | null} filters Some frameworks set a property to the attribute's text. */
  set filters(filters) {
    this.#assign({ filters: typeof filters === "string" ? filters : asJson(filters ?? {}) });
  }

  /** What the viewer can choose, as the attributes have it now. */
  get choices() {
    return { ...Object.fromEntries(CHOICES.map((name) => [name, this.getAttribute(name)])), filters: this.filters };
  }

  /** A token, or a function that gets one. It takes the place of `token-url`. */
  get token() {
    return this.#token;
  }

  set token(token) {
    this.#token = token;
    this.attributeChangedCallback("token-url", null, "");
  }

  connectedCallback() {
    // As with `token`; but a constructor may set no attribute.
    if (Object.hasOwn(this, "filters")) {
      const { filters } = this;
      Reflect.deleteProperty(this, "filters");
      this.filters = filters;
    }
    this.#restart();
  }

  disconnectedCallback() {
    this.#turn.abort();
  }

  /** @param {string} name @param {string | null} before @param {string | null} now */
  attributeChangedCallback(name, before, now) {
    if (before === now) return;
    // Another token may be another merchant's.
    if (name === "token-url" || name === "server") [this.#client, this.#dashboards] = [null, []];
    if (!this.#client || name === "key") this.#forget();
    if (name === "name") this.#pages.clear();
    if (name === "address") this.#address = null;
    this.#restart();
  }

  #forget() {
    this.#board = null;
    this.#earlier = null;
    this.#asOf = null;
    this.#picked = null;
    this.#pages.clear();
  }

  /** Once for all attributes that change together. */
  #restart() {
    this.#turn.abort();
    if (this.#isStarting) return;
    this.#isStarting = true;
    queueMicrotask(() => {
      const { signal } = this.#turn = new AbortController();
      if (this.isConnected) this.#followAddress(signal);
      this.#isStarting = false;
      if (this.isConnected && !signal.aborted) this.#start(signal);
      else if (this.isConnected) this.#restart();
    });
  }

  /** Only if its page asks for it. @param {AbortSignal} signal */
  #followAddress(signal) {
    const prefix = this.getAttribute("address");
    if (prefix === null) return;
    const address = this.#address ??= new Address(prefix, this);
    this.#assign(address.news() ?? {});
    const onpopstate = () => {
      const news = address.news();
      if (!news) return;
      this.#state.isPickingDays = false;
      this.#assign(news);
      this.#announce();
    };
    addEventListener("popstate", onpopstate, { signal });
  }

  /** @param {AbortSignal} signal */
  async #start(signal) {
    const [tokenUrl, url] = [this.getAttribute("token-url"), this.getAttribute("server")?.match(/\S+/g) ?? []];
    const client = this.#client ??= new Client({ url, token: this.#token ?? (tokenUrl ? tokenFrom(tokenUrl) : "") });
    [this.#isLoading, this.#problem, this.#state.why] = [true, null, null];
    if (!this.#board?.tiles.some((it) => "pending" in it)) {
      this.#earlier = /** @type {Dashboard | null} */ (this.#board);
    }
    this.#pages.rewind();
    this.#rows.close();
    this.#useWords(signal);
    this.#draw();
    if (!fromJson(this.getAttribute("filters"))) {
      return this.#fail(new Problem(400, { detail: 'the attribute filters is JSON such as {"channel": ["app"]}' }));
    }
    let name = this.getAttribute("name");
    if (!name || this.hasAttribute("menu")) {
      const listed = client.dashboards({ lang: this.#locale.tag });
      const offer = (/** @type {Awaited<typeof listed>} */ all) => {
        if (signal.aborted || !this.hasAttribute("menu")) return;
        this.#dashboards = all;
        this.#draw();
      };
      // With a name, the subscription tells what is wrong.
      listed.then(offer, () => {});
      name ||= await listed.then((all) => all[0]?.name ?? null, (problem) => this.#failToList(problem, signal));
    }
    if (signal.aborted) return;
    if (name) this.#subscribe(client, name, signal);
    else if (!this.#problem) this.#fail(new Problem(404, { detail: "this token may read no dashboard" }));
  }

  /** @param {Problem} problem @param {AbortSignal} signal */
  #failToList(problem, signal) {
    if (signal.aborted) return null;
    this.#fail(problem);
    if (problem.isPassing) setTimeout(() => signal.aborted || this.#restart(), LIST_RETRY_MS);
    return null;
  }

  /** @param {Client} client @param {string} name @param {AbortSignal} signal @param {true | null} progressive */
  #subscribe(client, name, signal, progressive = true) {
    const parameters = { ...this.#parameters(), grain: this.getAttribute("grain") };
    const refreshPages = () => this.#pages.refresh((page) => client.dashboard(name, { ...parameters, ...page }));
    const end = client.subscribeDashboard(name, { ...parameters, progressive }, {
      // After a lost connection, the whole answer on the screen is better than parts of a new one.
      outline: (outline) => {
        if (!this.#isLoading) return;
        this.#board = outline;
        this.#problem = null;
        refreshPages();
        this.#draw();
      },
      tile: (index, tile) => {
        if (!this.#isLoading || !this.#board || this.#board === this.#earlier) return;
        this.#board.tiles[index] = tile;
        this.#set({});
      },
      answer: (board) => {
        if (!this.#isLoading) board.tiles = this.#withoutFailures(board);
        const times = board.tiles.map((it) => Date.parse(it.quality?.as_of ?? "")).filter((it) => it > 0);
        [this.#board, this.#asOf] = [board, times.length ? Math.min(...times) : null];
        [this.#isLoading, this.#problem, this.#earlier] = [false, null, null];
        refreshPages();
        this.#draw();
      },
      fresh: (asOf) => {
        if (asOf) this.#asOf = Date.parse(asOf);
        this.#problem = null;
        refreshPages();
        this.#draw();
      },
      problem: (problem) => {
        // During an upgrade, a node of the release before may answer.
        const isUnknown = progressive && problem.status === 400 && problem.message.includes("progressive");
        if (isUnknown) this.#subscribe(client, name, signal, null);
        else this.#fail(problem);
      },
    });
    signal.addEventListener("abort", end);
  }

  /** A tile that fails in a live update keeps its last numbers, as delayed ones. @param {Dashboard} board */
  #withoutFailures(board) {
    const [old, asOf] = [/** @type {Dashboard | null} */ (this.#board), this.#asOf];
    /** @param {Dashboard} it */
    const outline = (it) =>
      JSON.stringify([
        it.from,
        it.to,
        it.until,
        it.measures,
        it.tiles.map((tile) => [tile.kind, tile.title, Reflect.get(tile, "measure"), Reflect.get(tile, "by")]),
      ]);
    if (!old || !asOf || outline(old) !== outline(board)) return board.tiles;
    return board.tiles.map((tile, index) => {
      const kept = old.tiles[index];
      if (!tile.problem || kept.problem) return tile;
      const since = kept.quality.delayed ? kept.quality.as_of : new Date(asOf).toISOString();
      return { ...kept, quality: { ...kept.quality, delayed: true, as_of: since } };
    });
  }

  #parameters() {
    const given = (/** @type {string} */ name) => this.getAttribute(name) || null;
    const [from, to] = ["from", "to"].map(given);
    return {
      ...from || to ? { from, to } : { span: given("span") },
      compare: given("compare"),
      currency: given("currency"),
      filter: asParameters(this.filters),
      timezone: given("timezone"),
      key: given("key"),
      lang: this.#locale.tag,
      week_start: this.#locale.weekStart,
    };
  }

  /** The seller gets plain words; the developer gets the detail. @param {Problem} problem */
  #fail(problem) {
    if (problem.message !== this.#problem?.message) {
      const event = new CustomEvent("problem", { detail: problem, cancelable: true });
      if (this.dispatchEvent(event)) console.warn(`holdfast: ${problem.message}`);
    }
    // It answers another choice than the one that the controls show.
    if (this.#isLoading) this.#forget();
    this.#problem = problem;
    this.#draw();
  }

  /** Built-in words are shown until the file is there, or if it fails. @param {AbortSignal} signal */
  async #useWords(signal) {
    const url = this.getAttribute("words");
    const tag = this.closest("[lang]")?.getAttribute("lang") || document.documentElement.lang || navigator.language;
    this.#locale = new Locale(tag, builtIn, url === this.#own.url ? this.#own.words : {});
    if (!url || url === this.#own.url) return;
    try {
      const response = await fetch(url, { signal: AbortSignal.timeout(WORDS_TIMEOUT_MS) });
      if (!response.ok) throw new Error(`the server answered ${response.status}`);
      const file = await response.json();
      this.#own = { url, words: wordsOf(file) };
      const unused = Object.keys(file).filter((key) => !(key in builtIn.en && key in this.#own.words));
      if (unused.length) console.warn(`holdfast: ${url}: not used: ${unused.join(", ")}; compare with /embed/en.json`);
    } catch (error) {
      return console.warn(`holdfast: the words in ${url} are not used: ${error}`);
    }
    if (signal.aborted) return;
    this.#locale = new Locale(tag, builtIn, this.#own.words);
    this.#draw();
  }

  /** @param {Partial<State>} changes */
  #set(changes) {
    Object.assign(this.#state, changes);
    if (this.#isDrawDue) return;
    this.#isDrawDue = true;
    // Removing a focused element fires `blur` in the middle of a patch.
    queueMicrotask(() => {
      this.#isDrawDue = false;
      this.#draw();
    });
  }

  /** For a moment, that a click has failed. @param {string} failure the key of its words @param {Problem} problem */
  #tell(failure, problem) {
    console.warn(`holdfast: ${problem.message}`);
    this.#set({ failure });
    setTimeout(() => this.#state.failure === failure && this.#set({ failure: null }), FAILURE_SHOWN_MS);
  }

  /** @param {Record<string, string | null>} attributes */
  #assign(attributes) {
    for (const [name, value] of Object.entries(attributes)) {
      if (value === null) this.removeAttribute(name);
      else this.setAttribute(name, value);
    }
  }

  /** @param {Record<string, string | null>} attributes */
  #choose(attributes) {
    this.#assign(attributes);
    this.#address?.push();
    this.#announce();
  }

  #announce() {
    this.dispatchEvent(new CustomEvent("change", { bubbles: true, detail: this.choices }));
  }

  /** @param {string} id */
  #unfold(id) {
    const { unfolded } = this.#state;
    this.#set({ unfolded: unfolded.includes(id) ? unfolded.filter((it) => it !== id) : [...unfolded, id] });
  }

  #labels() {
    return [...this.#board?.filters ?? [], ...this.#picked ? [this.#picked] : []];
  }

  /** @param {Outline} board @param {Tile} tile @param {number} index @returns {TileActions} */
  #actionsOf(board, tile, index) {
    // An earlier tile's numbers do not answer the choice that the attributes hold.
    const client = board === this.#earlier ? null : this.#client;
    const filters = without(this.filters, tile.unfiltered ?? []);
    const clicked = client &&
      { client, board, tile, filters, locale: this.#locale, labels: this.#labels(), parameters: this.#parameters() };
    return {
      pick: (column, group) => {
        this.#picked = { ...column, values: [group] };
        this.#choose({ filters: asJson(toggled(this.filters, column.name, group.value)) });
      },
      turn: (to) => this.#pages.turn(index, to),
      open: (measure, part) => {
        if (!clicked) return;
        const { request, subject } = rowsOf(clicked, measure, part);
        this.#rows.open(clicked.client, request, subject);
      },
      explain: async (measure, currency) => {
        if (!clicked) return;
        const why = { measure, currency, about: filterNames(this.#locale, filters, clicked.labels) };
        this.#set({ why });
        const outcome = await causesOf(clicked, measure, currency);
        if (this.#state.why === why) this.#set({ why: { ...why, ...outcome } });
      },
      download: () => {
        const more = { grain: this.getAttribute("grain"), order: this.#pages.orderOf(index) };
        if (clicked) saveTile(clicked, index, more).catch((problem) => this.#tell("csv.failed", problem));
      },
    };
  }

  #draw() {
    const { from, span, compare } = { from: null, span: null, ...this.#parameters() };
    const tree = dashboard({
      ...{ locale: this.#locale, board: this.#board, earlier: this.#earlier, state: this.#state },
      ...{ asOf: this.#asOf, problem: this.#problem, isOld: this.#problem !== null, isLoading: this.#isLoading },
      ...{ dashboards: this.#dashboards, pages: this.#pages, rows: this.#rows },
      span: from ? CUSTOM : span ?? "30d",
      compare: compare ?? "previous",
      filters: this.filters,
      labels: this.#labels(),
      set: (changes) => this.#set(changes),
      choose: (attributes) => this.#choose(attributes),
      unfold: (id) => this.#unfold(id),
      actionsOf: (board, tile, index) => this.#actionsOf(board, tile, index),
    });
    // Without a language of its own, it runs in the direction of its page.
    if (this.lang && !this.dir) tree.attributes.dir = this.#locale.direction;
    render(this.#root, [tree]);
  }
}
