// A language's words, and its ways to write numbers, money and times.
// Days and windows come as the cluster's clocks show them, so they are formatted as if in UTC. Instants need the zone.

/** @import {Amount, Measure, Period, Span} from "./client.js" */
/** A text, or one for each plural category. @typedef {Record<string, string | Record<string, string>>} Words */
/** @typedef {Pick<Measure, "format" | "digits" | "unit">} Format */

export const DAY_MS = 86400000;

/** @param {string} local a month, a day, or a day with a time */
export function clockOf(local) {
  return Date.parse(`${local}${"0000-01-01T00:00".slice(local.length)}Z`);
}

/** @param {number} clock */
export function dayOf(clock) {
  return new Date(clock).toISOString().slice(0, 10);
}

/** Keeps a label in another direction from reordering the sentence around it. @param {string} text */
export function isolated(text) {
  return `\u2068${text}\u2069`;
}

/** Keeps what has the right shape, so a mistake in a file costs one text. @param {unknown} file @returns {Words} */
export function wordsOf(file) {
  const isText = (/** @type {unknown} */ it) => typeof it === "string";
  const fits = (/** @type {Words[string]} */ it) =>
    isText(it) || (isText(Object(it).other) && Object.values(it).every(isText));
  return Object.fromEntries(Object.entries(file ?? {}).filter(([, it]) => fits(it)));
}

export class Locale {
  /** @type {Map<string, Intl.NumberFormat>} */
  #numbers = new Map();
  /** @type {Map<string, Intl.DateTimeFormat>} */
  #dates = new Map();
  #words;
  #plurals;

  /** @param {string} tag @param {Record<string, Words>} builtIn @param {Words} own */
  constructor(tag, builtIn, own = {}) {
    let locale = new Intl.Locale("en");
    try {
      locale = new Intl.Locale(tag.replaceAll("_", "-"));
    } catch {
      console.warn(`holdfast: lang="${tag}" is no language tag such as "en-GB"; English is used`);
    }
    // Browsers have these as methods, as properties, or not at all.
    const info = (/** @type {string} */ method, /** @type {string} */ property) =>
      Reflect.get(locale, method)?.call(locale) ?? Reflect.get(locale, property);
    this.tag = locale.toString();
    /** @type {number} */
    this.weekStart = info("getWeekInfo", "weekInfo")?.firstDay ?? 1;
    /** @type {string | undefined} */
    this.direction = info("getTextInfo", "textInfo")?.direction;
    this.#words = { ...builtIn.en, ...builtIn[locale.language], ...own };
    this.#plurals = new Intl.PluralRules(this.tag);
  }

  /** `count` chooses the plural form. @param {string} key @param {Record<string, string | number>} values */
  say(key, values = {}) {
    const entry = this.#words[key] ?? key;
    const text = typeof entry === "string" ? entry : entry[this.#plurals.select(Number(values.count))] ?? entry.other;
    // An English text may stand in, and must keep its order.
    const apart = this.direction === "rtl" ? isolated : String;
    return apart(text.replace(/\{(\w+)\}/g, (whole, name) => {
      const value = Object.hasOwn(values, name) ? values[name] : whole;
      return apart(typeof value === "number" ? this.number(value) : value);
    }));
  }

  /** A label after a sentence's first word. English has no capital there, unless the label has more. @param {string} label */
  within(label) {
    return isolated(/^en\b/.test(this.tag) && /^[A-Z][a-z ]+$/.test(label) ? label.toLowerCase() : label);
  }

  /** @param {string[]} names @param {Intl.ListFormatType} type */
  list(names, type = "conjunction") {
    return new Intl.ListFormat(this.tag, { type }).format(names);
  }

  /** @param {Intl.NumberFormatOptions} options */
  #numberFormat(options) {
    const key = JSON.stringify(options);
    const format = this.#numbers.get(key) ?? new Intl.NumberFormat(this.tag, options);
    this.#numbers.set(key, format);
    return format;
  }

  /** A decimal string keeps all its digits. @param {string | number} value @param {Intl.NumberFormatOptions} options */
  number(value, options = {}) {
    return this.#numberFormat(options).format(/** @type {number} */ (value));
  }

  /** Something is never shown as nothing. @param {number | null} part */
  share(part, digits = 1) {
    if (part === null) return "–";
    const least = 10 ** -(digits + 2);
    const text = (/** @type {number} */ it) => this.number(it, { style: "percent", maximumFractionDigits: digits });
    return part > 0 && part < least / 2 ? `<${text(least)}` : text(part);
  }

  /** The digits shown after the point. @param {Format} format @param {string | null} currency */
  digits({ format, digits }, currency) {
    if (digits !== null) return digits;
    if (format !== "money" || !isCode(currency)) return format === "percent" ? 1 : 2;
    return this.#numberFormat({ style: "currency", currency }).resolvedOptions().maximumFractionDigits ?? 2;
  }

