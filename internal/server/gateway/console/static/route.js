// The form that shows the bucket of a row and how it is computed.

import { route } from './api.js';
import { h, problem, show } from './element.js';
import { sentence } from './format.js';

// openRoute returns the form for a table. It calls choose(partitionID, bucket) for each response.
export function openRoute(url, signal, choose) {
  const row = h('input', { id: 'row', type: 'text', spellcheck: 'false', autocomplete: 'off' });
  const response = h('div', { role: 'status' });
  let suggested = '';
  const root = h('section', null,
    h('h2', null, h('label', { for: 'row' }, 'Where does a row go?')),
    h('form.row', { onsubmit: submit }, row, h('button', { type: 'submit' }, 'Show bucket')), response);

  async function submit(event) {
    event.preventDefault();
    try {
      const found = await route(url, row.value, signal);
      choose(found.partition_id ?? '', found.bucket);
      show(response, explain(found));
    } catch (e) {
      if (!signal.aborted) show(response, problem(e));
    }
  }

  return {
    root,
    // suggest fills the field with an example unless the user has changed it.
    suggest(table, partitions) {
      if (row.value === suggested) row.value = suggested = example(table, partitions);
    },
  };
}

function explain({ partition, bucket, bucket_count: size, leader, explanation }) {
  const { key_columns: columns, key, format, function: name, hash, bucket_count_source: source } = explanation;
  const step = (what, ...how) => [h('dt', null, what), h('dd', null, ...how)];
  return [
    h('p.result', null, 'Bucket ', h('b', null, bucket), ` of ${size}`, partition && [' in ', h('b', null, partition)],
      leader && `, led by server ${leader.server_id} at ${leader.listeners.join(', ')}`),
    h('dl.steps', null,
      step(columns.join(', '), h('code', null, key), h('span.note', null, ` encoded as in ${format} tables`)),
      step('hash', h('code', null, `${name} = ${hash}`)),
      step('bucket', h('code', null, `${hash < 0 ? `|${hash}|` : hash} mod ${size} = ${bucket}`))),
    h('p', null, sentence(source)),
  ];
}

// example returns a sample row that contains the table's key columns. It takes the partition values
// from the table's newest partition.
function example(table, partitions) {
  const values = (partitions.at(-1)?.name ?? '').split('$');
  const row = {};
  for (const { name, type } of table.schemas.at(-1).columns) {
    const i = table.partition_keys.indexOf(name);
    const numeric = /^(TINYINT|SMALLINT|INT|BIGINT|FLOAT|DOUBLE)/.test(type);
    if (i >= 0) row[name] = numeric ? Number(values[i]) : values[i];
    else if (table.bucket_keys.includes(name)) row[name] = numeric ? 1 : /^DATE/.test(type) ? '2026-01-31' : 'a';
  }
  return JSON.stringify(row);
}
