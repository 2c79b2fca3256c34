// Tablet servers view: buckets, leases and rebalance progress.

import { get, pages, stale } from './api.js';
import { need, page } from './data.js';
import { badge, fact, h, placeholder, searchField, show, table } from './element.js';
import { count, moment, plural, span } from './format.js';
import { openUnhealthyBuckets, serverState } from './health.js';

const shownServers = 500;
const shownMoves = 6;

export function openServers({ root, signal }) {
  const names = new Map(); // table paths and partition names, by ID
  const search = searchField('Filter by ID, rack or address', 'Filter servers by ID, rack or address', render);
  const overview = h('div');
  const list = h('div');
  const source = need({ signal, every: 5000, read: readServers, render }); // the node scans all buckets for each request
  const rebalance = need({ signal, read: readRebalance, render });
  root.append(h('div.toolbar', null, h('h1', null, 'Tablet servers'), search), overview, list, openUnhealthyBuckets(signal));

  // readServers reads the lease clock together with the servers, so that the age of a lease is right.
  async function readServers(s) {
    const all = await Array.fromAsync(pages('/v1/servers', { ...stale, bucket_counts: true }, s));
    const status = await get('/v1/cluster', stale, s);
    return { status, servers: all.flatMap((p) => p.servers.map((server, i) => ({ ...server, ...p.bucket_counts[i] }))) };
  }

  async function readRebalance(s) {
    const response = await get('/v1/rebalance', stale, s);
    await loadNames(names, inFlight(response), s);
    return response;
  }

  function render() {
    if (!source.value) {
      show(overview);
      show(list, placeholder(source));
      return;
    }
    const { servers, status } = source.value;
    show(overview, servers.length > 0 && facts(servers, Number(status.counts.unassigned)), moves(rebalance, names));
    const part = search.value.trim().toLowerCase();
    const found = part ? servers.filter((s) => [s.server_id, s.rack, ...s.listeners].some((t) => String(t).toLowerCase().includes(part))) : servers;
    show(list,
      servers.length === 0 && h('p.empty', null, 'No tablet servers are registered. Tables still work: Stave routes rows to buckets, but does not assign buckets to servers. See ',
        h('code', null, 'examples/sharedlog'), ' for an example server.'),
      servers.length > 0 && found.length === 0 && h('p.empty', null, 'No servers match the filter.'),
      found.length > 0 && h('section', null, h('h2', null, 'Servers'), racks(found, Number(status.cluster.lease_clock_ms))),
      found.length > shownServers && h('p.note', null, `Showing the first ${count(shownServers)} of ${count(found.length)} servers. Use the filter to find others.`));
  }
}

function facts(servers, unassigned) {
  const sum = (name) => servers.reduce((n, s) => n + s[name], 0);
  const live = servers.filter((s) => s.live).length;
  const inState = (label, ...states) => {
    const n = servers.filter((s) => states.includes(serverState(s))).length;
    return n > 0 && fact(label, count(n));
  };
  return h('dl.facts', null, fact('Live leases', `${count(live)} of ${count(servers.length)}`),
    inState('Live but tagged offline', 'temporary-offline', 'permanent-offline'), inState('Draining', 'draining'), fact('Racks', count(new Set(servers.map((s) => s.rack)).size)),
    fact('Bucket leaders', count(sum('leaders'))), fact('Replicas', count(sum('replicas'))), fact('Unassigned', count(unassigned)));
}

function racks(servers, lease) {
  const groups = Map.groupBy(servers.slice(0, shownServers), (s) => s.rack);
  const most = { leaders: Math.max(1, ...servers.map((s) => s.leaders)), replicas: Math.max(1, ...servers.map((s) => s.replicas)) };
  const bar = (label, n, top) => h('td.load', { 'data-label': label }, h('span.meter', { '--part': (n / top).toFixed(3) }), h('span', null, count(n)));
  return h('table.stacked', null,
    h('thead', null, h('tr', null, ['Server', 'State', 'Leaders', 'Replicas', 'Lease', 'Address'].map((t) => h('th', null, t)))),
    [...groups].sort(([a], [b]) => (a < b ? -1 : 1)).map(([rack, members]) => h('tbody', { 'data-key': `rack ${rack}` },
      h('tr.rack', null, h('th', { scope: 'rowgroup', colspan: 2 }, rack ? `Rack ${rack}` : 'No rack', h('span.note', null, ` ${plural(members.length, 'server')}`)),
        ['leaders', 'replicas'].map((k) => h('td', null, `${count(members.reduce((n, s) => n + s[k], 0))} ${k}`)), h('td', { colspan: 2 })),
      members.map((s) => h('tr', { 'data-key': s.server_id },
        h('td', { 'data-label': 'Server' }, h('b', null, s.server_id)), h('td', { 'data-label': 'State' }, state(s)),
        bar('Leaders', s.leaders, most.leaders), bar('Replicas', s.replicas, most.replicas),
        h('td', { 'data-label': 'Lease' }, leaseText(s, lease)),
        h('td', { 'data-label': 'Address' }, h('code', null, s.listeners.join(', '))))))));
}

