// Tables view: the list of all tables.

import { shownRows } from './address.js';
import { firstRows, stale } from './api.js';
import { need } from './data.js';
import { openDropped } from './dropped.js';
import { h, moreButton, placeholder, searchField, show, table } from './element.js';
import { count, moment } from './format.js';

export function openTables({ root, signal }) {
  const search = searchField('Name prefix, e.g. shop.', 'Filter tables by name prefix', () => {
    source.reset();
    dropped.render();
  });
  const prefix = () => search.value.trim();
  const read = (s) => firstRows('/v1/tables', { ...stale, prefix: prefix(), summary: true }, s, shownRows(), (p) => p.tables.filter((t) => !t.dropped));
  const source = need({ signal, read, render: () => show(list, placeholder(source) ?? content(source.value)) });
  const list = h('div');
  const dropped = openDropped(signal, {}, (name) => name.startsWith(prefix()));
  root.append(h('div.toolbar', null, h('h1', null, 'Tables'), search), list, dropped.root);

  function content({ rows: tables, next }) {
    if (tables.length === 0) {
      return h('p.empty', null, prefix() ? 'No tables that you can access have this prefix.'
        : ['There are no tables that you can access yet. Run ', h('code', null, 'stave table create shop.orders --help'), ' to learn how to create one.']);
    }
    return [table(['Table', 'Partitioned by', 'Bucket key', '#Buckets', '#Layout epoch', 'Modified'], tables.map((t) => [t.table_id,
      h('a', { href: `#/table/${encodeURIComponent(t.path)}` }, t.path), t.partition_keys.join(', ') || '–', t.bucket_keys.join(', ') || '–',
      `${count(t.bucket_count)} ${t.partition_keys.length ? 'per new partition' : 'in total'}${t.pending_rescale ? ', rescale pending' : ''}${t.reshard ? `, resharding to ${count(t.reshard.bucket_count)}` : ''}`, count(t.layout_epoch), moment(t.update_time_ms)])),
    next && moreButton(source, 'table')];
  }
}
