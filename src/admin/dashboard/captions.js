// What a tile says about itself: its title, and where it differs from the dashboard's span and filters.

/** @import {Heading, PendingTile, Tile} from "./client.js" */
/** @import {TileView} from "./layout.js" */
/** @import {Locale} from "./locale.js" */
import { h, icon } from "./dom.js";
import { isolated } from "./locale.js";

/** @param {Heading} board @param {Tile | PendingTile} tile */
function measuresOf(board, tile) {
  const names = "measures" in tile && tile.measures?.length ? tile.measures : "measure" in tile ? [tile.measure] : [];
  return names.flatMap((name) => board.measures[name ?? ""] ?? []);
}

/** @param {{locale: Locale, board: Heading}} view @param {Tile | PendingTile} tile */
export function titleOf({ locale, board }, tile) {
  if (tile.title) return tile.title;
  const labels = measuresOf(board, tile).map((it) => it.label);
  const label = labels[0] ?? ("measure" in tile && tile.measure || "");
  if (tile.kind === "figure") return label;
  const by = "by" in tile ? tile.by?.label ?? "" : "";
  if (tile.kind === "ranking") return locale.say("title.ranking", { measure: locale.within(label), by: isolated(by) });
  const all = [isolated(label), ...labels.slice(1).map((it) => locale.within(it))];
  const kind = tile.kind === "series" && by ? "series.by" : tile.kind === "table" && !by ? "totals" : tile.kind;
  return locale.say(`title.${kind}`, { measure: locale.list(all), by: locale.within(by) });
}

/** @param {{locale: Locale, board: Heading, isInSection: boolean}} view @param {Tile | PendingTile} tile */
export function heading(view, tile) {
  const measures = measuresOf(view.board, tile);
  const attributes = { title: measures.length === 1 ? measures[0].description : null };
  return h("h3", { ...attributes, "aria-level": view.isInSection ? 4 : null }, h("bdi", {}, titleOf(view, tile)));
}

/** Its own days, the time of its levels, and the filters that it lacks. @param {TileView} view @param {Tile} tile */
export function scopeNote({ locale, board, labels }, tile) {
  const measures = tile.kind === "table" ? [] : measuresOf(board, tile);
  const levels = measures.filter((it) => it.level);
  const when = tile.kind === "series" ? locale.say(`level.${board.grain}`) : locale.levelTime(board);
  const by = locale.list(levels.map((it) => isolated(it.label)));
  const level = levels.length > 0 &&
    (levels.length < measures.length ? locale.say("why.group", { by, value: when }) : when);
  const days = tile.span && !(level && tile.kind !== "series") && locale.days(board.from, board.to);
  const lacking = (tile.unfiltered ?? []).map((name) =>
    locale.within(labels.find((it) => it.name === name)?.label ?? name)
  );
  const unfiltered = lacking.length > 0 &&
    h(
      "span.unfiltered",
      {},
      icon("filter"),
      locale.say("filter.lacking", { columns: locale.list(lacking, "disjunction") }),
    );
  const notes = [days, level].map((words) => words && h("span.when", {}, words));
  return (days || level || unfiltered) && h("p.scope", {}, ...notes, unfiltered);
}
