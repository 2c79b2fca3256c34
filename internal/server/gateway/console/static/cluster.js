// Cluster view: the verdict, the nodes, and the activity in the last hour.

import { get, nodeURL } from './api.js';
import { chart } from './chart.js';
import { need, page } from './data.js';
import { badge, fact, h, placeholder, show, table } from './element.js';
import { bytes, clock, count, plural, rate, span } from './format.js';
import { findingKind, findingText, verdictKind } from './health.js';

export function openCluster({ root, signal, cluster }) {
  const activity = need({ signal, every: 5000, read: (s) => get('/v1/cluster/activity', {}, s), render });
  cluster.follow(signal, render);

  function render() {
    const status = cluster.source.value;
    show(root, placeholder(cluster.source) ?? [verdict(status), facts(status), placeholder(activity) ?? charts(activity.value), nodes(status, activity.value)]);
  }
}

// verdict shows what 'stave health' prints for this node.
function verdict({ verdict: v, planned_actions: actions }) {
  const finding = (f) => h('li', null, badge(findingKind(f), h('code', null, f.code)), ' ', findingKind(f) === 'note' && 'advice: ', findingText(f));
  return h('section.verdict', { 'data-key': 'verdict' },
    h('h1', null, badge(verdictKind(v), v.healthy ? 'Healthy' : 'Unhealthy'), ' ', h('span.note', null, page.isStale && 'last seen: ', v.summary)),
    h('ul.findings', null, v.findings.map(finding), actions.map((text) => h('li.note', null, `next: ${text}`))));
}

function facts({ header, cluster, counts }) {
  return h('dl.facts', null,
    fact('Leader', header.leader?.node_id || 'none'), fact('Term', count(cluster.term)), fact('Revision', count(header.revision)),
    fact('Tables', count(counts.tables)), fact('Partitions', count(counts.partitions)), fact('Tablet servers', count(counts.servers)),
    counts.servers !== '0' && [fact('Leaderless buckets', count(counts.leaderless_buckets)), fact('Under-replicated', count(counts.under_replicated_buckets))],
    fact('Keys', count(counts.keys)), fact('Clients', count(counts.clients)),
    counts.znodes !== '0' && [fact('Znodes', count(counts.znodes)), fact('ZooKeeper sessions', count(counts.zookeeper_sessions))]);
}

const slots = 360;

// lastHour merges the matching intervals of all members. If the add argument is true, it sums their
// values. Otherwise, all members count the same events, and it takes the maximum, so that a stalled
// member hides nothing. Elections must be exact, but a member that was isolated or restarted counts
// them late. Going back in time, its surplus is therefore carried to earlier intervals.
export function lastHour(activity, name, add) {
  const exact = name === 'elections';
  const members = activity.members.filter((m) => Number(m.end_time_ms) > 0);
  const end = Math.max(...members.map((m) => Number(m.end_time_ms)));
  const values = [];
  const series = members.map((m) => ({
    counts: m[name].toReversed(), late: Math.round((end - Number(m.end_time_ms)) / activity.interval_ms), surplus: 0,
  }));
  for (let at = 0; at < slots; at++) { // number of intervals before the end time
    let present = series.filter((s) => s.counts[at - s.late] !== undefined);
    if (present.length === 0) continue;
    // A member's first interval is incomplete, so prefer members that were already running.
    const running = present.filter((s) => at - s.late < s.counts.length - 1);
    if (exact && running.length > 0) present = running;
    const counts = present.map((s) => s.counts[at - s.late] + s.surplus);
    values[at] = add ? counts.reduce((a, b) => a + b) : (exact ? Math.min : Math.max)(...counts);
    if (exact) present.forEach((s, i) => { s.surplus = counts[i] - values[at]; });
  }
  return { end, values: Array.from(values, (v) => v ?? 0).reverse() };
}

function charts(activity) {
  if (!activity?.members.some((m) => Number(m.end_time_ms) > 0)) {
    return h('p.empty', { 'data-key': 'charts' }, 'Nodes count writes, reads and elections in memory. The first measurements appear ten seconds after a node starts.');
  }
  const step = activity.interval_ms;
  const perSecond = (v) => rate((v * 1000) / step);
  const speed = (title, name, add) => {
    const { end, values } = lastHour(activity, name, add);
    return chart({ title, summary: `${perSecond(values.at(-1))} ${page.isStale ? `at ${clock(end)}` : 'now'}`, values, end, step, text: perSecond });
  };
  const { end, values } = lastHour(activity, 'elections', false);
  const held = values.reduce((a, b) => a + b, 0);
  return h('section.charts', { 'data-key': 'charts' },
    speed('Writes', 'writes', false), speed('Reads', 'reads', true),
    chart({ title: 'Elections', summary: `${held || 'none'} in ${page.isStale ? '' : 'the last '}${span(values.length * step)}`, values, end, step, text: (v) => plural(v, 'election'), bars: true }));
}

function nodes(status, activity) {
  const behind = Number(status.header.revision);
  const newest = Math.max(behind, ...status.members.map((m) => Number(m.applied_revision ?? 0)));
  const rows = status.members.map((m) => {
    const { node_id: id, http_address: http, api_address: api, raft_address: raft, build } = m.member;
    const a = m.reachable ? activity?.members.find((x) => x.node_id === id) : null;
    const speed = (list) => (a?.reachable && list?.length && !page.isStale ? rate((list.at(-1) * 1000) / activity.interval_ms) : '–');
    return [id,
      [http && id !== status.node_id ? h('a', { href: nodeURL(m.member) }, id) : id, id === status.node_id && h('span.note', null, ' this node')],
      m.leader ? h('b', null, 'leader') : m.role === 'MEMBER_ROLE_VOTER' ? 'follower' : 'non-voter',
      state(m, newest), disk(a), speed(a?.writes), speed(a?.reads), h('code', null, api || raft), build || '–'];
  });
  return h('section', null, h('h2', null, 'Nodes'), table(['Node', 'Role', 'State', 'Disk', '#Writes', '#Reads', 'Address', 'Build'], rows));
}

// state returns a badge for the state of a node.
function state(m, newest) {
  if (!m.reachable) return badge('bad', 'unreachable');
  const lag = newest - Number(m.applied_revision ?? 0);
  if (!m.leader && m.last_contact_ms === undefined) return badge('warn', 'no leader contact');
  if (Number(m.last_contact_ms) > 3000) return badge('warn', `last leader contact ${span(Number(m.last_contact_ms))} ago`);
  if (lag > 1000) return badge('warn', `${plural(lag, 'write')} behind`);
  return badge('good', lag > 0 ? `${plural(lag, 'write')} behind` : 'up to date');
}

function disk(a) {
  const size = Number(a?.disk_size ?? 0);
  if (!size) return '–';
  const used = 1 - Number(a.disk_free) / size;
  return h('span.disk', { title: `${bytes(size)} total` }, h('span.meter', { class: used > 0.9 ? 'meter full' : 'meter', '--part': used.toFixed(3) }), `${bytes(Number(a.disk_free))} free`);
}