  /** @param {Amount} value @param {Format} format @param {string | null} currency @param {Intl.NumberFormatOptions} more */
  amount(value, format, currency, more = {}) {
    if (value === null) return "–";
    const digits = this.digits(format, currency);
    const least = format.format === "number" && format.digits === null ? 0 : digits;
    const isMoney = format.format === "money" && isCode(currency);
    const text = this.number(value, {
      ...isMoney ? { style: "currency", currency } : format.format === "percent" ? { style: "percent" } : {},
      ...{ minimumFractionDigits: least, maximumFractionDigits: digits, signDisplay: "negative", ...more },
    });
    const unit = isMoney ? null : (format.format === "money" && currency) || format.unit;
    return unit ? `${text}\u00a0${isolated(unit)}` : text;
  }

  /** A difference, with its sign. That of two percentages is in points. @param {string} value @param {Format} format @param {string | null} currency */
  difference(value, format, currency, signDisplay = /** @type {"exceptZero" | "never"} */ ("exceptZero")) {
    if (format.format !== "percent") return this.amount(value, format, currency, { signDisplay });
    const digits = this.digits(format, null);
    const options = { minimumFractionDigits: digits, maximumFractionDigits: digits, signDisplay };
    const parts = this.#numberFormat({ style: "percent", ...options }).formatToParts(/** @type {never} */ (value));
    const number = parts.filter((it) => it.type !== "percentSign").map((it) => it.value).join("").trim();
    return this.say("change.points", { number });
  }

  /** @param {Intl.DateTimeFormatOptions} options */
  #dateFormat(options, tag = this.tag) {
    const key = tag + JSON.stringify(options);
    const format = this.#dates.get(key) ?? new Intl.DateTimeFormat(tag, { timeZone: "UTC", ...options });
    this.#dates.set(key, format);
    return format;
  }

  /** @param {string} local @param {Intl.DateTimeFormatOptions} options */
  date(local, options = { dateStyle: "medium" }) {
    const clock = clockOf(local);
    return Number.isNaN(clock) ? local : this.#dateFormat(options).format(clock);
  }

  /** Both days are included. @param {string} from @param {string} to */
  days(from, to) {
    const format = this.#dateFormat({ year: "numeric", month: "short", day: "numeric" });
    // Some languages fall back to bare digits in a range.
    const hasOwnRanges = !/^(zh|ja)\b/.test(this.tag);
    if (hasOwnRanges || from === to) return format.formatRange(clockOf(from), clockOf(to));
    const year = from.slice(0, 4) === to.slice(0, 4) ? undefined : "numeric";
    return `${format.format(clockOf(from))}–${this.date(to, { year, month: "short", day: "numeric" })}`;
  }

  /** When a level is taken: a stock is no total of its span. @param {Period} period */
  levelTime({ to, today, in_progress }) {
    return in_progress ? this.say("level.now") : this.say("level.end", { day: this.moment(`${to}T00:00`, today) });
  }

  /** The part of a span that is compared. @param {Span} span */
  compared({ from, to, until }) {
    const lastDay = until && dayOf(clockOf(until) - 1);
    if (!until || !lastDay || lastDay < from) return this.days(from, to);
    const [days, time] = [this.days(from, lastDay), this.date(until, { hour: "numeric", minute: "2-digit" })];
    return until.endsWith("T00:00") ? days : this.say("span.until", { days, time });
  }

  /** An instant by the zone's clocks, as `2026-12-02T14:05`. @param {string | number} instant @param {string} timeZone */
  local(instant, timeZone) {
    if (Number.isNaN(new Date(instant).getTime())) return String(instant);
    const two = /** @type {const} */ ("2-digit");
    const fields = { year: /** @type {const} */ ("numeric"), month: two, day: two, hour: two, minute: two };
    const parts = this.#dateFormat({ ...fields, hourCycle: "h23", timeZone }, "en").formatToParts(new Date(instant));
    const { year, month, day, hour, minute } = Object.fromEntries(parts.map((it) => [it.type, it.value]));
    return `${year.padStart(4, "0")}-${month}-${day}T${hour}:${minute}`;
  }

  /** As short as is clear: the time for today, the day for a midnight. @param {string} local @param {string} today */
  moment(local, today, isMidnightADay = true) {
    const time = /** @type {const} */ ({ hour: "numeric", minute: "2-digit" });
    const year = local.slice(0, 4) === today.slice(0, 4) ? undefined : "numeric";
    if (isMidnightADay && local.endsWith("T00:00")) return this.date(local, { year, month: "short", day: "numeric" });
    return this.date(local, local.startsWith(today) ? time : { year, month: "short", day: "numeric", ...time });
  }
}

/** A shop's currency may be any text, and Intl takes only three letters. @param {string | null} currency @returns {currency is string} */
function isCode(currency) {
  return /^[a-z]{3}$/i.test(currency ?? "");
}
