// Days and windows by the clocks of a zone, never by the browser's. A day is written 2026-11-22; a time is Unix milliseconds.

export const DAY_MS = 86400000;

/** How long windows are, about. @type {Record<string, number>} */
export const WINDOW_MS = { minute: 60000, hour: 3600000, day: DAY_MS, week: 7 * DAY_MS, month: 30 * DAY_MS };

/** @type {Map<string, Intl.DateTimeFormat>} */
const clocks = new Map();

/** What the zone's clocks show, as if they were UTC's. @param {number} at @param {string} zone */
export function clockOf(at, zone) {
  if (zone === "UTC") return at;
  const format = clocks.get(zone) ??
    new Intl.DateTimeFormat("sv-SE", { timeZone: zone, dateStyle: "short", timeStyle: "medium" });
  clocks.set(zone, format);
  return Date.parse(`${format.format(at).replace(" ", "T")}Z`) + at % 1000;
}

/** The first instant at which the zone's clocks show this or later. @param {number} clock @param {string} zone */
export function instantOf(clock, zone) {
  const guesses = [clock - DAY_MS, clock + DAY_MS].map((near) => clock - (clockOf(near, zone) - near));
  return Math.min(...guesses.filter((at) => clockOf(at, zone) >= clock), Math.max(...guesses));
}

/** @param {number} at @param {string} zone */
export function dayOf(at, zone) {
  return new Date(clockOf(at, zone)).toISOString().slice(0, 10);
}

/** @param {string} day @param {string} zone */
export function startOf(day, zone) {
  return instantOf(Date.parse(day), zone);
}

/** @param {string} day @param {number} days */
export function plusDays(day, days) {
  return dayOf(Date.parse(day) + days * DAY_MS, "UTC");
}

/** @param {string} from @param {string} to */
export function daysBetween(from, to) {
  return (Date.parse(to) - Date.parse(from)) / DAY_MS;
}

/** @param {string | null} text @returns {text is string} */
export function isDay(text) {
  return /^(19[7-9]|2\d\d)\d-\d\d-\d\d$/.test(text ?? "") && Number.isFinite(Date.parse(text ?? "")) &&
    plusDays(text ?? "", 0) === text;
}

/** The day on which the window of `day` begins. @param {string} window @param {string} day */
export function firstDay(window, day) {
  if (window === "month") return `${day.slice(0, 8)}01`;
  return window === "week" ? plusDays(day, -((new Date(day).getUTCDay() + 6) % 7)) : day;
}

/** The day on which the next window begins. @param {string} window @param {string} day */
export function nextFirstDay(window, day) {
  return firstDay(window, plusDays(firstDay(window, day), { week: 7, month: 31 }[window] ?? 1));
}

/**
 * The starts of all windows of these days, and the end of the last.
 * @param {string} window @param {string} from @param {string} until the day after the last @param {string} zone
 */
export function boundaries(window, from, until, zone) {
  const [length, end, found] = [WINDOW_MS[window], startOf(until, zone), /** @type {number[]} */ ([])];
  if (length < DAY_MS) {
    for (let at = startOf(from, zone); at < end; at += length) found.push(at);
  } else {
    for (let day = from; day < until; day = nextFirstDay(window, day)) found.push(startOf(day, zone));
  }
  return [...found, end];
}

/** @type {Record<string, Intl.DateTimeFormatOptions>} */
const STYLES = {
  second: { timeStyle: "medium", hourCycle: "h23" },
  hour: { weekday: "short", day: "numeric", month: "short", hour: "2-digit", minute: "2-digit", hourCycle: "h23" },
  day: { weekday: "short", day: "numeric", month: "short", year: "numeric" },
  month: { month: "short", year: "numeric" },
};
STYLES.minute = STYLES.hour;
STYLES.week = STYLES.day;

/** @type {Map<string, Intl.DateTimeFormat>} */
const formats = new Map();

/** @param {number} at @param {string} style a window, or second @param {string} zone */
export function written(at, style, zone) {
  const format = formats.get(style + zone) ?? new Intl.DateTimeFormat(undefined, { ...STYLES[style], timeZone: zone });
  formats.set(style + zone, format);
  return (style === "week" ? "Week of " : "") + format.format(at);
}
