// The demo's buttons, which take a tier out of use for a while.

/** @import {Quality} from "./api.js" */
import { send } from "./api.js";
import { element, failure, make } from "./panels.js";

const DRILL_MS = 20000;
/** @type {Record<string, string>} */
const TIERS = { mq: "Queue", kv: "Key-value store", hot: "Hot results", cache: "Cache", cold: "Cold history" };

/** @param {() => void} refresh */
export function offerDrills(refresh) {
  element("drills").hidden = false;
  for (const [tier, name] of Object.entries(TIERS)) {
    const button = make(
      "button",
      { type: "button", id: `drill-${tier}`, ariaPressed: "false" },
      name,
      make("span", { className: "quiet" }, tier),
    );
    button.addEventListener("click", async () => {
      const order = button.ariaPressed === "true" ? { mode: "auto" } : { mode: "degraded", for_ms: DRILL_MS };
      try {
        await send("PUT", `/api/v1/tiers/${tier}`, order);
        element("drill-words").replaceChildren();
        refresh();
      } catch (error) {
        element("drill-words").replaceChildren(failure(error));
      }
    });
    element("drill-buttons").append(button);
  }
}

/** @param {Quality} quality */
export function showModes({ modes }) {
  for (const tier of Object.keys(TIERS)) {
    const button = element(`drill-${tier}`);
    if (!button?.lastChild) continue;
    button.ariaPressed = String(modes[tier] === "degraded");
    button.lastChild.textContent = modes[tier] === "normal" ? tier : `${tier}, ${modes[tier]}`;
  }
}
