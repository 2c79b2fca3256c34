// Small time series charts of recent activity.

import { page } from './data.js';
import { h, show } from './element.js';
import { clock, span } from './format.js';

const width = 360;
const height = 56;

// chart returns a chart whose time axis spans exactly the given values. Each value covers an interval of
// step milliseconds, and the last interval finishes at the end time. The text function formats a
// value. If bars is set, positive values are drawn as bars instead of a line.
export function chart({ title, summary, values, end, step, text, bars }) {
  const slots = values.length;
  const most = Math.max(...values, 0);
  const x = (i) => (i / slots) * width;
  const y = (v) => height - 1 - (most ? (v / most) * (height - 4) : 0);
  const shape = bars
    ? values.map((v, i) => v > 0 && h('rect', { x: x(i) - 0.5, y: y(v), width: Math.max(width / slots, 2), height: height - 1 - y(v) }))
    : slots > 0 && outline(values, x, y);
  const reading = h('span.reading');
  const area = h('svg', {
    viewBox: `0 0 ${width} ${height}`, preserveAspectRatio: 'none', role: 'img', 'aria-label': `${title}: ${summary}`,
    onpointermove: (event) => {
      const box = event.currentTarget.getBoundingClientRect();
      const i = Math.floor(((event.clientX - box.left) / box.width) * slots);
      const label = event.currentTarget.parentNode.querySelector('.reading');
      show(label, i >= 0 && i < values.length ? `${clock(end - (values.length - 1 - i) * step)}  ${text(values[i])}` : '');
    },
    onpointerleave: (event) => show(event.currentTarget.parentNode.querySelector('.reading')),
  }, h('line', { x1: 0, x2: width, y1: height - 0.5, y2: height - 0.5 }), shape);
  return h('figure.chart', { 'data-key': title },
    h('figcaption', null, h('b', null, title), h('span', null, summary)),
    h('div.plot', null, area, h('span', { 'data-own': '' }, reading)),
    h('div.axis', null, h('span', null, page.isStale ? clock(end - slots * step) : `${span(slots * step)} ago`), h('span', null, most > 0 && `max ${text(most)}`), h('span', null, page.isStale ? clock(end) : 'now')));
}

function outline(values, x, y) {
  const point = (at, v) => `${x(at).toFixed(1)} ${y(v).toFixed(1)}`;
  const line = [point(0, values[0]), ...values.map((v, i) => point(i + 0.5, v)), point(values.length, values.at(-1))].join('L');
  return [h('path.area', { d: `M0 ${height - 1}L${line}L${width} ${height - 1}Z` }), h('path.line', { d: `M${line}` })];
}
