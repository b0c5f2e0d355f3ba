// What a click in a tile asks for: its causes, its rows or its file, always with the days and filters that the tile shows.

/** @import {Client, Measure, Outline, Parameters, Problem, ShownFilter, Tile} from "./client.js" */
/** @import {Filters} from "./filters.js" */
/** @import {Part} from "./layout.js" */
/** @import {Locale} from "./locale.js" */
import { titleOf } from "./captions.js";
import { save } from "./download.js";
import { asConditions, asParameters, filterNames } from "./filters.js";
import { windowName } from "./plot.js";

/**
 * `parameters` are the dashboard's. `filters` are those that the tile applies.
 * @typedef {{client: Client, locale: Locale, board: Outline, tile: Tile, filters: Filters, labels: ShownFilter[],
 *   parameters: Parameters & {timezone: string | null, key: string | null}}} Clicked
 */

/** @param {Clicked} clicked @param {string} measure @param {string | null} currency */
export function causesOf({ client, board, tile: { span }, filters, parameters }, measure, currency) {
  const asked = client.why({
    ...{ ...parameters, dashboard: board.name, measure, filter: asParameters(filters) },
    ...{ currency, to_currency: parameters.currency },
    ...span && { span: null, from: span.from, to: span.to },
    ...span?.previous && { compare: null, previous_from: span.previous.from, previous_to: span.previous.to },
  });
  return asked.then((answer) => ({ answer }), (/** @type {Problem} */ problem) => {
    console.warn(`holdfast: ${problem.message}`);
    return { problem };
  });
}

/** The request for a figure's rows, and the words for it. @param {Clicked} clicked @param {Measure} measure @param {Part} part */
export function rowsOf(clicked, measure, { group, window } = {}) {
  const { locale, board, tile, labels, parameters: { timezone, key } } = clicked;
  const period = { ...board, ...tile.span };
  const { from = period.from, to = period.to } = window ?? {};
  const filters = { ...clicked.filters, ...group && { [group.name]: group.values.map((it) => it.value) } };
  const request = {
    ...{ dashboard: board.name, measure: measure.name, filters: asConditions(filters), from, to, ...window },
    ...{ timezone: timezone ?? undefined, keys: key ? [key] : undefined, lang: locale.tag },
  };
  const days = measure.level
    ? locale.levelTime({ ...period, to, in_progress: to >= board.today })
    : locale.days(from, to);
  const when = window?.window ? windowName({ locale, board: period }, window.window) : days;
  const about = [when, ...filterNames(locale, filters, group ? [group, ...labels] : labels)];
  // A request for rows names no currency.
  if ("sets" in tile && tile.sets.length > 1) about.push(locale.say("behind.currencies"));
  return { request, subject: { title: measure.label, about } };
}

/** @param {Clicked} clicked @param {number} index @param {Parameters} more its grain and order */
export async function saveTile({ client, locale, board, tile, filters, parameters }, index, more) {
  const { from, to } = { ...board, ...tile.span };
  const name = [titleOf({ locale, board }, tile), ...Object.values(filters).flat().map((it) => it ?? ""), from, to];
  const own = { ...parameters, filter: asParameters(filters), ...more };
  save(await client.tileCsv(board.name, index, own), name, tile.quality.exact);
}
