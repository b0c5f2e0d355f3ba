// The demo's buttons, which take a tier out of use for a while.

import { h } from "../dashboard/dom.js";
import { element } from "../shell/header.js";
import { send } from "../shell/session.js";
import { failure, show } from "./panels.js";

const DRILL_MS = 20000;
/** @type {Record<string, string>} */
const TIERS = { mq: "Queue", kv: "Key-value store", hot: "Hot results", cache: "Cache", cold: "Cold history" };

/** @param {Record<string, string>} modes those that are not named are normal @param {() => void} refresh */
export function showDrills(modes, refresh) {
  const buttons = Object.entries(TIERS).map(([tier, name]) => {
    const mode = modes[tier] ?? "normal";
    const onclick = async () => {
      const order = mode === "degraded" ? { mode: "auto" } : { mode: "degraded", for_ms: DRILL_MS };
      try {
        await send("PUT", `/api/v1/tiers/${tier}`, order);
        show("drill-words");
        refresh();
      } catch (error) {
        show("drill-words", failure(error));
      }
    };
    const attributes = { type: "button", id: `drill-${tier}`, "aria-pressed": mode === "degraded", onclick };
    return h("button", attributes, name, h("span.quiet", {}, mode === "normal" ? tier : `${tier}, ${mode}`));
  });
  element("drills").hidden = false;
  show("drill-buttons", ...buttons);
}
