// Small time series charts for the last hour.

import { h, show } from './element.js';
import { clock } from './format.js';

const width = 360;
const height = 56;

// chart returns a chart with room for the given number of slots. Each value covers an interval of
// step milliseconds, and the last interval finishes at the end time. The text function formats a
// value. If bars is set, positive values are drawn as bars instead of a line.
export function chart({ title, summary, values, end, step, slots, text, bars }) {
  const most = Math.max(...values, 0);
  const x = (i) => ((slots - values.length + i) / slots) * width;
  const y = (v) => height - 1 - (most ? (v / most) * (height - 4) : 0);
  const shape = bars
    ? values.map((v, i) => v > 0 && h('rect', { x: x(i) - 0.5, y: y(v), width: Math.max(width / slots, 2), height: height - 1 - y(v) }))
    : values.length > 1 && outline(values, x, y);
  const reading = h('span.reading');
  const area = h('svg', {
    viewBox: `0 0 ${width} ${height}`, preserveAspectRatio: 'none', role: 'img', 'aria-label': `${title}: ${summary}`,
    onpointermove: (event) => {
      const box = event.currentTarget.getBoundingClientRect();
      const i = Math.floor(((event.clientX - box.left) / box.width) * slots) - (slots - values.length);
      const label = event.currentTarget.parentNode.querySelector('.reading');
      show(label, i >= 0 && i < values.length ? `${clock(end - (values.length - 1 - i) * step)}  ${text(values[i])}` : '');
    },
    onpointerleave: (event) => show(event.currentTarget.parentNode.querySelector('.reading')),
  }, h('line', { x1: 0, x2: width, y1: height - 0.5, y2: height - 0.5 }), shape);
  return h('figure.chart', { 'data-key': title },
    h('figcaption', null, h('b', null, title), h('span', null, summary)),
    h('div.plot', null, area, h('span', { 'data-own': '' }, reading)),
    h('div.axis', null, h('span', null, '1 hour ago'), h('span', null, most > 0 && `max ${text(most)}`), h('span', null, 'now')));
}

function outline(values, x, y) {
  const points = values.map((v, i) => `${x(i + 0.5).toFixed(1)} ${y(v).toFixed(1)}`);
  const from = x(0.5).toFixed(1);
  return [
    h('path.area', { d: `M${from} ${height - 1}L${points.join('L')}L${x(values.length - 0.5).toFixed(1)} ${height - 1}Z` }),
    h('path.line', { d: `M${points.join('L')}` }),
  ];
}
