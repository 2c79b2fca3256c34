// Events view: a live list of all changes and the principals that made them.

import { follow, pause, watch } from './api.js';
import { h, problem, show, table } from './element.js';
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
  let run = new AbortController();
  let oldest = 0;
  let startRevision = 0; // the list starts after this revision
  let queued = false;

  const toggle = h('button', { type: 'button', onclick: () => setPaused(!paused) }, 'Pause');
  const kind = h('select', { 'aria-label': 'Kind', onchange: () => start() }, h('option', { value: '' }, 'all changes'),
    Object.entries(kinds).map(([value, text]) => h('option', { value }, text)));
  const filter = h('input', { type: 'search', placeholder: 'Filter by name or principal', 'aria-label': 'Filter changes', spellcheck: 'false', oninput: render });
  const from = h('input', { type: 'text', inputmode: 'numeric', placeholder: 'Revision', 'aria-label': 'Go back to this revision', size: 10 });
  const message = h('div', { role: 'status' });
  const list = h('div');
  root.append(
    h('form.toolbar', { onsubmit: goBack }, h('h1', null, 'Events'), toggle, kind, filter, h('span.pair', null, from, h('button', { type: 'submit' }, 'Go back'))),
    message, list);
  signal.addEventListener('abort', () => run.abort());
  addEventListener('keydown', (event) => {
    if (event.key === 'p' && !event.ctrlKey && !event.metaKey && !/INPUT|SELECT/.test(event.target.nodeName)) setPaused(!paused);
  }, { signal });
  start();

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
    start(revision && Math.max(0, Number(revision) - 1));
  }

  // start clears the list and follows the changes after the given revision. If no revision is
  // given, it starts with the most recent changes.
  async function start(after) {
    run.abort();
    run = new AbortController();
    const mine = run.signal;
    events = [];
    waiting = [];
    setPaused(false);
    show(message);
    for (let next = after; !mine.aborted; next = undefined) {
      try {
        const selected = { 'filter.kinds': kind.value && `OBJECT_KIND_${kind.value}` };
        startRevision = next || await recent(selected, mine);
        const query = { ...selected, from_revision: startRevision, before_values: true };
        for await (const m of follow(query, mine)) {
          show(message);
          if (m.hello) {
            oldest = Number(m.hello.oldest_revision);
            for (const list of [events, waiting]) if (list[0]?.more) list.shift(); // the node will resend this incomplete event
          }
          if (m.batch) add(m.batch);
          later();
        }
      } catch (e) {
        if (mine.aborted) return;
        show(message, problem(e, e.code === 'COMPACTED' && [' ', h('button', { type: 'button', onclick: () => start() }, 'Show the latest changes')]));
        if (e.code && e.code !== 'RESTORED') return;
      }
      await pause(1000, mine);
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
    const found = part ? events.filter((e) => `${e.command} ${e.actor} ${e.revision} ${summary(e)}`.toLowerCase().includes(part)) : events;
    show(list,
      paused && h('p.note', { 'data-key': 'paused' }, waiting.length ? `Paused. ${plural(waiting.length, 'newer change')} will be shown when you resume.` : 'Paused.'),
      found.length === 0 && h('p.empty', { 'data-key': 'empty' }, part ? 'No changes match the filter.'
        : `No changes since revision ${count(startRevision)}. New changes appear as they happen. This node's history goes back to revision ${count(oldest)}.`),
      found.length > 0 && h('div', { 'data-key': 'events' }, table(['#Revision', 'Time', 'Principal', 'Command', 'What changed'], found.slice(0, shown).map((e) => [e.revision,
        count(e.revision), moment(e.commit_time_ms), e.actor || h('span.note', null, '–'), e.command, details(e)]))),
      found.length > shown && h('p.note', { 'data-key': 'more' }, `Showing the latest ${count(shown)} of ${plural(found.length, 'change')}. Use the filter to find others.`));
  }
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
