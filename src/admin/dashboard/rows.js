// The rows behind a figure, as a dialog with pages. They are those of the moment at which a page is asked for.

/** @import {Client, Problem, RowsAnswer, RowsRequest} from "./client.js" */
/** @import {Scene} from "./layout.js" */
import { dialog } from "./dialog.js";
import { h, icon } from "./dom.js";
import { csvButton, save } from "./download.js";
import { isolated } from "./locale.js";
import { delaySentence, doubtsOf, sentences } from "./quality.js";
import { pager, rowsTable } from "./table.js";

/**
 * `title` names the figure, and `about` its days and filters. `request` is that of `answer`, once there is one.
 * @typedef {{title: string, about: string[]}} Subject
 * @typedef {Subject & {client: Client, request: RowsRequest, answer?: RowsAnswer, isLoading?: boolean,
 *   failure?: string | null}} Opened
 */

const PAGE_ROWS = 50;
const FILE_ROWS = 10000;

export class RowsDialog {
  /** @type {Opened | null} */
  #opened = null;
  #redraw;

  /** @param {() => void} redraw */
  constructor(redraw) {
    this.#redraw = redraw;
  }

  /** @param {Client} client @param {RowsRequest} request @param {Subject} subject */
  open(client, request, subject) {
    return this.#load({ ...subject, client, request }, { limit: PAGE_ROWS, offset: 0 });
  }

  close() {
    this.#show(null);
  }

  /** @param {Opened | null} opened */
  #show(opened) {
    this.#opened = opened;
    this.#redraw();
  }

  /** @param {Opened} opened @param {Partial<RowsRequest>} changes */
  async #load(opened, changes) {
    const request = { ...opened.request, ...changes };
    const waiting = { ...opened, isLoading: true, failure: null };
    this.#show(waiting);
    const outcome = await opened.client.measureRows(request).then(
      (answer) => ({ answer, request }),
      (problem) => ({ failure: failureOf(problem, "behind.failed") }),
    );
    if (this.#opened === waiting) this.#show({ ...waiting, isLoading: false, ...outcome });
  }

  /** @param {Opened} opened @param {RowsAnswer} answer */
  async #download(opened, answer) {
    const { client, request, title } = opened;
    try {
      const blob = await client.measureRowsCsv({ ...request, limit: FILE_ROWS, offset: 0 });
      const { more } = await client.measureRows({ ...request, limit: 1, offset: FILE_ROWS - 1 });
      if (more && this.#opened === opened) this.#show({ ...opened, failure: "csv.cut" });
      const days = [request.window ?? request.from ?? request.span ?? "", request.window ? "" : request.to ?? ""];
      save(
        blob,
        [title, answer.sources[answer.source], ...days, more ? `latest ${FILE_ROWS}` : ""],
        answer.quality.exact,
      );
    } catch (problem) {
      const failure = failureOf(/** @type {Problem} */ (problem), "csv.failed");
      if (this.#opened === opened) this.#show({ ...opened, failure });
    }
  }

  /** @param {Scene} scene */
  describe(scene) {
    const { locale } = scene;
    const opened = this.#opened;
    const close = () => this.close();
    if (!opened) return dialog(locale, "rows", close, null);
    const { answer, about, failure, isLoading = false } = opened;
    const title = locale.say("behind.title", { measure: isolated(opened.title) });
    const own = { ...scene, board: { ...scene.board, timezone: answer?.timezone ?? scene.board.timezone } };
    const doubts = answer
      ? [delaySentence(own, [answer.quality]), ...sentences(own, doubtsOf(own, answer.quality))]
      : [];
    const warning = [failure && locale.say(failure, { count: FILE_ROWS }), ...doubts].filter(Boolean).join(" ");
    const body = h(
      "div.behind",
      { "aria-busy": isLoading },
      h("div", { role: "status" }, warning && h("div.notice", {}, icon("warning"), h("p", {}, warning))),
      answer ? this.#rows(own, title, opened, answer) : isLoading && h("div.empty", {}, locale.say("loading")),
    );
    const tools = answer && csvButton(locale, title, () => this.#download(opened, answer));
    return dialog(locale, "rows", close, { title, about, tools, body });
  }

  /** @param {Scene} scene @param {string} title @param {Opened} opened @param {RowsAnswer} answer */
  #rows(scene, title, opened, answer) {
    const { locale } = scene;
    const sources = answer.sources.map((name, source) => {
      const onclick = () => this.#load(opened, { source, offset: 0 });
      const attributes = { type: "button", "aria-pressed": source === answer.source, onclick };
      return h("button.source", attributes, name.replaceAll("_", " "));
    });
    const page = { offset: opened.request.offset ?? 0, limit: PAGE_ROWS, shown: answer.rows.length, more: answer.more };
    return h(
      "div",
      {},
      sources.length > 1 && h("div.segments", { role: "group", "aria-label": locale.say("behind.source") }, ...sources),
      answer.rows.length
        ? rowsTable(scene, title, answer)
        : h("div.empty", {}, locale.say(answer.quality.exact ? "empty.rows" : "tile.unknown")),
      pager(locale, page, (offset) => this.#load(opened, { offset })),
    );
  }
}

/** The seller gets the words with this key; the developer gets the detail. @param {Problem} problem @param {string} usual */
function failureOf(problem, usual) {
  console.warn(`holdfast: ${problem.message}`);
  return problem.status === 403 ? "behind.forbidden" : usual;
}
