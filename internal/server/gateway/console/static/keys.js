// Keys view: the keys of the key-value store, or one key with its value.

import { shownRows } from './address.js';
import { firstRows, get, stale } from './api.js';
import { need } from './data.js';
import { dataSection, fact, h, moreButton, placeholder, searchField, show, table } from './element.js';
import { count, exactName, moment } from './format.js';

export const keyLink = (key) => h('a', { href: `#/keys/${encodeURIComponent(key)}` }, exactName(key));
const sessionLink = (id) => (id === '0' ? '–' : h('a', { href: `#/sessions/${id}` }, id));

export function openKeys({ root, signal, argument }) {
  if (argument) openKey(root, signal, argument);
  else openList(root, signal);
}

function openList(root, signal) {
  const search = searchField('Key prefix, e.g. config/', 'Filter keys by prefix', () => source.reset());
  const read = (s) => firstRows('/v1/kv', { ...stale, prefix: search.value, keys_only: true }, s, shownRows(), (p) => p.key_values);
  const source = need({ signal, read, render: () => show(list, placeholder(source) ?? content(source.value)) });
  const list = h('div');
  root.append(h('div.toolbar', null, h('h1', null, 'Keys'), search), list);

  function content({ rows: keys, next }) {
    if (keys.length === 0) return h('p.empty', null, search.value ? 'No keys have this prefix.' : ['There are no keys yet. Run ', h('code', null, 'stave kv put KEY VALUE'), ' to create one.']);
    return [table(['Key', '#Version', '#Revision', 'Session', 'Modified'], keys.map((k) => [k.key,
      keyLink(k.key), count(k.version), count(k.mod_revision), sessionLink(k.session), moment(k.update_time_ms)])),
    next && moreButton(source, 'key')];
  }
}

function openKey(root, signal, key) {
  const about = h('div');
  const source = need({ signal, read, render: () => show(about, placeholder(source) ?? details(source.value)) });
  root.append(h('div.toolbar', null, h('h1', null, h('a', { href: '#/keys' }, 'Keys'), ' / ', exactName(key))), about);

  // read returns the key, or null. It only downloads a value that has changed.
  async function read(s) {
    // The key is sent in the query, because browsers and proxies normalize "//" and ".." in a path.
    const find = async (query) => (await get('/v1/kv', { ...stale, ...query, prefix: key, limit: 1 }, s)).key_values.find((k) => k.key === key) ?? null;
    const isUnchanged = source.value && (await find({ keys_only: true }))?.mod_revision === source.value.mod_revision;
    return isUnchanged ? source.value : find({});
  }
}

function details(k) {
  if (!k) return h('p.empty', null, 'This key does not exist.');
  return [
    h('dl.facts', null, fact('Version', count(k.version)), fact('Created at revision', count(k.create_revision)),
      fact('Modified at revision', count(k.mod_revision)), fact('Modified', moment(k.update_time_ms)), fact('Session', sessionLink(k.session))),
    dataSection('Value', k.value, atob(k.value).length, 'The value is empty.', 'stave kv get')];
}
