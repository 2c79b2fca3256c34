// Table view: partitions over time, the buckets of the selected partition, and row routing.

import { bind, parameter, setParameters } from './address.js';
import { epochColor, openBars } from './bars.js';
import { openBuckets } from './buckets.js';
import { need } from './data.js';
import { openDropped } from './dropped.js';
import { fact, h, placeholder, searchField, show } from './element.js';
import { count, plural, staveCommand } from './format.js';
import { failover, problemNames } from './health.js';
import { followPartitions, readReshard } from './partitions.js';
import { openRoute } from './route.js';
import { schema } from './schema.js';
import { openSizes } from './sizes.js';

export function openTable({ root, signal, cluster, argument: path }) {
  const url = `/v1/tables/${encodeURIComponent(path)}`;
  let table = null;
  let all = [];
  let rows = []; // the rows that match the filter, in the chosen order
  let isRestored = false; // whether the partition in the address has been scrolled into view

  const partitions = need({ signal, every: 0, read: (s, publish) => followPartitions(path, s, publish), render });
  const resharding = () => all.filter((r) => r.reshard).slice(0, maxReshards);
  const reshards = need({ signal, every: 1000, render: showSizes, async read(s) {
    if (resharding().length === 0) return null;
    return new Map(await Promise.all(resharding().map(async (r) => [r.id, await readReshard(path, r, s)])));
  } });
  const sizes = openSizes({ path, signal, visibleRows: () => [...bars.visibleRows(), ...buckets.chosenRows()], changed: showSizes });
  const buckets = openBuckets(url, signal, sizes);
  const bars = openBars({ signal, sizes, select, hover: buckets.hover });
  const route = openRoute(url, signal, (name, bucket) => bars.choose(rows.findIndex((r) => !r.id || r.name === name), bucket));
  const dropped = openDropped(signal, { database: path.split('.')[0] }, (name) => name === path || name.startsWith(`${path} `));
  const about = h('div', null, heading(path));
  const loading = h('div', { role: 'status' });
  const message = h('div', { role: 'status' });
  const legend = h('div.legend');
  const shades = h('div.shades');
  const review = h('dl.steps.review');
  const filter = searchField('Filter, e.g. 2026-12', 'Filter partitions by name', arrange);
  const jump = h('input', { type: 'text', placeholder: 'Go to a partition', 'aria-label': 'Go to the first partition with this prefix', spellcheck: 'false' });
  const order = bind('order', h('select', { 'aria-label': 'Order' }, h('option', { value: 'created' }, 'by creation'), h('option', { value: 'name' }, 'by name')), arrange);
  const zoom = (sign, label, factor) => h('button', { type: 'button', 'aria-label': label, title: label, onclick: () => bars.zoom(factor) }, sign);
  const toolbar = h('form.toolbar', { onsubmit: goTo }, filter, h('span.pair', null, jump, h('button', { type: 'submit' }, 'Go')), order, zoom('−', 'Narrower bars', 0.7), zoom('+', 'Wider bars', 1.4));
  const columns = h('div.columns', null, buckets.root, route.root);
  const definition = h('div.columns.schema');
  toolbar.hidden = columns.hidden = bars.root.hidden = true; // hidden until the first page is read
  root.append(about, review, loading, message, toolbar, legend, shades, bars.root, buckets.tip, columns, dropped.root, definition);

  cluster.follow(signal, () => {
    const was = failover.active;
    failover.active = Number(cluster.source.value?.counts.failing_over_servers) > 0;
    if (was !== failover.active) arrange();
  });

  function render() {
    ({ table = null, rows: all = [] } = partitions.value ?? {});
    sizes.setTable(table);
    show(definition, table && schema(table));
    show(loading, placeholder(partitions) ?? (!partitions.value.isWhole && h('p.note', null, `Loaded ${plural(all.length, 'partition')}, loading more…`)));
    if (table) route.suggest(table, all);
    arrange();
  }

  // arrange filters, orders and shows the rows.
  function arrange() {
    rows = filter.value.trim() ? all.filter((r) => matches(table, r, filter.value, 'includes')) : all;
    if (order.value === 'name') rows = rows.toSorted((a, b) => (a.name < b.name ? -1 : 1));
    toolbar.hidden = !all.length || !table.partition_keys.length;
    columns.hidden = !all.length;
    bars.root.hidden = !rows.length;
    bars.show(rows);
    showSelection();
    showSizes();
    show(legend, table && (rows.length ? [problems(rows, bars.choose), epochs(rows, bars.choose)] : emptyMessage(table, all)));
  }

  function select(row) {
    setParameters({ partition: row.id ? row.name : wholeTable });
    showSelection();
  }

  // showSelection finds the partition by its name, so that it follows a reshard, a drop and an undrop.
  function showSelection() {
    const name = parameter('partition');
    const isSelected = (r) => (r.id ? r.name : wholeTable) === name;
    buckets.choose(all.find(isSelected), partitions.value?.isWhole ? name : '');
    if (isRestored || !rows.some(isSelected)) return;
    isRestored = true;
    if (!bars.hasSelection()) bars.choose(rows.findIndex(isSelected));
  }

  // showSizes updates everything that contains a size or the progress of a reshard.
  function showSizes() {
    show(about, heading(path), table && [table.comment && h('p.note', null, table.comment), facts(table, all, rows, sizes, reshards.value)]);
    show(review, table && sizes.review());
    show(shades, rows.length > 0 && sizes.legend());
    buckets.render();
    bars.draw();
  }

  function goTo(event) {
    event.preventDefault();
    const name = jump.value.trim();
    const i = name ? rows.findIndex((r) => matches(table, r, name, 'startsWith')) : -1;
    show(message, name && i < 0 && h('p.note', null, `No displayed partition starts with ${name}.`));
    bars.choose(i);
  }
}

