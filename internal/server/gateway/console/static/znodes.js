// Znodes view: one znode of the ZooKeeper listener, with its data, ACL and children. The view does not
// poll, because every read of a znode is written to the audit log.

import { get, stale } from './api.js';
import { fact, h, problem, show, table } from './element.js';
import { bytes, count, exactName, hexDump, moment, plural, readableText, span } from './format.js';

const pageSize = 200;
const shownBytes = 16 * 1024;

const when = (ms) => (ms === '0' ? '–' : moment(ms)); // the root and /zookeeper have no times

export function openZnodes({ root, signal, argument }) {
  const path = `/${argument}`;
  const prefix = argument ? `${path}/` : '/';
  let children = [];
  let next = '';
  let requestCount = 0;
  const search = h('input', { type: 'search', placeholder: 'Name prefix', 'aria-label': 'Filter children by name prefix', spellcheck: 'false', oninput: () => loadChildren('') });
  const about = h('div');
  const list = h('div');
  const section = h('section', { hidden: true }, h('div.toolbar', null, h('h2', null, 'Children'), search), list);
  root.append(h('div.toolbar', null, heading(argument), h('button', { type: 'button', onclick: load }, 'Refresh')), about, section);

  async function load() {
    try {
      const { znode } = await get('/v1/znode', { ...stale, path, data_limit: shownBytes }, signal);
      show(about, facts(znode), h('div.columns', null, data(znode), acl(znode)));
      section.hidden = znode.stat.children === 0;
    } catch (e) {
      if (signal.aborted) return;
      section.hidden = true;
      show(about, e.code === 'ZNODE_NOT_EXIST' && !argument
        ? h('p.empty', null, 'There are no znodes yet. Start the nodes with ', h('code', null, '--zookeeper-addr'), ' to serve ZooKeeper clients.')
        : problem(e));
    }
    if (!section.hidden) await loadChildren('');
  }

  async function loadChildren(from) {
    const mine = ++requestCount;
    const start = prefix + search.value.trim();
    try {
      const page = await get('/v1/znodes', { ...stale, path, from: from || start, limit: pageSize }, signal);
      if (mine !== requestCount) return; // the search text changed while the request was in flight
      const found = page.znodes.filter((z) => z.path.startsWith(start));
      children = from ? children.concat(found) : found;
      next = page.next.startsWith(start) ? page.next : '';
    } catch (e) {
      if (!signal.aborted) show(list, problem(e));
      return;
    }
    show(list,
      children.length === 0 ? h('p.empty', null, 'No children have this prefix.')
        : table(['Name', 'Mode', '#Children', '#Size', '#Version', 'Modified'], children.map((z) => [z.path,
          link(z.path.slice(1), z.path.slice(prefix.length)), mode(z), count(z.stat.children), bytes(z.stat.data_length),
          count(z.stat.version), when(z.stat.update_time_ms)])),
      next && h('p', null, h('button', { type: 'button', onclick: () => loadChildren(next) }, `Show ${plural(pageSize, 'more znode')}`)));
  }
  load();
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

function data(z) {
  const size = z.stat.data_length;
  const start = Uint8Array.from(atob(z.data), (c) => c.charCodeAt(0));
  const partial = start.length < size;
  return h('section', null, h('h2', null, 'Data ', h('span.note', null, bytes(size))),
    size === 0 ? h('p.note', null, z.null_data ? 'The data is null.' : 'The data is empty.') : h('pre', null, readableText(start, partial) ?? hexDump(start)),
    partial && h('p.note', null, `Only the first ${bytes(start.length)} are shown. To read all data, use `, h('code', null, 'stave zookeeper get --raw'), '.'));
}

const permissions = ['read', 'write', 'create', 'delete', 'admin'];

function acl(z) {
  return h('section', null, h('h2', null, 'ACL ', h('span.note', null, `version ${count(z.stat.acl_version)}`)),
    table(['Permissions', 'Identity'], z.acl.map((entry, i) => [i,
      permissions.filter((_, bit) => entry.permissions & (1 << bit)).join(', ') || 'none', `${entry.scheme}:${entry.id}`])));
}
