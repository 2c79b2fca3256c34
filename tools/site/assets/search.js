// Runs the dialog of overrides/partials/search.html.
import { createIndex, excerpt, search } from "./ranking.js";

const MAX_RESULTS = 10;
const EXCERPT_WORDS = 28;

const root = new URL("..", import.meta.url);
const dialog = document.querySelector("#site-search");
const input = dialog.querySelector("input");
const status = dialog.querySelector("[role=status]");
const list = dialog.querySelector("ol");

let index; // a promise, from the first use on

async function loadIndex() {
  const response = await fetch(new URL("search.json", root));
  const { items } = await response.json();
  const parser = new DOMParser();
  const plain = (html) => parser.parseFromString(html, "text/html").body.textContent;
  return createIndex(items.map((item) => ({ ...item, title: plain(item.title), text: plain(item.text) })));
}

function element(tag, ...children) {
  const created = document.createElement(tag);
  created.append(...children);
  return created;
}

function render(result) {
  const words = excerpt(result, EXCERPT_WORDS).flatMap(({ text, matches }) => [matches ? element("mark", text) : text, " "]);
  const link = element("a", element("strong", result.pageTitle), element("span", result.heading), element("p", ...words));
  link.href = new URL(result.id, root);
  return element("li", link);
}

async function update() {
  index ??= loadIndex();
  let loaded;
  try {
    loaded = await index;
  } catch (error) {
    index = undefined;
    status.textContent = `The search index did not load: ${error.message}`;
    return;
  }

  const results = search(loaded, input.value).slice(0, MAX_RESULTS);
  list.replaceChildren(...results.map(render));
  status.textContent = input.value && results.length === 0 ? "No page matches." : "";
}

function open(event) {
  event.preventDefault();
  dialog.showModal();
  input.select();
  update();
}

// The label is the theme's button for narrow screens.
for (const button of document.querySelectorAll("#site-search-button, .md-header label[for=__search]")) {
  button.addEventListener("click", open);
}
document.addEventListener("keydown", (event) => {
  const isControlK = event.key === "k" && (event.ctrlKey || event.metaKey);
  if (isControlK || event.key === "/") open(event);
});

input.addEventListener("input", update);
dialog.addEventListener("click", (event) => {
  const isBackdrop = event.target === dialog;
  if (isBackdrop || event.target.closest("a")) dialog.close();
});
dialog.addEventListener("keydown", async (event) => {
  event.stopPropagation(); // the theme has shortcuts on letters

  const stops = [input, ...list.querySelectorAll("a")];
  const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
  if (step) {
    event.preventDefault();
    stops[stops.indexOf(document.activeElement) + step]?.focus();
  } else if (event.key === "Enter" && event.target === input) {
    event.preventDefault();
    await update();
    list.querySelector("a")?.click();
  }
});
