// The tables that a viewer has sorted or turned. A subscription has only first pages, so these are asked for again
// whenever it reports, with one request at a time for each.

/** @import {Dashboard, Problem, Tile} from "./client.js" */

/**
 * @typedef {{order: string | null, offset: number}} Turn
 * @typedef {(parameters: Turn & {tile: number}) => Promise<Dashboard>} Ask
 * @typedef {Turn & {tile: Tile | null, isTurning: boolean, isAsked: boolean}} TurnedPage
 */

export class TilePages {
  /** By the tile's index. @type {Map<number, TurnedPage>} */
  #pages = new Map();
  /** @type {Ask | null} */
  #ask = null;
  #redraw;
  #fail;

  /** @param {() => void} redraw @param {(problem: Problem) => void} fail */
  constructor(redraw, fail) {
    this.#redraw = redraw;
    this.#fail = fail;
  }

  clear() {
    this.#pages.clear();
  }

  /** For another span or filter. Orders stay. */
  rewind() {
    this.#ask = null;
    for (const [index, { order }] of this.#pages) this.turn(index, { order, offset: 0 });
  }

  /** @param {number} index @param {Turn} to */
  turn(index, to) {
    const page = { ...to, tile: this.#pages.get(index)?.tile ?? null, isTurning: true, isAsked: false };
    this.#pages.set(index, page);
    this.#load(index, page);
    this.#redraw();
  }

  /** @param {Ask} ask */
  refresh(ask) {
    this.#ask = ask;
    this.#pages.forEach((page, index) => this.#load(index, page));
  }

  /** A page that fails gives way to the live one. @param {number} index @param {TurnedPage} page */
  async #load(index, page) {
    if (!this.#ask || page.isAsked) return;
    page.isAsked = true;
    try {
      const [tile] = (await this.#ask({ tile: index, order: page.order, offset: page.offset })).tiles;
      if (tile.problem) throw new Error(tile.problem.detail ?? tile.problem.code);
      Object.assign(page, { tile, isTurning: false, isAsked: false });
      this.#redraw();
    } catch (problem) {
      if (this.#pages.get(index) !== page) return;
      this.#pages.delete(index);
      this.#fail(/** @type {Problem} */ (problem));
    }
  }

  /** @template {Tile} T @param {number} index @param {T} live @returns {T} */
  shown(index, live) {
    const tile = this.#pages.get(index)?.tile;
    return tile?.kind === live.kind ? /** @type {T} */ (tile) : live;
  }

  /** @param {number} index */
  isTurning(index) {
    return this.#pages.get(index)?.isTurning ?? false;
  }

  /** @param {number} index */
  orderOf(index) {
    return this.#pages.get(index)?.order;
  }
}
