// Keeps the status page up to date: receives the parts that changed and replaces them. Without scripts the page reloads itself.
"use strict";

const live = document.getElementById("live");
const words = document.getElementById("live-words");
// After this long without an event, the page is marked as old.
const SILENCE_MS = 5000;
let lastEventMs = Date.now();
let asOf = "";

function showState(state, text) {
  if (live.dataset.state !== state) live.dataset.state = state;
  if (words.textContent !== text) words.textContent = text;
  document.documentElement.classList.toggle("lost", state === "lost");
}

// An old "All is well" must not stay in large letters. The next event restores the headline, unless it brings a new one.
const headline = document.getElementById("headline");
let hiddenHeadline = null;

function hide() {
  if (hiddenHeadline !== null) return;
  hiddenHeadline = headline.innerHTML;
  const box = document.createElement("div"), sign = document.createElement("span"), text = document.createElement("div");
  const title = document.createElement("h1"), advice = document.createElement("p");
  box.className = "headline";
  sign.className = "sign";
  sign.ariaHidden = "true";
  sign.textContent = "?";
  title.textContent = "No news";
  advice.textContent = "This node has not answered" + (asOf ? ` since ${asOf}` : "") + ". What is shown below is old. The page continues by itself when the node is back; open another node's page meanwhile.";
  text.append(title, advice);
  box.append(sign, text);
  headline.replaceChildren(box);
}

// Replaces a part, but keeps what the reader has opened, scrolled or focused.
function replace(id, html) {
  const place = document.getElementById(id);
  if (!place) return;
  const open = [...place.querySelectorAll("details[open]")].map((element) => element.id);
  const focused = place.contains(document.activeElement) ? path(place, document.activeElement) : null;
  const scrolled = [...place.querySelectorAll(".wide")].map((element) => element.scrollLeft);
  place.innerHTML = html;
  open.forEach((name) => { const element = document.getElementById(name); if (element) element.open = true; });
  place.querySelectorAll(".wide").forEach((element, index) => { element.scrollLeft = scrolled[index] || 0; });
  if (focused) at(place, focused)?.focus({ preventScroll: true });
  if (id === "partitions") choose(chosen, false);
}

function path(root, element) {
  const steps = [];
  for (; element !== root; element = element.parentNode) steps.unshift([...element.parentNode.children].indexOf(element));
  return steps;
}

function at(root, steps) {
  return steps.reduce((element, index) => element && element.children[index], root);
}

// The map shows a cell's details on hover and with the arrow keys.
let chosen = -1;

function cells() {
  return [...document.querySelectorAll("#map li")];
}

function choose(index, scrolls = true) {
  const all = cells();
  all.forEach((cell) => cell.classList.remove("chosen"));
  const cell = all[index];
  chosen = cell ? index : -1;
  if (!cell) return;
  cell.classList.add("chosen");
  const details = document.getElementById("map-details");
  if (details.textContent !== cell.title) details.textContent = cell.title;
  if (scrolls) cell.scrollIntoView({ block: "nearest" });
}

document.addEventListener("mouseover", (event) => {
  const cell = event.target.closest && event.target.closest("#map li");
  if (cell) choose(cells().indexOf(cell), false);
});

document.addEventListener("keydown", (event) => {
  if (event.target.id !== "map" || event.altKey || event.ctrlKey || event.metaKey) return;
  const all = cells();
  const top = all.length && all[0].offsetTop;
  const columns = Math.max(1, all.filter((cell) => cell.offsetTop === top).length);
  const moves = { ArrowRight: 1, ArrowLeft: -1, ArrowDown: columns, ArrowUp: -columns, Home: -all.length, End: all.length };
  if (!(event.key in moves)) return;
  event.preventDefault();
  const start = chosen < 0 ? -Math.sign(moves[event.key]) : chosen;
  choose(Math.min(all.length - 1, Math.max(0, start + moves[event.key])));
});

const events = new EventSource("api/v1/events?as=parts");
events.addEventListener("parts", (event) => {
  const update = JSON.parse(event.data);
  lastEventMs = Date.now();
  asOf = update.now;
  if (hiddenHeadline !== null) headline.innerHTML = hiddenHeadline;
  hiddenHeadline = null;
  for (const part of update.parts) replace(part.id, part.content);
  if (document.title !== update.title) document.title = update.title;
  showState("live", "live");
});
// The token has ended or changed. The node then shows the login, or the page for its new rights.
events.addEventListener("problem", () => location.reload());
setInterval(() => {
  if (Date.now() - lastEventMs > SILENCE_MS) {
    showState("lost", asOf ? `no news since ${asOf}: what is shown is old` : "no news: what is shown is old");
    hide();
    document.title = "? no news – holdfast";
  }
}, 1000);
addEventListener("pagehide", () => events.close());
