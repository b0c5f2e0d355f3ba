// <holdfast-dashboard>: its attributes say what to show, and one subscription keeps that up to date.
// An answer stays on the screen only for the token that it was asked with, and says so once it is old.

/** @import {Dashboard, Token} from "./client.js" */
/** @import {State} from "./layout.js" */
/** @import {Words} from "./locale.js" */
import { Client, Problem, tokenFrom } from "./client.js";
import { patch } from "./dom.js";
import { CUSTOM, dashboard } from "./layout.js";
import { Locale, wordsOf } from "./locale.js";

const WORDS_TIMEOUT_MS = 5000;
const LIST_RETRY_MS = 10000;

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
  static observedAttributes = "name span from to compare timezone grain key lang words server token-url menu".split(
    " ",
  );

  #root = this.attachShadow({ mode: "open" });
  /** @type {Token | undefined} */
  #token;
  /** @type {Client | null} */
  #client = null;
  #locale = new Locale("en", builtIn);
  /** @type {{url: string | null, words: Words}} */
  #own = { url: null, words: {} };
  /** @type {Dashboard | null} */
  #board = null;
  /** @type {Problem | null} */
  #problem = null;
  /** @type {number | null} */
  #asOf = null;
  /** @type {{name: string, title: string}[]} */
  #dashboards = [];
  /** @type {State} */
  #state = { point: null, tables: [], why: null, isPickingDays: false };
  #isLoading = true;
  #isStarting = false;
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

  /** A token, or a function that gets one. It takes the place of `token-url`. */
  get token() {
    return this.#token;
  }

  set token(token) {
    this.#token = token;
    this.attributeChangedCallback("token-url", null, "");
  }

  connectedCallback() {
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
    if (!this.#client || name === "key") [this.#board, this.#asOf] = [null, null];
    this.#restart();
  }

  /** Once for all attributes that change together. */
  #restart() {
    this.#turn.abort();
    if (this.#isStarting) return;
    this.#isStarting = true;
    queueMicrotask(() => {
      this.#isStarting = false;
      if (this.isConnected) this.#start((this.#turn = new AbortController()).signal);
    });
  }

  /** @param {AbortSignal} signal */
  async #start(signal) {
    const [tokenUrl, url] = [this.getAttribute("token-url"), this.getAttribute("server")?.match(/\S+/g) ?? []];
    const client = this.#client ??= new Client({ url, token: this.#token ?? (tokenUrl ? tokenFrom(tokenUrl) : "") });
    [this.#isLoading, this.#problem, this.#state.why] = [true, null, null];
    this.#useWords(signal);
    this.#draw();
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

  /** @param {Client} client @param {string} name @param {AbortSignal} signal */
  #subscribe(client, name, signal) {
    const parameters = { ...this.#parameters(), grain: this.getAttribute("grain") };
    const end = client.subscribeDashboard(name, parameters, {
      answer: (board) => {
        if (!this.#isLoading) board.tiles = this.#withoutFailures(board);
        const times = board.tiles.map((it) => Date.parse(it.quality.as_of ?? "")).filter((it) => it > 0);
        [this.#board, this.#asOf] = [board, times.length ? Math.min(...times) : null];
        [this.#isLoading, this.#problem] = [false, null];
        this.#draw();
      },
      fresh: (asOf) => {
        if (asOf) this.#asOf = Date.parse(asOf);
        this.#problem = null;
        this.#draw();
      },
      problem: (problem) => this.#fail(problem),
    });
    signal.addEventListener("abort", end);
  }

  /** A tile that fails in a live update keeps its last numbers, as delayed ones. @param {Dashboard} board */
  #withoutFailures(board) {
    const [old, asOf] = [this.#board, this.#asOf];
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
    if (this.#isLoading) [this.#board, this.#asOf] = [null, null];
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
    // Removing a focused element fires `blur` in the middle of a patch.
    queueMicrotask(() => this.#draw());
  }

  /** @param {Record<string, string | null>} attributes */
  #choose(attributes) {
    for (const [name, value] of Object.entries(attributes)) {
      if (value === null) this.removeAttribute(name);
      else this.setAttribute(name, value);
    }
    this.dispatchEvent(new Event("change", { bubbles: true }));
  }

  /** @param {string} measure @param {string | null} currency */
  async #explain(measure, currency) {
    if (!this.#client || !this.#board || this.#isLoading) return;
    const why = { measure, currency };
    this.#set({ why });
    const asked = this.#client.why({ ...this.#parameters(), dashboard: this.#board.name, measure, currency });
    const outcome = await asked.then((answer) => ({ answer }), (problem) => {
      console.warn(`holdfast: ${problem.message}`);
      return { problem };
    });
    if (this.#state.why === why) this.#set({ why: { ...why, ...outcome } });
  }

  #draw() {
    const { from, span, compare } = { from: null, span: null, ...this.#parameters() };
    const tree = dashboard({
      ...{ locale: this.#locale, board: this.#board, state: this.#state, dashboards: this.#dashboards },
      ...{ asOf: this.#asOf, problem: this.#problem, isOld: this.#problem !== null, isLoading: this.#isLoading },
      span: from ? CUSTOM : span ?? "30d",
      compare: compare ?? "previous",
      set: (changes) => this.#set(changes),
      choose: (attributes) => this.#choose(attributes),
      explain: (measure, currency) => this.#explain(measure, currency),
    });
    // Without a language of its own, it runs in the direction of its page.
    if (this.lang && !this.dir) tree.attributes.dir = this.#locale.direction;
    patch(this.#root, [tree]);
    const dialog = this.#root.querySelector("dialog");
    if (this.#state.why && dialog?.open === false && this.isConnected) dialog.showModal();
    if (!this.#state.why && dialog?.open) dialog.close();
  }
}
