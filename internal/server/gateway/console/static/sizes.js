// Reads the sizes of a table and its buckets, and describes them. Sizes are not replicated, so a watch
// does not report their changes, and they are polled.

import { get, stale } from './api.js';
import { need } from './data.js';
import { fact, h } from './element.js';
import { bytes, count, plural } from './format.js';

const refreshInterval = 5000;
const checkInterval = 250; // how soon the bars that were scrolled into view get their sizes
const maxRequests = 8; // per check
const maxPageBuckets = 16_384;

// The shades of a bucket. The ones between empty and over index the steps.
export const unknownShade = -2;
export const emptyShade = -1;
// steps has the largest size of each shade, as a part of the full scale.
const steps = [0.25, 0.5, 0.75, 1];
export const overShade = steps.length;
// opacities has the opacity of each step, and overlay is how much of the text color covers overShade.
export const opacities = [0.3, 0.5, 0.75, 1];
export const overlay = 0.55;

const units = { '': 1, b: 1, kb: 1e3, mb: 1e6, gb: 1e9, tb: 1e12, kib: 2 ** 10, mib: 2 ** 20, gib: 2 ** 30, tib: 2 ** 40 };

// targetOf returns the target bucket size of a table in bytes, or 0 if it has none.
function targetOf(table) {
  const [, number, unit] = table?.properties['table.bucket.target-size']?.toLowerCase().match(/(\d+)\s*([a-z]*)/) ?? [];
  return number ? number * units[unit] : 0;
}

// openSizes polls the size of a table, and those of the buckets in visibleRows(). It calls changed()
// when it has read some.
export function openSizes({ path, signal, visibleRows, changed }) {
  const url = `/v1/tables/${encodeURIComponent(path)}`;
  const known = new Map(); // by row ID: { buckets, readAt }, where a negative size is unknown
  let target = 0;

  const hasSizes = () => Number(total.value?.known_buckets) > 0;
  const fullScale = () => 2 * target || Number(total.value.largest_bucket_bytes);
  const readTime = (row) => known.get(row.id)?.readAt ?? -Infinity;
  const sizeOf = (row, bucket) => (hasSizes() ? known.get(row.id)?.buckets[bucket] ?? -1 : -1);

  const total = need({ signal, every: refreshInterval, render: changed, read: (s) => get(`${url}/size`, stale, s) });

  let pagesRead = 0;
  need({ signal, every: checkInterval, render: changed, async read() {
    for (let requests = 0; requests < maxRequests && hasSizes(); requests++) {
      const due = visibleRows().filter((row) => performance.now() - readTime(row) >= refreshInterval);
      if (due.length === 0) break;
      await readPage(due);
      pagesRead++;
    }
    return pagesRead;
  } });

  // readPage reads the sizes of the row that has waited longest, and of those that follow it by name.
  async function readPage(due) {
    const first = due.reduce((a, b) => (readTime(b) < readTime(a) || (readTime(b) === readTime(a) && b.name < a.name) ? b : a));
    const store = (id, buckets) => known.set(id, { buckets, readAt: performance.now() });
    const found = first.id ? await readPartitions(first, due.length) : await readWholeTable(first);
    store(first.id, []); // in case it has been dropped
    for (const [id, buckets] of found) store(id, buckets);
  }

  async function readPartitions(first, wanted) {
    const limit = Math.min(wanted, Math.ceil(maxPageBuckets / first.count));
    const page = await get(`${url}/partitions`, { ...stale, compact: true, compact_schemas: true, sizes: true, from: first.name, limit }, signal);
    return page.partitions.map((p, i) => [p.partition_id, page.sizes[i].bucket_bytes.map(Number)]);
  }

  async function readWholeTable(row) {
    const page = await get('/v1/buckets', { ...stale, table: path, sizes: true, limit: row.count }, signal);
    const buckets = [];
    for (const b of page.buckets) buckets[b.bucket] = Number(b.size_bytes ?? -1);
    return [[row.id, buckets]];
  }

  function totalText() {
    if (!hasSizes()) return 'unknown';
    const unknown = Number(total.value.unknown_buckets);
    return [bytes(Number(total.value.known_bytes)), unknown > 0 && h('span.note', null, ` and ${plural(unknown, 'bucket')} of unknown size`)];
  }

  return {
    setTable(table) { target = targetOf(table); },

    // shadeOf returns the shade of a bucket. If no size of the table is known, as with a store that reports
    // none, the buckets have their full color.
    shadeOf(row, bucket) {
      if (!hasSizes()) return steps.length - 1;
      const size = sizeOf(row, bucket);
      if (size < 0) return unknownShade;
      if (size === 0) return emptyShade;
      const step = steps.findIndex((part) => size <= part * fullScale());
      if (step >= 0) return step;
      return target ? overShade : steps.length - 1; // a bucket can outgrow the summary
    },

    bucketText: (row, bucket) => (sizeOf(row, bucket) < 0 ? 'unknown' : bytes(sizeOf(row, bucket))),

    // shareText compares a bucket with the target. It returns '' if there is nothing to compare.
    shareText(row, bucket) {
      const size = sizeOf(row, bucket);
      return target && size > 0 ? ` (${count(Math.round((100 * size) / target))}% of the target)` : '';
    },

    rowText(row) {
      const sizes = Array.from({ length: row.count }, (_, bucket) => sizeOf(row, bucket));
      return sizes.some((size) => size < 0) ? 'unknown' : bytes(sizes.reduce((a, b) => a + b, 0));
    },

    facts: () => [fact('Size', totalText()), target > 0 && fact('Target bucket size', bytes(target))],

    // review returns the leader's sentences about the bucket count.
    review() {
      if (!total.value) return [];
      const lines = [['Decision', total.value.decision], ['Last automatic rescale', total.value.last_rescale], ...total.value.advice.map((text) => ['Advice', text])];
      return lines.filter(([, text]) => text).map(([name, text]) => [h('dt', null, name), h('dd', null, text)]);
    },

    legend() {
      if (!hasSizes()) return [];
      const key = (kind, text, opacity) => h(`span.shade.${kind}`, { '--opacity': opacity }, text);
      const limitText = (part) => `≤ ${bytes(part * fullScale())}${part * fullScale() === target ? ' (target)' : ''}`;
      return [h('span.note', null, 'Bucket size'), key('no-size', 'unknown'), key('no-rows', 'empty'),
        fullScale() > 0 && steps.map((part, i) => key('step', limitText(part), opacities[i])),
        target > 0 && key('over', `> ${bytes(fullScale())}`)];
    },
  };
}
