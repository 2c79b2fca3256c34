// Draws partitions as bars, with one cell per bucket, colored by layout epoch unless the bucket is
// unhealthy or its health is unknown. The shade of the color shows the size of the bucket. Only visible
// bars are drawn, so the cost of a frame does not depend on the number of partitions.

import { h } from './element.js';
import { plural } from './format.js';
import { failover, problemNames } from './health.js';
import { emptyShade, opacities, overlay, overShade, unknownShade } from './sizes.js';

const widest = 200; // maximum width of a bar and its gap
const height = 232; // height of the tallest bar
const above = 22; // space for epoch labels
const below = 22; // space for partition names
const gap = 2;
const colors = 6; // number of epoch colors (--epoch-0 to --epoch-5), which repeat from epoch 6

export const epochColor = (epoch) => `var(--epoch-${Number(epoch) % colors})`;

// openBars returns the chart. It calls select(row) when the user selects a bar, and hover(row, bucket,
// event) when the pointer moves. The bucket argument is -1 if the pointer is above the bar.
export function openBars({ signal, sizes, select, hover }) {
  const all = h('canvas');
  const part = h('div.part'); // marks the range that is visible in the main chart
  const overview = h('div.overview', { 'aria-hidden': 'true' }, all, part);
  const canvas = h('canvas', { tabindex: '0', role: 'img' });
  const extent = h('div.extent');
  const scroller = h('div.scroller', null, canvas, extent);
  const root = h('div.bars', null, overview, scroller);
  let rows = [];
  let chosen = null; // name of the selected row, which a reshard keeps
  let marked = { bucket: -1, count: 0 }; // the highlighted bucket, for as long as the row has that count
  let step = 14; // width of a bar and its gap
  let paint = null; // theme colors, or null until they are read
  let queued = false;
  let outdated = true; // the overview must be redrawn

  const draw = () => {
    if (!queued) requestAnimationFrame(() => { queued = false; drawAll(); });
    queued = true;
  };
  const redraw = () => { outdated = true; draw(); };

  function palette() {
    const probe = root.appendChild(h('i'));
    const read = (name) => { probe.style.color = `var(--${name})`; return getComputedStyle(probe).color; };
    paint = { text: read('text'), faint: read('faint'), line: read('line'), accent: read('accent'), back: read('back'),
      unknown: read('unknown'), leaderless: read('leaderless'), 'below-min-isr': read('below-min-isr'), 'under-replicated': read('warn'),
      epochs: Array.from({ length: colors }, (_, i) => read(`epoch-${i}`)), hatches: new Map() };
    probe.remove();
  }

  const colorOf = (row) => (row.legacy ? paint.faint : paint.epochs[row.epoch % colors]);

  function context(c, width, tall) {
    const dots = devicePixelRatio;
    if (c.width !== Math.round(width * dots) || c.height !== Math.round(tall * dots)) {
      c.width = Math.round(width * dots);
      c.height = Math.round(tall * dots);
      c.style.width = `${width}px`;
      c.style.height = `${tall}px`;
    }
    const g = c.getContext('2d');
    g.setTransform(dots, 0, 0, dots, 0, 0);
    g.clearRect(0, 0, width, tall);
    g.font = '11px system-ui, sans-serif';
    return g;
  }

  function visible() {
    const first = Math.max(0, Math.floor(scroller.scrollLeft / step));
    return [first, Math.min(rows.length, first + Math.ceil(scroller.clientWidth / step) + 1)];
  }

  // scale returns the bucket count that corresponds to a full-height bar. The count is a power of
  // two, so that the scale rarely changes.
  function scale() {
    const [first, end] = visible();
    let most = 4;
    for (let i = first; i < end; i++) most = Math.max(most, rows[i].count);
    return 2 ** Math.ceil(Math.log2(most));
  }

  function drawAll() {
    if (signal.aborted || !scroller.clientWidth) return;
    if (!paint) palette();
    drawBars();
    const share = scroller.clientWidth / (rows.length * step);
    overview.hidden = share >= 1;
    if (overview.hidden) return;
    if (outdated) drawOverview();
    outdated = false;
    part.style.width = `${Math.max(6, scroller.clientWidth * share)}px`;
    part.style.left = `${scroller.scrollLeft * share}px`;
  }

  function drawBars() {
    const width = scroller.clientWidth;
    const g = context(canvas, width, above + height + below);
    const [first, end] = visible();
    const top = scale();
    const cell = height / top;
    const floor = above + height;
    g.strokeStyle = paint.line;
    g.lineWidth = 1;
    for (let n = top / 4; n <= top; n += top / 4) line(g, 0, floor - n * cell, width);
    let named = -Infinity; // right edge of the last epoch label
    let labeled = -Infinity; // right edge of the last partition name
    for (let i = first; i < end; i++) {
      const row = rows[i];
      const x = i * step - scroller.scrollLeft;
      const space = cell >= 3 ? 1 : 0; // between cells
      const shadeOf = (b) => (failover.active ? opacities.length - 1 : sizes.shadeOf(row, b));
      for (let from = 0, to; from < row.count; from = to) {
        const shade = shadeOf(from);
        to = from + 1;
        while (!space && to < row.count && shadeOf(to) === shade) to++; // equal cells that touch are one rectangle
        drawCell(g, failover.active ? paint.unknown : colorOf(row), shade, x, floor - to * cell + space, step - gap, (to - from) * cell - space);
      }
      row.problems?.forEach((name, b) => drawProblem(g, name, x, floor - (b + 1) * cell + (cell >= 3 ? 1 : 0), step - gap, Math.max(1, cell - 1)));
      if (row.name === chosen) {
        g.strokeStyle = paint.text;
        g.lineWidth = 1.5;
        g.strokeRect(x + 0.75, floor - row.count * cell + 0.75, step - gap - 1.5, row.count * cell - 1.5);
        if (marked.bucket >= 0 && marked.count === row.count) {
          g.lineWidth = 3; // a filled cell would look like a large bucket
          g.strokeRect(x + 1.5, floor - (marked.bucket + 1) * cell + space + 1.5, step - gap - 3, Math.max(0, cell - 4));
        }
      }
      const begins = i === first || rows[i - 1].epoch !== row.epoch || rows[i - 1].count !== row.count || rows[i - 1].legacy !== row.legacy;
      if (begins && x >= named) {
        const text = row.legacy ? 'imported' : `epoch ${row.epoch}: ${row.count}`;
        g.fillStyle = paint.text;
        g.fillText(text, Math.max(0, x), 12);
        named = Math.max(0, x) + g.measureText(text).width + 12;
      }
      if (x >= labeled && x >= 0) {
        g.fillStyle = paint.faint;
        g.fillText(row.name, x, floor + 15);
        labeled = x + g.measureText(row.name).width + 18;
      }
    }
    g.fillStyle = paint.faint;
    g.textAlign = 'right';
    for (let n = top / 2; n <= top; n += top / 2) {
      const text = String(n);
      const wide = g.measureText(text).width + 6;
      g.fillStyle = paint.back;
      g.globalAlpha = 0.8;
      g.fillRect(width - wide, floor - n * cell + 1, wide, 13);
      g.globalAlpha = 1;
      g.fillStyle = paint.faint;
      g.fillText(text, width - 3, floor - n * cell + 11);
    }
    g.textAlign = 'left';
  }

  // drawCell draws a cell that is not known to be unhealthy. It is hatched if its size is unknown, and
  // only has an outline if it is empty.
  function drawCell(g, color, shade, x, y, width, tall) {
    if (shade === emptyShade) {
      g.strokeStyle = color;
      g.lineWidth = 1;
      g.strokeRect(x + 0.5, y + 0.5, width - 1, Math.max(0, tall - 1));
      return;
    }
    g.fillStyle = shade === unknownShade ? hatchOf(g, color) : color;
    g.globalAlpha = opacities[shade] ?? 1;
    g.fillRect(x, y, width, tall);
    if (shade === overShade) {
      g.fillStyle = paint.text;
      g.globalAlpha = overlay;
      g.fillRect(x, y, width, tall);
    }
    g.globalAlpha = 1;
  }

  // hatchOf returns a pattern of diagonal lines.
  function hatchOf(g, color) {
    if (!paint.hatches.has(color)) {
      const side = 5;
      const tile = h('canvas', { width: side, height: side });
      const pen = tile.getContext('2d');
      pen.fillStyle = color;
      for (let i = 0; i < 2 * side; i++) pen.fillRect(i % side, (2 * side - (i % side) - Math.floor(i / side)) % side, 1, 1);
      paint.hatches.set(color, g.createPattern(tile, 'repeat'));
    }
    return paint.hatches.get(color);
  }

  // drawProblem draws an unhealthy cell. Large cells differ in shape as well as in color: a leaderless
  // cell is crossed out, an under-replicated cell is half empty, and a cell below the minimum ISR is
  // three quarters empty.
  function drawProblem(g, name, x, y, width, tall) {
    g.fillStyle = paint[name];
    g.fillRect(x, y, width, tall);
    const size = Math.min(width, tall, 24) / 4;
    if (size < 1.5) return;
    g.fillStyle = g.strokeStyle = paint.back;
    if (name !== 'leaderless') {
      g.fillRect(x + 1.5, y + 1.5, width - 3, tall * (name === 'below-min-isr' ? 0.75 : 0.5) - 1.5);
      return;
    }
    g.lineWidth = 1.5;
    g.beginPath();
    for (const d of [size, -size]) {
      g.moveTo(x + width / 2 - size, y + tall / 2 - d);
      g.lineTo(x + width / 2 + size, y + tall / 2 + d);
    }
    g.stroke();
  }

  function line(g, x, y, width) {
    g.beginPath();
    g.moveTo(x, Math.round(y) + 0.5);
    g.lineTo(x + width, Math.round(y) + 0.5);
    g.stroke();
  }

  // drawOverview fits all rows into the page width. If several rows map to the same pixel, it draws
  // the tallest row. A stripe along the top marks the rows that have unhealthy buckets.
  function drawOverview() {
    const width = scroller.clientWidth;
    const tall = 36;
    const g = context(all, width, tall);
    let most = 1;
    for (const row of rows) most = Math.max(most, row.count);
    for (let x = 0; x < width; x++) {
      const end = Math.max(Math.floor((x * rows.length) / width) + 1, Math.floor(((x + 1) * rows.length) / width));
      let highest = rows[Math.floor((x * rows.length) / width)];
      for (let i = Math.floor((x * rows.length) / width); i < end; i++) if (rows[i].count > highest.count) highest = rows[i];
      g.fillStyle = failover.active ? paint.unknown : colorOf(highest);
      const bar = Math.max(2, (highest.count / most) * (tall - 6));
      g.fillRect(x, tall - 3 - bar, 1, bar);
    }
    for (const name of problemNames.toReversed()) { // the worst problem is drawn last
      g.fillStyle = paint[name];
      rows.forEach((row, i) => {
        if (row.problems && [...row.problems.values()].includes(name)) g.fillRect(Math.floor((i * width) / rows.length), 0, Math.max(2, width / rows.length), 6);
      });
    }
  }

  function at(event) {
    const box = canvas.getBoundingClientRect();
    const row = rows[Math.floor((event.clientX - box.left + scroller.scrollLeft) / step)];
    const bucket = Math.floor((above + height - (event.clientY - box.top)) / (height / scale()));
    return { row, bucket: row && bucket >= 0 && bucket < row.count ? bucket : -1 };
  }

  function choose(i, bucket = -1) {
    const row = rows[Math.max(0, Math.min(rows.length - 1, i))];
    if (!row) return;
    chosen = row.name;
    marked = { bucket, count: row.count };
    canvas.setAttribute('aria-label', `Partition ${row.name}: ${plural(row.count, 'bucket')}, layout epoch ${row.epoch}, size ${sizes.rowText(row)}. Use the arrow keys to select another partition.`);
    select(row);
    draw();
  }

  // reveal scrolls to a row if it is not visible.
  function reveal(i) {
    const x = i * step;
    if (x < scroller.scrollLeft || x + step > scroller.scrollLeft + scroller.clientWidth) scroller.scrollLeft = x - scroller.clientWidth / 2;
  }

  canvas.onpointermove = (event) => { const { row, bucket } = at(event); hover(row, bucket, event); };
  canvas.onpointerleave = () => hover(null);
  canvas.onclick = (event) => { const { row, bucket } = at(event); if (row) choose(rows.indexOf(row), bucket); };
  canvas.onkeydown = (event) => {
    const i = rows.findIndex((r) => r.name === chosen);
    const page = Math.max(1, Math.floor(scroller.clientWidth / step) - 1);
    const to = { ArrowLeft: i - 1, ArrowRight: i + 1, PageUp: i - page, PageDown: i + page, Home: 0, End: rows.length - 1 }[event.key];
    if (to === undefined || event.ctrlKey || event.metaKey || event.altKey) return;
    event.preventDefault();
    const j = Math.max(0, Math.min(rows.length - 1, to));
    reveal(j);
    choose(j);
  };
  const drag = (event) => {
    if (!event.buttons) return;
    const place = (event.clientX - overview.getBoundingClientRect().left) / scroller.clientWidth;
    scroller.scrollLeft = place * rows.length * step - scroller.clientWidth / 2;
  };
  overview.onpointerdown = (event) => { overview.setPointerCapture(event.pointerId); drag(event); };
  overview.onpointermove = drag;
  scroller.addEventListener('scroll', () => { hover(null); draw(); }, { passive: true, signal });
  addEventListener('theme', () => { paint = null; redraw(); }, { signal });
  const resizes = new ResizeObserver(redraw);
  resizes.observe(scroller);
  signal.addEventListener('abort', () => resizes.disconnect());

  return {
    root,
    draw,
    hasSelection: () => chosen !== null,
    visibleRows: () => rows.slice(...visible()),
    // show replaces the rows. If the chart was scrolled to the end, it stays there.
    show(next) {
      if (!rows.length && next.length) step = Math.max(step, Math.min(widest, Math.floor(scroller.clientWidth / next.length))); // use wide bars if there are few rows
      const atEnd = scroller.scrollLeft + scroller.clientWidth >= rows.length * step - step;
      rows = next;
      extent.style.width = `${rows.length * step}px`;
      if (atEnd) scroller.scrollLeft = rows.length * step;
      canvas.setAttribute('aria-label', `${plural(rows.length, 'partition')} as bars of buckets. Use the arrow keys to select a partition.`);
      redraw();
    },
    // choose selects row i and scrolls to it. If a bucket is given, it also highlights that bucket.
    // It does nothing if i is -1.
    choose(i, bucket) {
      if (i < 0) return;
      reveal(i);
      choose(i, bucket);
    },
    // zoom scales the width of the bars, keeping the middle bar in place.
    zoom(factor) {
      const middle = (scroller.scrollLeft + scroller.clientWidth / 2) / step;
      step = Math.max(4, Math.min(widest, step * factor));
      extent.style.width = `${rows.length * step}px`;
      scroller.scrollLeft = middle * step - scroller.clientWidth / 2;
      draw();
    },
  };
}
