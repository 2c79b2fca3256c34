// The list of dropped objects whose rows are still kept.

import { get, stale } from './api.js';
import { need } from './data.js';
import { h, show, table } from './element.js';
import { moment, plural, staveCommand } from './format.js';

const maxRows = 50; // for databases and tables, and again for partitions

// argumentsOf returns the arguments with which the CLI names an object.
function argumentsOf({ database, table: path, partition, partition_keys: keys }) {
  const values = partition.split('$');
  return [path || database, ...keys.map((key, i) => `${key}=${values[i]}`)];
}

const nameOf = (o) => argumentsOf(o).join(' ');

// nextStep returns the command that brings an object back, or else the one that has to come first. The list is newest first.
function nextStep(o, all) {
  if (o.lacks_parent) {
    const [database] = o.table.split('.');
    const parent = all.find(o.partition ? (p) => p.table === o.table && !p.partition && p.id === o.table_id : (p) => p.database === database);
    if (parent) return { ...nextStep(parent, all), isFirst: true };
    if (!o.partition) return { command: staveCommand('database create', [database]), isFirst: true };
    return { text: 'Its table is gone.' };
  }
  if (o.database && o.is_name_taken) return { text: 'Another database has the name. Undrop its tables one by one.' };

  const flags = `--id ${o.id}${o.is_name_taken ? ' --replace' : ''}`;
  return { command: staveCommand(`undrop ${flags}`, argumentsOf(o)), text: o.is_name_taken && ' This drops the one that has the name now.' };
}

function rowOf(o, all) {
  const { command, text, isFirst } = nextStep(o, all);
  return [`${nameOf(o)} ${o.id}`, nameOf(o), o.actor || '–', moment(o.since_ms), o.is_held ? 'purged' : moment(o.keep_until_ms),
    h('span', null, isFirst && 'First: ', command && h('code', null, command), text && h('span.note', null, text))];
}

// openDropped returns a section with the latest drops that can be undone. The query can select a database, and matches
// selects by the name. The list is an extra, so it is also hidden if the caller may not read it.
export function openDropped(signal, query, matches) {
  const root = h('section.dropped', { hidden: true });
  const read = async (s) => (await get('/v1/dropped', { ...stale, ...query }, s)).objects
    .filter((o) => o.cause === 'WAITING_CAUSE_DROPPED').sort((a, b) => b.since_ms - a.since_ms);
  const source = need({ signal, read, render });

  function render() {
    const all = source.value ?? [];
    const found = all.filter((o) => matches(nameOf(o)));
    const shown = [found.filter((o) => !o.partition), found.filter((o) => o.partition)].flatMap((list) => list.slice(0, maxRows));
    root.hidden = found.length === 0;
    show(root, !root.hidden && [h('h2', null, 'Dropped'),
      table(['Name', 'By', 'Since', 'Rows kept until', 'To bring it back'], shown.map((o) => rowOf(o, all))),
      found.length > shown.length && h('p.note', null, `${plural(found.length - shown.length, 'earlier drop')} not shown. Filter by name, or run `, h('code', null, 'stave undrop'), '.')]);
  }
  return { root, render };
}
