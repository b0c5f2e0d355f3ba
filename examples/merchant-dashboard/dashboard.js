// Two ways to show a merchant's numbers: ask holdfast yourself, or embed its page.

/** @returns {Promise<{holdfast: string, token: string}>} */
const login = async () => (await fetch("/token")).json();
const { holdfast, token } = await login();

// Embed. The page asks for a token when it starts, and when that has expired.
const frame = /** @type {HTMLIFrameElement} */ (document.querySelector("iframe"));
addEventListener("message", async ({ source, origin, data }) => {
  if (source !== frame.contentWindow || origin !== new URL(holdfast).origin) return;
  if (data.holdfast === "height") frame.style.height = `${data.pixels}px`;
  if (data.holdfast === "token-needed") {
    frame.contentWindow?.postMessage({ holdfast: "token", token: (await login()).token }, origin);
  }
});
frame.src = `${holdfast}/explore?embed&span=30d`;

// Ask. The SQL names no merchant: the token does.
const today = /** @type {HTMLElement} */ (document.getElementById("today"));
try {
  const response = await fetch(`${holdfast}/api/v1/query`, {
    method: "POST",
    headers: { Authorization: `Bearer ${token}`, "Content-Type": "application/json" },
    body: JSON.stringify({
      sql: "select sum(orders), sum(gmv) from gmv_day where window_start = current_date and channel = $1",
      params: ["app"],
    }),
  });
  const answer = await response.json();
  if (!response.ok) throw new Error(answer.detail);
  const [orders, gmv] = answer.rows[0];
  const remark = answer.quality.exact ? "" : " Some may be missing.";
  today.textContent = `Orders in the app today: ${orders ?? 0}, worth ${gmv ?? 0}.${remark}`;
} catch (error) {
  today.textContent = `Today’s numbers are not available: ${error}`;
}
