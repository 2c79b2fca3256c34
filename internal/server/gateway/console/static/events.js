// Events view: a live list of all changes and the principals that made them.

import { bind, parameter, setParameters } from './address.js';
import { follow, watch } from './api.js';
import { need } from './data.js';
import { h, placeholder, searchField, show, table } from './element.js';
import { count, exactName, moment, plural } from './format.js';
import { serverState } from './health.js';

const kept = 1000; // maximum number of events kept in memory
const shown = 300; // maximum number of rows in the list
const before = 200; // number of past events to look for initially

const kinds = {
  TABLE: 'tables', PARTITION: 'partitions', SERVER: 'tablet servers', DATABASE: 'databases', KEY_VALUE: 'keys', REBALANCE: 'rebalances',
  MEMBER: 'nodes', CLUSTER: 'the cluster',
};

export function openEvents({ root, signal }) {
  let events = []; // newest first
  let waiting = []; // events that arrived while the list was paused, newest first
  let paused = false;
  let queued = false;

  const toggle = h('button', { type: 'button', onclick: () => setPaused(!paused) }, 'Pause');
  const kind = bind('kind', h('select', { 'aria-label': 'Kind' }, h('option', { value: '' }, 'all changes'),
    Object.entries(kinds).map(([value, text]) => h('option', { value }, text))), () => start(''));
  const filter = searchField('Filter by name or principal', 'Filter changes', render);
  const from = h('input', { type: 'text', inputmode: 'numeric', value: parameter('from'), placeholder: 'Revision', 'aria-label': 'Go back to this revision', size: 10 });
  const message = h('div', { role: 'status' });
  const list = h('div');
  const source = need({ signal, read, render });
  root.append(
    h('form.toolbar', { onsubmit: goBack }, h('h1', null, 'Events'), toggle, kind, filter, h('span.pair', null, from, h('button', { type: 'submit' }, 'Go back'))),
    message, list);
  addEventListener('keydown', (event) => {
    if (event.key === 'p' && !event.ctrlKey && !event.metaKey && !/INPUT|SELECT/.test(event.target.nodeName)) setPaused(!paused);
  }, { signal });

  function setPaused(on) {
    paused = on;
    toggle.textContent = on ? 'Resume' : 'Pause';
    if (!on) {
      events = waiting.concat(events).slice(0, kept);
      waiting = [];
    }
    render();
  }

  function goBack(event) {
    event.preventDefault();
    const revision = from.value.trim().replaceAll(',', '');
    if (!/^\d*$/.test(revision)) {
      show(message, h('p.bad', null, `Revision ${revision} is not a number.`));
      return;
    }
    start(revision);
  }

  // start shows the changes from a revision on, or the most recent ones if that is ''.
  function start(revision) {
    setParameters({ from: revision });
    from.value = revision;
    show(message);
    source.reset();
    setPaused(false);
  }

  // read follows the changes. It publishes the range of revisions once it has caught up, because an empty list means
  // nothing before that.
  async function read(mine, publish) {
    const selected = { 'filter.kinds': kind.value && `OBJECT_KIND_${kind.value}` };
    const first = Number.parseInt(parameter('from'), 10);
    const after = Number.isNaN(first) ? await recent(selected, mine) : Math.max(0, first - 1);
    const query = { ...selected, from_revision: after, before_values: true };
    events = [];
    waiting = [];

    let range;
    for await (const m of follow(query, mine)) {
      if (m.hello) {
        range ??= { after, oldest: Number(m.hello.oldest_revision) };
        for (const list of [events, waiting]) if (list[0]?.more) list.shift(); // the node will resend this incomplete event
      }
      if (m.batch) add(m.batch);
      if (!m.hello || !(await hasChanges(selected, after, Number(m.hello.current_revision), mine))) publish(range);
      later();
    }
  }

  function add(batch) {
    const into = paused ? waiting : events;
    if (into[0]?.more) Object.assign(into[0], { more: batch.more, changes: into[0].changes.concat(batch.changes) }); // the next part of one event
    else into.unshift(batch);
    if (into.length > kept) into.length = kept;
  }

  function later() {
    if (!queued) setTimeout(() => { queued = false; if (!signal.aborted) render(); }, 100);
    queued = true;
  }

  function render() {
    const part = filter.value.trim().toLowerCase();
    const matches = (e) => [`${e.command} ${e.actor} ${e.revision}`, ...descriptions(e)].some((text) => text.toLowerCase().includes(part));
    const found = part ? events.filter(matches) : events;
    const latest = source.error?.code === 'COMPACTED' && [' ', h('button', { type: 'button', onclick: () => start('') }, 'Show the latest changes')];
    show(list, placeholder(source, latest) ?? [
      paused && h('p.note', { 'data-key': 'paused' }, waiting.length ? `Paused. ${plural(waiting.length, 'newer change')} will be shown when you resume.` : 'Paused.'),
      found.length === 0 && h('p.empty', { 'data-key': 'empty' }, part ? 'No changes match the filter.'
        : `No changes since revision ${count(source.value.after)}. New changes appear as they happen. This node's history goes back to revision ${count(source.value.oldest)}.`),
      found.length > 0 && h('div', { 'data-key': 'events' }, table(['#Revision', 'Time', 'Principal', 'Command', 'What changed'], found.slice(0, shown).map((e) => [e.revision,
        count(e.revision), moment(e.commit_time_ms), e.actor || h('span.note', null, '–'), e.command, details(e)]))),
      found.length > shown && h('p.note', { 'data-key': 'more' }, `Showing the latest ${count(shown)} of ${plural(found.length, 'change')}. Use the filter to find others.`)]);
  }
}

