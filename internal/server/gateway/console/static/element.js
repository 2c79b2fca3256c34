// DOM helpers. Elements are built from text and attributes, never from markup, because object names
// are untrusted input. For the same reason, unprintable characters are escaped in all text.

import { bind, pageSize, setParameters, shownRows } from './address.js';
import { page } from './data.js';
import { bytes, hexDump, plural, printable, readableText, sentence } from './format.js';

export const shownBytes = 16 * 1024;

const svgNames = new Set(['svg', 'path', 'line', 'rect', 'g']);

// h returns a new element. name is a tag with classes, such as 'td.number'. Properties that start with
// "on" are event handlers, and those that start with "--" are CSS variables. Children that are null,
// undefined or false are ignored.
export function h(name, properties, ...children) {
  const [tag, ...classes] = name.split('.');
  const e = svgNames.has(tag) ? document.createElementNS('http://www.w3.org/2000/svg', tag) : document.createElement(tag);
  if (classes.length) e.setAttribute('class', classes.join(' '));
  e.handlers = {};
  for (const [key, value] of Object.entries(properties ?? {})) {
    if (value === undefined || value === null || value === false) continue;
    if (key.startsWith('on')) e[key] = e.handlers[key] = value;
    else if (key.startsWith('--')) e.style.setProperty(key, value);
    else e.setAttribute(key, value === true ? '' : value);
  }
  e.append(...nodes(e, children));
  return e;
}

// placeholder returns what a view shows instead of a source's value, or null if there is a value.
export function placeholder({ state, error }, ...more) {
  if (state === 'loading') return h('p.note', { 'data-key': 'placeholder' }, 'Loading…');
  if (state !== 'failed') return null;
  return h('p.bad', { 'data-key': 'placeholder' }, error.code ? sentence(error.message) : 'This could not be loaded, because the node is not responding. Retrying…', ...more);
}

// searchField returns a field that is kept in the address.
export const searchField = (placeholderText, label, changed) => bind('filter',
  h('input', { type: 'search', placeholder: placeholderText, 'aria-label': label, spellcheck: 'false' }), changed);

// moreButton makes a source that reads shownRows() read another page.
export const moreButton = (source, noun) => h('p', null, h('button', { type: 'button', onclick: () => {
  setParameters({ rows: String(shownRows() + pageSize) });
  source.refresh();
} }, `Show ${plural(pageSize, `more ${noun}`)}`));

// dataSection shows a value of the given size, from its first bytes in base64. The command reads all of it.
export function dataSection(title, base64, size, emptyText, command) {
  const start = Uint8Array.from(atob(base64), (c) => c.charCodeAt(0)).subarray(0, shownBytes);
  const partial = start.length < size;
  const text = readableText(start, partial);
  return h('section', null, h('h2', null, `${title} `, h('span.note', null, bytes(size), text === null && ', binary, shown in hexadecimal')),
    size === 0 ? h('p.note', null, emptyText) : h(text === null ? 'pre.hex' : 'pre', null, text ?? hexDump(start)),
    partial && h('p.note', null, `Only the first ${bytes(start.length)} are shown. To read all of it, use `, h('code', null, command), '.'));
}

// fact returns a summary value for the top of a view.
export const fact = (name, value) => h('div', null, h('dt', null, name), h('dd', null, value));

// badge returns a status label with a colored dot. Its kind is good, warn, bad or note. On a stale page, nothing is good.
export const badge = (kind, text) => (kind === 'good' && page.isStale ? h('span.state.note', null, `was ${text.toLowerCase()}`) : h(`span.state.${kind}`, null, text));

// table returns a table element. Each input row is a key followed by the row's cells. A column name
// that starts with '#' marks a numeric column. On a narrow page, each cell shows its column name.
export function table(columns, rows) {
  const of = columns.map((c) => ({ class: c.startsWith('#') && 'number', 'data-label': c.replace('#', '') }));
  return h('table.stacked', null,
    h('thead', null, h('tr', null, of.map((c) => h('th', { class: c.class }, c['data-label'])))),
    h('tbody', null, rows.map(([key, ...cells]) => h('tr', { 'data-key': key }, cells.map((cell, i) => h('td', of[i], h('span.cell', null, cell)))))));
}

function nodes(parent, children) {
  return children.flat(Infinity).filter((c) => c !== null && c !== undefined && c !== false)
    .map((c) => (c instanceof Node ? c : document.createTextNode(printable(String(c), parent.localName === 'pre'))));
}

// show replaces the content of parent with children. The caller must not reuse the children. Where
// possible, existing elements are updated instead of replaced, which preserves focus, selection and
// scroll positions. The data-key attribute identifies an element that may move. If an element has
// the data-own attribute, its content is not changed.
export function show(parent, ...children) {
  const next = nodes(parent, children);
  const keyed = new Map(Array.from(parent.children, (e) => [e.dataset.key, e]));
  next.forEach((n, i) => {
    const there = parent.childNodes[i];
    const old = n.dataset?.key === undefined ? there : keyed.get(n.dataset.key);
    if (!old) parent.insertBefore(n, there ?? null);
    else if (old !== n && !merge(old, n)) old.replaceWith(n);
    else if (old !== there) parent.insertBefore(old, there ?? null);
  });
  while (parent.childNodes.length > next.length) parent.lastChild.remove();
}

// merge updates the old element to match the next element. It returns false if they have different
// tags or keys.
function merge(old, next) {
  if (old.nodeName !== next.nodeName || old.dataset?.key !== next.dataset?.key) return false;
  if (old.nodeType === Node.TEXT_NODE) {
    if (old.data !== next.data) old.data = next.data;
    return true;
  }
  if (old.dataset?.own !== undefined) return true;
  for (const { name } of [...old.attributes]) {
    if (name !== 'style' && !next.hasAttribute(name) && !(name === 'open' && old.nodeName === 'DETAILS')) old.removeAttribute(name);
  }
  for (const { name, value } of next.attributes) {
    if (name !== 'style' && old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  if (old.style.cssText !== next.style.cssText) old.style.cssText = next.style.cssText;
  for (const key of Object.keys(old.handlers ?? {})) old[key] = null;
  Object.assign(old, next.handlers, { handlers: next.handlers });
  show(old, ...next.childNodes);
  return true;
}
