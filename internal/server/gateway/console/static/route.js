// The form that shows the bucket of a row and how it is computed.

import { parameter, setParameters } from './address.js';
import { route } from './api.js';
import { need } from './data.js';
import { h, placeholder, show } from './element.js';
import { sentence } from './format.js';

// openRoute returns the form for a table. It calls choose(partitionName, bucket) when a submitted row has been routed.
// The route of that row then stays up to date.
export function openRoute(url, signal, choose) {
  const row = h('input', { id: 'row', type: 'text', value: parameter('row'), spellcheck: 'false', autocomplete: 'off' });
  const response = h('div', { role: 'status' });
  let suggested = '';
  let isNew = false;
  const root = h('section', null,
    h('h2', null, h('label', { for: 'row' }, 'Where does a row go?')),
    h('form.row', { onsubmit: submit }, row, h('button', { type: 'submit' }, 'Show bucket')), response);
  const source = need({ signal, render, read: async (s) => (parameter('row') ? route(url, parameter('row'), s) : null) });

  function submit(event) {
    event.preventDefault();
    setParameters({ row: row.value });
    isNew = true;
    source.reset();
  }

  function render() {
    show(response, placeholder(source) ?? (source.value && explain(source.value)));
    if (!isNew || !source.value) return;
    isNew = false;
    choose(source.value.partition ?? '', source.value.bucket);
  }

  return {
    root,
    // suggest fills the field with an example unless the user has changed or submitted it.
    suggest(table, partitions) {
      if (row.value === suggested && !parameter('row')) row.value = suggested = example(table, partitions);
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

// samples has a valid value for each kind of type, and how a partition's name spells one. The first match applies.
const samples = [
  [/^BOOLEAN/, true, (text) => text === 'true'],
  [/^(TINYINT|SMALLINT|INT|FLOAT|DOUBLE)/, 1, (text) => Number(text.replace('_', '.'))],
  [/^BIGINT/, 1, (text) => (Number.isSafeInteger(Number(text)) ? Number(text) : text)],
  [/^DECIMAL/, '0'],
  [/^(BINARY|BYTES)/, 'YQ=='],
  [/^DATE/, '2026-01-31', String],
  [/^TIMESTAMP(_LTZ|.*LOCAL)/, '2026-01-31T12:00:00Z'],
  [/^TIMESTAMP/, '2026-01-31T12:00:00'],
  [/^TIME/, '12:00:00'],
  [/^/, 'a', String],
];

// example returns a sample row that contains the table's key columns. It takes the partition values
// from the table's newest partition.
function example(table, partitions) {
  const values = partitions.at(-1)?.name.split('$') ?? [];
  const row = {};
  for (const { name, type } of table.schemas.at(-1).columns) {
    const [, sample, parse] = samples.find(([pattern]) => pattern.test(type));
    const i = table.partition_keys.indexOf(name);
    if (i >= 0) row[name] = parse && values[i] !== undefined ? parse(values[i]) : sample;
    else if (table.bucket_keys.includes(name)) row[name] = sample;
  }
  return JSON.stringify(row);
}
