// The page's list of alerts. It is shown if there are any, and follows them while the page is open.
{
  /**
   * @typedef {object} Alert
   * @property {string} name
   * @property {"firing" | "unknown" | "clear"} state
   * @property {string} query
   * @property {string} interval
   * @property {number} firing_count
   * @property {{key: string | number | null, current: boolean}[]} firing
   * @property {{partition: number | null, reason: string}[]} unknown
   * @property {number} notices_waiting
   * @property {string | null} webhook_error
   * @property {number} checks_given_up
   * @property {number} notices_given_up
   */
  const PAUSE_MS = 2000;
  const MOST_ROWS = 50;
  const FEW_KEYS = 8;
  const LOOKS = { firing: ["bad", "✖ firing"], unknown: ["warn", "▲ unknown"], clear: ["good", "✓ clear"] };
  const card = document.getElementById("alerts");

  /** @param {Alert} alert */
  const details = ({ firing, firing_count, unknown, ...alert }) => {
    const keys = firing.filter((it) => it.current && it.key !== null).slice(0, FEW_KEYS).map((it) => it.key);
    const more = firing_count > keys.length ? ` and ${firing_count - keys.length} more` : "";
    const place = unknown.length > 1 ? ` in ${unknown.length} partitions` : ` in partition ${unknown[0]?.partition}`;
    return [
      keys.length > 0 && `For ${firing_count > 1 ? "keys" : "key"} ${keys.join(", ")}${more}.`,
      unknown.length > 0 && `Unknown${unknown[0].partition === null ? "" : place}: ${unknown[0].reason}.`,
      alert.webhook_error && `Its webhook fails: ${alert.webhook_error}.`,
      alert.notices_waiting > 0 && `Notices waiting: ${alert.notices_waiting}.`,
      alert.notices_given_up > 0 && `Notices given up: ${alert.notices_given_up}.`,
      alert.checks_given_up > 0 && `Checks given up: ${alert.checks_given_up}.`,
    ].filter(Boolean).join(" ");
  };

  /** @param {Alert} alert */
  const line = (alert) => {
    const row = document.createElement("tr");
    const [level, word] = LOOKS[alert.state];
    row.append(
      Object.assign(document.createElement("th"), { scope: "row", textContent: alert.name, title: alert.query }),
    );
    const state = row.insertCell();
    state.dataset.name = "State";
    state.append(
      Object.assign(document.createElement("span"), { className: `state ${level}`, textContent: word }),
    );
    Object.assign(row.insertCell(), { textContent: alert.interval }).dataset.name = "Every";
    row.insertCell().textContent = details(alert);
    return row;
  };

  /** @param {HTMLElement} card */
  const follow = async (card) => {
    const [summary, body] = [card.querySelector("p"), card.querySelector("tbody")];
    if (!summary || !body) return;
    try {
      const response = await fetch("api/v1/alerts");
      if (!response.ok) throw new Error(response.statusText);
      /** @type {{alerts: Alert[]}} */
      const { alerts } = await response.json();
      const groups = Object.keys(LOOKS).map((state) => alerts.filter((alert) => alert.state === state));
      const counts = groups.filter((group) => group.length > 0).map((group) => `${group.length} ${group[0].state}`);
      summary.textContent = counts.join(", ") + (alerts.length > MOST_ROWS ? `; the first ${MOST_ROWS} are shown` : "");
      body.replaceChildren(...groups.flat().slice(0, MOST_ROWS).map(line));
      card.hidden = alerts.length === 0;
    } catch {
      summary.textContent = "This node does not answer, so the alerts are unknown.";
      body.replaceChildren();
    }
    setTimeout(() => follow(card), PAUSE_MS);
  };

  // Only nodes that answer queries have the list.
  if (card) follow(card);
}