// hasChanges reports whether a watch has anything to deliver between two revisions.
async function hasChanges(query, after, until, signal) {
  if (after >= until) return false;
  for await (const { batch } of watch({ ...query, from_revision: after, until_revision: until }, signal)) if (batch) return true;
  return false;
}

// recent returns a revision that is followed by enough events to fill the list. Lease renewals use up
// revisions without being events, so it searches backward through windows of growing size.
async function recent(query, signal) {
  const done = new AbortController();
  const search = AbortSignal.any([signal, done.signal]);
  try {
    const { value } = await watch({}, search).next();
    if (!value) throw new Error('the watch was closed before its first message');
    const oldest = Number(value.hello.oldest_revision);
    let from = Number(value.hello.current_revision);
    let found = 0;
    for (let size = before; from > oldest; size *= 2) {
      const until = from;
      from = Math.max(oldest, until - size);
      try {
        for await (const { batch } of watch({ ...query, from_revision: from, until_revision: until }, search)) {
          if (batch && !batch.more && ++found >= before) return from;
        }
      } catch (e) {
        if (e.code === 'COMPACTED') return until; // the history was trimmed during the search
        throw e;
      }
    }
    return from;
  } finally {
    done.abort();
  }
}

function details(e) {
  return h('details', { 'data-key': e.revision, ontoggle: (event) => {
    const at = event.currentTarget;
    if (at.open) show(at.querySelector('pre'), JSON.stringify(e.changes.slice(0, 20), null, 1));
  } }, h('summary', null, summary(e)), h('pre', { 'data-own': '' }));
}

// descriptions returns a line for each change of an event.
function descriptions(e) {
  if (e.described?.length !== e.changes.length) e.described = e.changes.map(change);
  return e.described;
}

// summary describes an event in one line. If several changes are similar, it lists only the first.
function summary(e) {
  if (!e.summary || e.counted !== e.changes.length) {
    const alike = Map.groupBy(e.changes, (c) => `${c.type} ${kindOf(c)}`);
    e.summary = [...alike.values()].map((list) => change(list[0]) + (list.length > 1 ? `, and ${count(list.length - 1)} similar` : '')).join('; ');
    e.counted = e.changes.length;
  }
  return e.summary || 'no visible changes';
}

const kindOf = ({ before: was, after: is }) => Object.keys(is ?? was).find((k) => k !== 'table_path' && (is ?? was)[k]);

function change({ type, before: was, after: is }) {
  const kind = kindOf({ before: was, after: is });
  const row = (is ?? was)[kind];
  const old = was?.[kind];
  const what = { CHANGE_TYPE_CREATED: ' created', CHANGE_TYPE_DELETED: ' deleted', CHANGE_TYPE_UPDATED: '' }[type];
  const from = (field) => (old && is && old[field] !== row[field] ? `${old[field]} → ${row[field]}` : row[field]);
  switch (kind) {
    case 'table': return `table ${row.path}${what}: ${from('bucket_count')} bucket${row.bucket_count === 1 ? '' : 's'}, epoch ${from('layout_epoch')}`;
    case 'partition': return `partition ${row.name} of ${(is ?? was).table_path || `table ${row.table_id}`}${what}: ${plural(row.own_bucket_count, 'bucket')}${is && old ? leaders(old, row) : ''}`;
    case 'database': return `database ${row.name}${what || ' changed'}`;
    case 'server': return `tablet server ${row.server_id}${what}: ${[...new Set([old ?? row, row].map(serverState))].join(' → ')}`;
    case 'member': return `node ${row.node_id}${what || ' announced itself'}`;
    case 'key_value': return `key ${exactName(row.key)}${what}: version ${from('version')}`;
    case 'counter': return `counter ${exactName(row.name)}: next ${from('next')}`;
    case 'client': return `client ${row.client_id}${row.name && ` (${exactName(row.name)})`}${what || ' was active'}`;
    case 'cluster': return old && old.leader !== row.leader ? `${row.leader} became leader, term ${row.term}` : `cluster: term ${row.term}, leader ${row.leader || 'none'}`;
    case 'rebalance': return `rebalance ${row.id}: ${row.status.replace('REBALANCE_STATUS_', '').toLowerCase().replace('_', ' ')}`;
    case 'dropped': return `dropped ${row.path} ${row.name}`.trim() + (what === ' deleted' ? ' was purged' : '');
    default: return `${kind}${what || ' changed'}`;
  }
}

// leaders describes which buckets of a partition changed their leader.
function leaders(old, row) {
  const now = row.assignment?.buckets ?? [];
  const changed = now.flatMap((b, i) => (b.leader === old.assignment?.buckets[i]?.leader ? [] : [`bucket ${i} leader ${b.leader ?? 'none'}`]));
  if (changed.length === 0) return '';
  return `, ${changed.slice(0, 2).join(', ')}${changed.length > 2 ? ` and ${plural(changed.length - 2, 'more')}`.replace(/s$/, '') : ''}`;
}
