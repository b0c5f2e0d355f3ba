
// The box for queries: offers the metric tables, asks as any client would, and shows the answer with its quality.
const ask = document.getElementById("ask");
const [tables, sql, quality, answer, ahead] = ["metric-tables", "sql", "quality", "answer", "ahead"].map((id) => document.getElementById(id));
// A new cluster has no rows yet. Until there are some, the first query is asked again.
const EMPTY_PAUSE_MS = 2000;
let asked = 0;

function make(name, text, properties = {}) {
  return Object.assign(document.createElement(name), { textContent: text }, properties);
}

async function call(path, body) {
  const headers = { "Content-Type": "application/json", "Holdfast-Page": "1" };
  const options = body && { method: "POST", headers, body: JSON.stringify(body) };
  const response = await fetch(path, options);
  const reply = await response.json();
  if (!response.ok) throw Object.assign(new Error(reply.detail || reply.title), { status: response.status });
  return reply;
}

// Sums over all partition keys, for the newest windows.
function example(table, metric, source) {
  const values = metric.select.filter((it) => ["count", "sum"].includes(it.function)).map((it) => `sum(${it.name}) as ${it.name}`);
  const group = ["window_start", ...metric.group_by.filter((name) => name !== source.partition_by).slice(0, 1)];
  if (!values.length) return `select * from ${table.name} order by window_start desc limit 20`;
  return `select ${[...group, ...values].join(", ")} from ${table.name} group by ${group.join(", ")} order by ${group.join(" desc, ")}${group.length > 1 ? "" : " desc"} limit 20`;
}

function shown(value, type) {
  if (value === null) return "–";
  if (type !== "timestamp") return String(value);
  // As in ISO 8601, in the cluster's time zone: there days begin.
  return new Date(value).toLocaleString("sv-SE", { timeZone: ask.dataset.timezone }).replace(/ 00:00:00$/, "");
}

function table({ columns, rows }) {
  const isNumber = (type) => /^(int|double|decimal)/.test(type);
  const result = make("table", ""), head = result.createTHead().insertRow(), body = result.createTBody();
  result.createCaption().className = "hidden";
  result.caption.textContent = "Answer";
  columns.forEach(({ name, type }) => head.append(make("th", name, { scope: "col", className: isNumber(type) ? "number" : "" })));
  for (const row of rows.slice(0, 200)) {
    const line = body.insertRow();
    row.forEach((value, index) => line.append(make("td", shown(value, columns[index].type), { className: isNumber(columns[index].type) ? "number" : "" })));
  }
  return result;
}

// As OLD_MS in model/report.rs.
const OLD_MS = 15000;

function judged({ quality: it, rows, took_us }) {
  const age = it.age_ms === null ? "of unknown age" : `${(it.age_ms / 1000).toFixed(1)} s old`;
  const reason = [...it.unavailable, ...it.missing].map((part) => part.reason)[0];
  const exact = it.exact ? (it.age_ms > OLD_MS ? "✖ exact as of then" : "✓ exact") : `▲ not exact${reason ? ` (${reason})` : ""}`;
  const count = rows.length === 1 ? "1 row" : rows.length > 200 ? `${rows.length} rows, the first 200 shown` : `${rows.length} rows`;
  return `${exact}, ${age}; ${count}, in ${(took_us / 1000).toFixed(1)} ms${it.served_by.length ? `, from ${it.served_by.join(" and ")}` : ""}`;
}

async function run() {
  const turn = ++asked, text = sql.value;
  try {
    const reply = await call("api/v1/query", { sql: text });
    if (turn !== asked) return;
    answer.replaceChildren(...(reply.rows.length ? [table(reply)] : []));
    quality.textContent = reply.rows.length ? judged(reply) : `${judged(reply)}. Nothing to show yet.`;
    if (!reply.rows.length) setTimeout(() => { if (turn === asked && text === sql.value) run(); }, EMPTY_PAUSE_MS);
  } catch (error) {
    if (turn !== asked) return;
    answer.replaceChildren();
    quality.textContent = `✖ ${error.message}`;
  }
}

// The precomputed queries, and how many of all would survive an outage of cold.
async function listAhead() {
  const { ahead: found, ahead_totals: totals, ahead_error: error } = await call("api/v1/queries?top=20");
  const days = ["yesterday", "today"].filter((day) => totals?.[day].queries);
  const share = (day) => `${Math.floor(1000 * totals[day].precomputed / totals[day].queries) / 10} % of ${day}’s ${totals[day].queries.toLocaleString("en")}`;
  const survival = days.length ? `: ${days.map(share).join(" and ")} cold queries would survive an outage` : "";
  ahead.firstElementChild.textContent = `Precomputed queries${error ? ` cannot be listed now: ${error}` : survival}`;
  const columns = Object.entries({ asked: "int", served: "int", "as of": "timestamp", caller: "text", query: "text" });
  const rows = found.map((it) => [it.asked, it.served, it.as_of, it.caller, it.sql]);
  ahead.hidden = !rows.length && !days.length && !error;
  ahead.lastElementChild.replaceChildren(table({ columns: columns.map(([name, type]) => ({ name, type })), rows }));
}

function offer({ tables: sources, metrics, metric_tables: all }) {
  const examples = all.map((it) => {
    const metric = metrics.find((metric) => metric.name === it.metric);
    return [it, example(it, metric, sources.find((source) => source.name === metric.table))];
  });
  tables.replaceChildren("Metric tables: ", ...examples.map(([it, text]) => make("button", it.name, {
    type: "button", title: it.columns.map((column) => `${column.name} ${column.type}`).join(", "),
    onclick: () => { sql.value = text; run(); },
  })));
  const first = examples.find(([it]) => it.window === "day") || examples[0];
  if (first) { sql.value = first[1]; run(); }
}

// Only nodes that answer queries have the box.
if (ask) {
  ask.hidden = false;
  ask.addEventListener("submit", (event) => { event.preventDefault(); run(); });
  sql.addEventListener("keydown", (event) => { if (event.key === "Enter" && !event.shiftKey) { event.preventDefault(); run(); } });
  ahead.addEventListener("toggle", () => { if (ahead.open) listAhead().catch(() => {}); });
  listAhead().catch(() => {});
  call("api/v1/metrics-catalog").then(offer, (error) => {
    // An operator's token need not see the numbers.
    if (error.status === 403) ask.hidden = true;
    quality.textContent = `✖ ${error.message}`;
  });
}
