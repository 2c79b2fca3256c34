// Loads the partitions of a table and keeps them up to date with a watch.

import { APIError, follow, get, pages, stale } from './api.js';
import { assignmentProblems } from './health.js';

// problemsOf returns a map from each unhealthy bucket of an assignment to its problem, or null if
// there are none.
function problemsOf(table, assignment) {
  const found = assignmentProblems(assignment, table.replication_factor).map((name, i) => [i, name]).filter(([, name]) => name);
  return found.length > 0 ? new Map(found) : null;
}

// rowOf returns the row for a partition.
const rowOf = (table, p) => ({
  id: p.partition_id, order: Number(p.partition_id), name: p.name, count: p.legacy ? table.legacy_count ?? table.bucket_count : p.own_bucket_count,
  epoch: Number(p.layout_epoch), legacy: p.legacy, created: Number(p.create_time_ms), expiry: p.expiry, reshard: p.reshard, origin: p.origin, problems: problemsOf(table, p.assignment),
});

// wholeTable returns the single row for a non-partitioned table.
const wholeTable = (t) => ({
  id: '', order: 0, name: 'the whole table', count: t.bucket_count, epoch: Number(t.layout_epoch), legacy: false, created: Number(t.create_time_ms),
  reshard: t.reshard, origin: t.origin, problems: problemsOf(t, t.assignment),
});

// readReshard returns the reshard of a row, or undefined. Its progress is not an event, so the watch does not report it.
export async function readReshard(path, row, signal) {
  const query = { ...stale, compact: true, compact_schemas: true, summarize_assignment: true, from: row.id && row.name, limit: 1 };
  const { table, partitions } = await get(`/v1/tables/${encodeURIComponent(path)}/partitions`, query, signal);
  return (row.id ? partitions.find((p) => p.partition_id === row.id) : table)?.reshard;
}

// followPartitions reads the partitions of a table and follows their changes. It publishes { table, rows, isWhole } after
// each page and each change. The rows are in creation order, and a row that has not changed keeps its identity.
export async function followPartitions(path, signal, publish) {
  const rows = new Map();
  let table = null;
  let from = null; // revision of the first page (later pages may be newer)
  let header = null;
  const report = (isWhole) => publish({ table, rows: [...rows.values()].sort((a, b) => a.order - b.order), isWhole });
  for await (const page of pages(`/v1/tables/${encodeURIComponent(path)}/partitions`, { ...stale, compact: true, compact_schemas: true, summarize_assignment: true }, signal, 2000)) {
    table = page.table ?? table;
    header = page.header;
    from ??= header.revision;
    for (const p of page.partitions) rows.set(p.partition_id, rowOf(table, p));
    if (table.partition_keys.length === 0) rows.set('', wholeTable(table));
    report(!page.next);
  }
  const query = {
    from_revision: from, 'incarnation.number': header.incarnation.number, 'incarnation.random': header.incarnation.random,
    'filter.table': path, 'filter.kinds': ['OBJECT_KIND_TABLE', 'OBJECT_KIND_PARTITION'],
  };
  let timer = 0;
  try {
    for await (const message of follow(query, signal)) {
      for (const change of message.batch?.changes ?? []) if (!apply(change)) return;
      timer ||= message.batch && setTimeout(() => { // coalesce changes into one update
        timer = 0;
        report(true);
      }, 200);
    }
  } finally {
    clearTimeout(timer);
  }

  // apply returns false if the table has to be read again.
  function apply({ type, before, after }) {
    const isDeletion = type === 'CHANGE_TYPE_DELETED';
    if (before?.table?.reshard && isDeletion) return false; // a successor may have the name now
    if (before?.table && (isDeletion || after.table.dropped)) throw new APIError(404, { code: 'TABLE_NOT_EXIST', message: `table ${path} was dropped` });
    if (isDeletion) rows.delete(before.partition?.partition_id);
    if (after?.partition) rows.set(after.partition.partition_id, rowOf(table, after.partition));
    if (after?.table) table = after.table;
    if (after?.table?.partition_keys.length === 0) rows.set('', wholeTable(table));
    return true;
  }
}
