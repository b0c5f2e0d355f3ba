// The frame of a modal dialog. `render` opens it while it has content.

/** @import {Child} from "./dom.js" */
/** @import {Locale} from "./locale.js" */
import { h, icon, spoken } from "./dom.js";
import { isolated } from "./locale.js";

/**
 * @param {Locale} locale @param {string} id @param {() => void} close
 * @param {{title: string, about: string[], tools?: Child, body: Child} | null} content `about`: the days and filters
 */
export function dialog(locale, id, close, content) {
  const named = { "aria-labelledby": `${id}-title` };
  const attributes = {
    ...named,
    class: `${id}-dialog`,
    // The event `close` comes later: a live update before it would open the dialog again.
    oncancel: close,
    // Only the backdrop is the dialog itself.
    onclick: (/** @type {Event} */ event) => {
      if (event.target === event.currentTarget) close();
    },
  };
  if (!content) return h("dialog", attributes);
  const head = h(
    "div.head",
    {},
    h("h2", { id: `${id}-title` }, content.title),
    content.tools,
    h("button.square", { type: "button", onclick: close }, icon("close"), spoken(locale.say("close"))),
  );
  const about = content.about.length > 0 && h("p.quiet.about", {}, content.about.map(isolated).join(" · "));
  return h("dialog", attributes, h("div.sheet", { tabindex: 0, role: "group", ...named }, head, about, content.body));
}
