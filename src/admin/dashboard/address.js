// The viewer's choices in the page's address, so that a link shows the same and Back works.
// It names only what differs from the page's own attributes, and leaves every other parameter as it is.

import { asJson, asParameters, fromJson, fromParameters } from "./filters.js";

/** The attributes that a viewer can choose. */
export const CHOICES = ["name", "span", "from", "to", "compare", "grain", "currency", "filters"];

export class Address {
  #prefix;
  #element;
  #defaults;
  /** The choices in the address when it was last read or written. @type {string | null} */
  #known = null;

  /** @param {string} prefix of the parameters' names @param {Element} element */
  constructor(prefix, element) {
    this.#prefix = prefix;
    this.#element = element;
    this.#defaults = new Map(CHOICES.map((name) => [name, element.getAttribute(name)]));
  }

  /** @param {string} attribute */
  #parameter(attribute) {
    return this.#prefix + (attribute === "filters" ? "filter" : attribute);
  }

  /** The attributes that the address asks for; null if it has not changed. */
  news() {
    const given = new URLSearchParams(location.search);
    const attributes = Object.fromEntries(CHOICES.map((name) => {
      const values = given.getAll(this.#parameter(name));
      if (!values.length) return [name, this.#defaults.get(name) ?? null];
      return [name, name === "filters" ? asJson(fromParameters(values)) : values[0] || null];
    }));
    const before = this.#known;
    this.#known = JSON.stringify(attributes);
    return before === this.#known ? null : attributes;
  }

  /** A new entry in the history. An empty parameter takes back an attribute of the page. */
  push() {
    const url = new URL(location.href);
    for (const name of CHOICES) {
      const value = this.#element.getAttribute(name);
      const values = name === "filters" ? asParameters(fromJson(value) ?? {}) : [value ?? ""];
      url.searchParams.delete(this.#parameter(name));
      if (value === this.#defaults.get(name)) continue;
      for (const it of values.length ? values : [""]) url.searchParams.append(this.#parameter(name), it);
    }
    // A page's router may keep something of its own in the state.
    if (url.href !== location.href) history.pushState(history.state, "", url);
    this.news();
  }
}