// wholeTable is the name in the address for the buckets of a table without partitions.
const wholeTable = 'all';

// matches compares a partition with a part of its name, or with KEY=VALUE pairs as the CLI prints them. The method is that
// of a string.
function matches(table, row, text, method) {
  const typed = text.trim().toLowerCase();
  const name = row.name.toLowerCase();
  if (!typed.includes('=')) return name[method](typed);

  const pairs = name.split('$').map((value, i) => `${table.partition_keys[i]?.toLowerCase()}=${value}`);
  return typed.split(/[\s,/]+/).every((word) => pairs.some((pair) => pair[method](word)));
}

const heading = (path) => h('h1', null, h('a', { href: '#/tables' }, 'Tables'), ' / ', path);

const maxReshards = 5; // the number of running reshards that are shown, and of finished ones

// copiedRecords estimates the progress of one bucket. Within the state, its rows stand for records.
const copiedRecords = (c) => (c.part === 'COPY_PART_LOG' ? Number(c.copied) : Math.min(Number(c.state_rows), Number(c.copied)));

function reshardText({ bucket_count: target, successor, seal, copies, failed, obstacle }) {
  const sum = (value) => copies.reduce((total, c) => total + value(c), 0);
  const percent = Math.floor(100 * sum(copiedRecords) / Math.max(sum((c) => Number(c.end)), 1));
  let phase = failed ? 'failed' : 'waiting';
  if (successor) phase = Number(seal) > 0 ? 'switching' : `${percent}% copied`;
  return `to ${plural(target, 'bucket')}, ${phase}${obstacle ? `; ${obstacle}` : ''}`;
}

function facts(table, all, rows, sizes, reshards) {
  return h('dl.facts', null,
    table.partition_keys.length > 0 && [
      fact('Partitions', rows.length < all.length ? `${count(rows.length)} of ${count(all.length)}` : count(all.length)),
      fact('New partitions get', plural(table.bucket_count, 'bucket')), fact('Partitioned by', table.partition_keys.join(', '))],
    Boolean(table.pending_rescale) && fact('Pending rescale', `to ${plural(table.pending_rescale.buckets, 'bucket')}`),
    all.filter((r) => r.reshard).slice(0, maxReshards).map((r) => fact(r.id ? `Reshard of ${r.name}` : 'Reshard', reshardText(reshards?.get(r.id) ?? r.reshard))),
    all.filter((r) => r.origin).slice(-maxReshards).map((r) => fact(r.id ? `Resharded ${r.name}` : 'Resharded', `from ${count(r.origin.bucket_count)} to ${plural(r.count, 'bucket')}`)),
    fact('Total buckets', count(all.reduce((sum, r) => sum + r.count, 0))), fact('Layout epoch', count(table.layout_epoch)),
    fact('Bucket key', table.bucket_keys.join(', ') || 'none'), fact('Replicas', count(table.replication_factor)), sizes.facts());
}

// problems returns a button for each kind of unhealthy bucket, and one for the buckets whose health is
// unknown during a failover. Clicking a button calls goTo with the first row that has such a bucket.
function problems(rows, goTo) {
  const button = (name, first, text) => h(`button.epoch.${name}`, { type: 'button', title: 'Go to the first', onclick: () => goTo(first) }, text);
  const unknownIn = (r) => (failover.active ? r.count - (r.problems?.size ?? 0) : 0);
  const unknown = rows.reduce((sum, r) => sum + unknownIn(r), 0);
  const buttons = problemNames.map((name) => {
    let first = -1;
    let total = 0;
    rows.forEach((row, i) => row.problems?.forEach((found) => {
      if (found === name && total++ === 0) first = i;
    }));
    return total > 0 && button(name, first, `${unknown > 0 ? 'at least ' : ''}${plural(total, `${name} bucket`)}`);
  });
  return [buttons, unknown > 0 && button('unknown', rows.findIndex((r) => unknownIn(r) > 0), `${plural(unknown, 'bucket')} of unknown health, failover in progress…`)];
}

// epochs returns a button for each of the latest layouts. An epoch does not imply a bucket count, so
// a layout is a pair of them. Clicking a button calls goTo with the first row of that layout.
function epochs(rows, goTo) {
  const found = new Map();
  rows.forEach(({ epoch, legacy, count: size }, i) => {
    if (legacy) return;
    const layout = `${epoch} ${size}`;
    if (found.has(layout)) found.get(layout).partitions++;
    else found.set(layout, { epoch, first: i, size, partitions: 1 });
  });
  return [...found.values()].sort((a, b) => a.epoch - b.epoch).slice(-8).map(({ epoch, first, size, partitions }) => h('button.epoch', {
    type: 'button', '--color': epochColor(epoch), title: `${plural(partitions, 'partition')}; go to the first`, onclick: () => goTo(first),
  }, `epoch ${epoch}: ${plural(size, 'bucket')}`));
}

function emptyMessage(table, all) {
  if (all.length) return h('p.empty', null, 'No partitions match the filter.');
  return h('p.empty', null, `There are no partitions yet. The first one will have ${plural(table.bucket_count, 'bucket')}: `,
    h('code', null, staveCommand('partition create', [table.path, ...table.partition_keys.map((k) => `${k}=VALUE`)])));
}
