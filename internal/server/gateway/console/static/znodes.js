// Znodes view: one znode of the ZooKeeper listener, with its data, ACL and children. The view does not
// poll, because every read of a znode is written to the audit log.

import { shownRows } from './address.js';
import { firstRows, get, stale } from './api.js';
import { need } from './data.js';
import { dataSection, fact, h, moreButton, placeholder, searchField, show, shownBytes, table } from './element.js';
import { bytes, clock, count, exactName, moment, span } from './format.js';

const when = (ms) => (ms === '0' ? '–' : moment(ms)); // the root and /zookeeper have no times

export function openZnodes({ root, signal, cluster, argument }) {
  const path = `/${argument}`;
  const prefix = argument ? `${path}/` : '/';
  const search = searchField('Name prefix', 'Filter children by name prefix', () => children.reset());
  const age = h('span.note');
  const about = h('div');
  const list = h('div');
  const section = h('section', { hidden: true }, h('div.toolbar', null, h('h2', null, 'Children'), search), list);
  const node = need({ signal, every: Infinity, render, read: async (s) => (await get('/v1/znode', { ...stale, path, data_limit: shownBytes }, s)).znode });
  const children = need({ signal, every: Infinity, render, read: readChildren });
  const refresh = () => [node, children].forEach((source) => source.refresh());
  root.append(h('div.toolbar', null, heading(argument), h('button', { type: 'button', onclick: refresh }, 'Refresh'), age), about, section);
  cluster.follow(signal, showAge);

  async function readChildren(s) {
    const from = prefix + search.value.trim();
    const { rows, next } = await firstRows('/v1/znodes', { ...stale, path, from }, s, shownRows(), (p) => p.znodes);
    return { rows: rows.filter((z) => z.path.startsWith(from)), hasMore: next.startsWith(from) };
  }

  function showAge() {
    show(age, node.value !== undefined && `Read at ${clock(node.readAt)}, ${span(Date.now() - node.readAt)} ago`);
  }

  function render() {
    const z = node.value;
    const isEmptyTree = node.error?.code === 'ZNODE_NOT_EXIST' && !argument;
    showAge();
    show(about, isEmptyTree ? h('p.empty', null, 'There are no znodes yet. Start the nodes with ', h('code', null, '--zookeeper-addr'), ' to serve ZooKeeper clients.')
      : placeholder(node) ?? [facts(z), h('div.columns', null, data(z), acl(z))]);
    section.hidden = !z?.stat.children;
    show(list, !section.hidden && (placeholder(children) ?? childList(children.value)));
  }

  function childList({ rows, hasMore }) {
    if (rows.length === 0) return h('p.empty', null, 'No children have this prefix.');
    return [table(['Name', 'Mode', '#Children', '#Size', '#Version', 'Modified'], rows.map((z) => [z.path,
      link(z.path.slice(1), z.path.slice(prefix.length)), mode(z), count(z.stat.children), bytes(z.stat.data_length),
      count(z.stat.version), when(z.stat.update_time_ms)])),
    hasMore && moreButton(children, 'znode')];
  }
}

// link returns a link to the znode with the given path, which has no leading slash.
const link = (path, text) => h('a', { href: `#/znodes/${path.split('/').map(encodeURIComponent).join('/')}` }, exactName(text));

function heading(path) {
  const names = path ? ['Znodes', ...path.split('/')] : ['Znodes'];
  return h('h1', null, names.slice(0, -1).map((name, i) => [link(names.slice(1, i + 1).join('/'), name), ' / ']), exactName(names.at(-1)));
}

const hex = (n) => `0x${BigInt(n).toString(16)}`;
const mode = (z) => (z.mode === 'ZNODE_MODE_TTL' ? `TTL of ${span(Number(z.ttl_ms))}` : z.mode.replace('ZNODE_MODE_', '').toLowerCase());

function facts(z) {
  const s = z.stat;
  return h('dl.facts', null,
    fact('Mode', mode(z)), s.ephemeral_owner !== '0' && fact('Session', hex(s.ephemeral_owner)),
    fact('Version', count(s.version)), fact('Children', count(s.children)), fact('Child version', count(s.child_version)),
    fact('Created', when(s.create_time_ms)), fact('Modified', when(s.update_time_ms)),
    fact('czxid', hex(s.czxid)), fact('mzxid', hex(s.mzxid)), fact('pzxid', hex(s.pzxid)));
}

const data = (z) => dataSection('Data', z.data, z.stat.data_length, z.null_data ? 'The data is null.' : 'The data is empty.', 'stave zookeeper get --raw');

const permissions = ['read', 'write', 'create', 'delete', 'admin'];

function acl(z) {
  return h('section', null, h('h2', null, 'ACL ', h('span.note', null, `version ${count(z.stat.acl_version)}`)),
    table(['Permissions', 'Identity'], z.acl.map((entry, i) => [i,
      permissions.filter((_, bit) => entry.permissions & (1 << bit)).join(', ') || 'none', `${entry.scheme}:${entry.id}`])));
}
