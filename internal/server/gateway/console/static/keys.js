// Keys view: the keys of the key-value store, or one key with its value.

import { get, stale } from './api.js';
import { fact, h, problem, show, table } from './element.js';
import { bytes, count, exactName, hexDump, moment, plural, readableText } from './format.js';

const pageSize = 200;
const shownBytes = 16 * 1024;

export const keyLink = (key) => h('a', { href: `#/keys/${encodeURIComponent(key)}` }, exactName(key));
const sessionLink = (id) => (id === '0' ? '–' : h('a', { href: `#/sessions/${id}` }, id));

export function openKeys({ root, signal, argument }) {
  if (argument) openKey(root, signal, argument);
  else openList(root, signal);
}

function openList(root, signal) {
  let keys = [];
  let requestCount = 0;
  const search = h('input', { type: 'search', placeholder: 'Key prefix, e.g. config/', 'aria-label': 'Filter keys by prefix', spellcheck: 'false', oninput: () => load('') });
  const list = h('div');
  root.append(h('div.toolbar', null, h('h1', null, 'Keys'), search, h('button', { type: 'button', onclick: () => load('') }, 'Refresh')), list);

  async function load(from) {
    const mine = ++requestCount;
    try {
      const { key_values: found, next } = await get('/v1/kv', { ...stale, prefix: search.value, from, limit: pageSize, keys_only: true }, signal);
      if (mine !== requestCount) return; // the search text changed while the request was in flight
      keys = from ? keys.concat(found) : found;
      show(list,
        keys.length === 0 ? h('p.empty', null, search.value ? 'No keys have this prefix.' : ['There are no keys yet. Run ', h('code', null, 'stave kv put KEY VALUE'), ' to create one.'])
          : table(['Key', '#Version', '#Revision', 'Session', 'Modified'], keys.map((k) => [k.key,
            keyLink(k.key), count(k.version), count(k.mod_revision), sessionLink(k.session), moment(k.update_time_ms)])),
        next && h('p', null, h('button', { type: 'button', onclick: () => load(next) }, `Show ${plural(pageSize, 'more key')}`)));
    } catch (e) {
      if (!signal.aborted) show(list, problem(e));
    }
  }
  load('');
}

function openKey(root, signal, key) {
  const about = h('div');
  root.append(h('div.toolbar', null, h('h1', null, h('a', { href: '#/keys' }, 'Keys'), ' / ', exactName(key)), h('button', { type: 'button', onclick: load }, 'Refresh')), about);

  async function load() {
    try { // the key is sent in the query, because browsers and proxies normalize "//" and ".." in a path
      const [k] = (await get('/v1/kv', { ...stale, prefix: key, limit: 1 }, signal)).key_values;
      show(about, k?.key === key ? details(k) : h('p.empty', null, 'This key does not exist.'));
    } catch (e) {
      if (!signal.aborted) show(about, problem(e));
    }
  }
  load();
}

function details(k) {
  const value = Uint8Array.from(atob(k.value), (c) => c.charCodeAt(0));
  const start = value.subarray(0, shownBytes);
  const partial = start.length < value.length;
  return [
    h('dl.facts', null, fact('Version', count(k.version)), fact('Created at revision', count(k.create_revision)),
      fact('Modified at revision', count(k.mod_revision)), fact('Modified', moment(k.update_time_ms)), fact('Session', sessionLink(k.session))),
    h('section', null, h('h2', null, 'Value ', h('span.note', null, bytes(value.length))),
      value.length === 0 ? h('p.note', null, 'The value is empty.') : h('pre', null, readableText(start, partial) ?? hexDump(start)),
      partial && h('p.note', null, `Only the first ${bytes(start.length)} are shown. To read the whole value, use `, h('code', null, 'stave kv get'), '.'))];
}
