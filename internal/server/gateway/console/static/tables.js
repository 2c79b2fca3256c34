// Tables view: the list of all tables.

import { get, stale } from './api.js';
import { droppedList } from './dropped.js';
import { h, problem, show, table } from './element.js';
import { count, moment, plural } from './format.js';

const pageSize = 200;

export function openTables({ root, signal }) {
  let tables = [];
  let next = '';
  let failure = null;
  let requestCount = 0;
  const search = h('input', { type: 'search', placeholder: 'Name prefix, e.g. shop.', 'aria-label': 'Filter tables by name prefix', spellcheck: 'false', oninput: () => load('') });
  const list = h('div');
  const dropped = h('div');
  root.append(h('div.toolbar', null, h('h1', null, 'Tables'), search), list, dropped);

  async function load(from) {
    const mine = ++requestCount;
    const prefix = search.value.trim();
    try {
      const page = await get('/v1/tables', { ...stale, prefix, from, summary: true, limit: pageSize }, signal);
      if (mine !== requestCount) return; // the search text changed while the request was in flight
      const found = page.tables.filter((t) => !t.dropped);
      tables = from ? tables.concat(found) : found;
      next = page.next;
      failure = null;
    } catch (e) {
      if (signal.aborted) return;
      failure = e;
    }
    render();
  }

  function render() {
    show(list,
      problem(failure),
      !failure && tables.length === 0 && h('p.empty', null, search.value.trim() ? 'No tables that you can access have this prefix.'
        : ['There are no tables that you can access yet. Run ', h('code', null, 'stave table create shop.orders --help'), ' to learn how to create one.']),
      tables.length > 0 && table(['Table', 'Partitioned by', 'Bucket key', '#Buckets', '#Layout epoch', 'Modified'], tables.map((t) => [t.table_id,
        h('a', { href: `#/table/${encodeURIComponent(t.path)}` }, t.path), t.partition_keys.join(', ') || '–', t.bucket_keys.join(', ') || '–',
        `${count(t.bucket_count)} ${t.partition_keys.length ? 'per new partition' : 'in total'}${t.pending_rescale ? ', rescale pending' : ''}${t.reshard ? `, resharding to ${count(t.reshard.bucket_count)}` : ''}`, count(t.layout_epoch), moment(t.update_time_ms)])),
      next && h('p', null, h('button', { type: 'button', onclick: () => load(next) }, `Show ${plural(pageSize, 'more table')}`)));
  }
  load('');
  droppedList({}, signal).then((section) => show(dropped, section));
}