function leaseText(s, leaseClock) {
  if (!s.live) return 'expired';
  const renewed = page.isStale ? '' : `renewed ${span(Math.max(0, leaseClock - Number(s.renew_time_ms)))} ago, `;
  return `${renewed}TTL ${span(Number(s.ttl_ms))}`;
}

function state(s) {
  const text = serverState(s);
  return badge({ live: 'good', expired: 'bad' }[text] ?? 'warn', text);
}

const outcomes = {
  REBALANCE_STATUS_RUNNING: 'is running', REBALANCE_STATUS_COMPLETED: 'is complete', REBALANCE_STATUS_FAILED: 'failed',
  REBALANCE_STATUS_CANCELED: 'was canceled', REBALANCE_STATUS_TIMED_OUT: 'timed out',
};

// inFlight returns the moves that are copying data or have a problem.
function inFlight({ rebalance: plan, phases, problems }) {
  return (plan?.moves ?? []).map((move, i) => ({ ...move, problem: problems[i], copies: phases[i] === 'MOVE_PHASE_COPYING' })).filter((m) => m.copies || m.problem);
}

// loadNames looks up the names of the tables and partitions that the first moves in the list refer
// to.
async function loadNames(names, list, signal) {
  const unknown = list.slice(0, shownMoves).filter(({ bucket: b }) => !names.has(`${b.table_id}/${b.partition_id}`));
  if (unknown.length === 0) return;
  for await (const { tables } of pages('/v1/tables', { ...stale, summary: true }, signal)) for (const t of tables) names.set(t.table_id, t.path);
  for (const { bucket: b } of unknown) {
    const path = names.get(b.table_id) ?? `table ${b.table_id}`;
    names.set(`${b.table_id}/${b.partition_id}`, path);
    if (b.partition_id === undefined || !names.has(b.table_id)) continue;
    const layout = await get(`/v1/tables/${encodeURIComponent(path)}/layout`, { ...stale, partition_ids: b.partition_id }, signal);
    names.set(`${b.table_id}/${b.partition_id}`, `${path} ${layout.partitions[0]?.name ?? ''}`);
  }
}

function moves(source, names) {
  const head = h('h2', null, 'Rebalance');
  const response = source.value;
  if (!response) return h('section', null, head, placeholder(source)); // it needs another permission than the servers
  const plan = response.rebalance;
  if (!plan) return h('section', null, head, h('p.empty', null, 'No rebalance has run yet. Use ', h('code', null, 'stave rebalance plan'), ' to preview one and ', h('code', null, 'stave rebalance apply'), ' to start it.'));
  const running = plan.status === 'REBALANCE_STATUS_RUNNING';
  const phase = (i) => (running ? response.phases[i] : plan.moves[i].done ? 'MOVE_PHASE_DONE' : 'MOVE_PHASE_WAITING');
  const n = { MOVE_PHASE_DONE: 0, MOVE_PHASE_COPYING: 0, MOVE_PHASE_WAITING: 0, MOVE_PHASE_DROPPED: 0 };
  plan.moves.forEach((_, i) => n[phase(i)]++);
  const total = Math.max(1, plan.moves.length);
  const rest = n.MOVE_PHASE_WAITING > 0 && (running ? `, ${count(n.MOVE_PHASE_WAITING)} waiting` : `, ${count(n.MOVE_PHASE_WAITING)} not executed`);
  const open = inFlight(response);
  return h('section', null, head,
    h('p', null, `The rebalance from ${moment(plan.start_time_ms)} ${outcomes[plan.status] ?? 'has not started'}: ${count(n.MOVE_PHASE_DONE)} of ${plural(plan.moves.length, 'move')} done`,
      running && `, ${count(n.MOVE_PHASE_COPYING)} copying data`, rest, '.'),
    h('div.progress', { role: 'img', 'aria-label': `${Math.round((100 * n.MOVE_PHASE_DONE) / total)}% done` },
      h('span.done', { '--part': n.MOVE_PHASE_DONE / total }), h('span.copying', { '--part': n.MOVE_PHASE_COPYING / total })),
    open.length > 0 && table(['Bucket', 'Table', 'From servers', 'To servers', ''], open.slice(0, shownMoves).map(({ bucket: b, from, to, problem }) => [
      `${b.partition_id} ${b.bucket}`, b.bucket, names.get(`${b.table_id}/${b.partition_id}`) ?? '…', from.join(', '), to.join(', '), h('span.warn', null, problem)])),
    open.length > shownMoves && h('p.note', null, `and ${plural(open.length - shownMoves, 'more move')}`));
}
