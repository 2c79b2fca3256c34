// Sessions view: locks and elections with their holders, and the sessions that own keys.

import { pages, stale } from './api.js';
import { need, page } from './data.js';
import { badge, h, placeholder, searchField, show, table } from './element.js';
import { count, exactName, plural, span } from './format.js';
import { keyLink } from './keys.js';

const shownRows = 300;
const shownKeys = 5;

export function openSessions({ root, signal, argument }) {
  const search = searchField('ID, name, key or znode', 'Filter sessions by ID, name, owner or key', render);
  search.value ||= argument;
  const list = h('div');
  const read = async (s) => (await Array.fromAsync(pages('/v1/sessions', stale, s))).flatMap((p) => p.sessions);
  const source = need({ signal, read, render });
  root.append(h('div.toolbar', null, h('h1', null, 'Sessions and locks'), search), list);

  function render() {
    const part = search.value.trim().toLowerCase();
    const isLink = part === argument && argument !== ''; // it names one session, while a typed number may also be a name
    const texts = (s) => [s.name, s.owner, claimants(s), ...s.keys, ...(s.zookeeper ? [hex(s), s.zookeeper.identities, ...s.zookeeper.ephemerals] : [])];
    const found = (source.value ?? []).filter((s) => s.session_id === part || (!isLink && texts(s).some((t) => t.toLowerCase().includes(part))));
    show(list, placeholder(source) ?? (found.length > 0 ? [locks(found), owners(found.filter((s) => !s.zookeeper)), zookeeper(found.filter((s) => s.zookeeper))]
      : h('p.empty', null, part ? 'No sessions match the filter.' : ['No session owns a key. Run ', h('code', null, 'stave lock NAME -- COMMAND'), ' to hold a lock.'])));
  }
}

const remaining = (s) => (page.isStale ? '–' : span(Number(s.remaining_ms)));

const more = (rows, noun) => rows.length > shownRows && h('p.note', null, `Showing the first ${count(shownRows)} of ${plural(rows.length, noun)}. Use the filter to find others.`);

// locks lists the claims on each lock and election in queue order, so the holder comes first.
function locks(sessions) {
  const claims = sessions.flatMap((s) => s.claims.map((c) => ({ ...c, session: s.session_id })))
    .sort((a, b) => a.name.localeCompare(b.name) || a.kind.localeCompare(b.kind) || Number(a.token) - Number(b.token));
  return claims.length > 0 && h('section.locks', { 'data-key': 'locks' }, h('h2', null, 'Locks and elections'),
    table(['Name', 'Kind', 'State', '#Session', '#Fencing token', 'Requested', 'Claimed by'], claims.slice(0, shownRows).map((c) => [c.key,
      h('b', null, exactName(c.name)), c.kind, c.held ? badge('good', 'held') : badge('warn', 'waiting'), c.session, c.token,
      `${span(Math.max(0, Date.now() - Number(c.update_time_ms)))} ago`, h('code', null, exactName(c.value))])),
    more(claims, 'claim'));
}

// claimants lists the distinct values of a session's claims. A lock's value names a host and a process.
const claimants = (s) => [...new Set(s.claims.map((c) => exactName(c.value)))].filter(Boolean).join('; ');

function owners(sessions) {
  return sessions.length > 0 && h('section', { 'data-key': 'sessions' }, h('h2', null, 'Sessions'),
    table(['#Session', 'Name', 'Claimed by', 'Owner', 'TTL', 'Expires in', 'Keys'], sessions.slice(0, shownRows).map((s) => [s.session_id,
      s.session_id, exactName(s.name) || '–', h('code', null, claimants(s) || '–'), exactName(s.owner) || '–', span(Number(s.ttl_ms)), remaining(s),
      h('span', null, s.keys.slice(0, shownKeys).map((key, i) => [i > 0 && ', ', keyLink(key)]), s.keys.length > shownKeys && ` and ${count(s.keys.length - shownKeys)} more`)])),
    more(sessions, 'session'));
}

const hex = (s) => `0x${BigInt(s.session_id).toString(16)}`;

// zookeeper lists ZooKeeper sessions in the order of their oldest ephemeral znode.
function zookeeper(sessions) {
  sessions.sort((a, b) => Number(BigInt(a.zookeeper.oldest_czxid) - BigInt(b.zookeeper.oldest_czxid)));
  return sessions.length > 0 && h('section', { 'data-key': 'zookeeper' }, h('h2', null, 'ZooKeeper sessions'),
    table(['Session', 'Address', 'Node', 'Identities', 'Expires in', '#Watches', 'Ephemeral znodes'], sessions.slice(0, shownRows).map((s) => {
      const z = s.zookeeper;
      const hidden = Number(z.ephemeral_count) - shownKeys;
      return [s.session_id, hex(s), z.address, z.node || badge('warn', 'disconnected'), exactName(z.identities) || '–', remaining(s), count(Number(z.watches)),
        h('span', null, h('code', null, z.ephemerals.slice(0, shownKeys).map((path) => exactName(path)).join(', ')), hidden > 0 && ` and ${count(hidden)} more`)];
    })),
    more(sessions, 'session'));
}
