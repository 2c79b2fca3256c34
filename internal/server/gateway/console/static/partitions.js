// Loads the partitions of a table and keeps them up to date with a watch.

import { APIError, follow, pages, pause, stale } from './api.js';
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

// keepPartitions reads the partitions of a table and follows their changes until signal is aborted.
// It calls changed(table, rows, complete, ids) after each page and each change. The rows argument
// is in creation order, and ids lists the changed partitions. It calls failed(error) when a request
// fails. It keeps looking for a table that does not exist, because an undrop can bring it back.
export async function keepPartitions(path, signal, changed, failed) {
  do {
    try {
      await readAndFollow(path, signal, changed);
    } catch (e) {
      if (signal.aborted) return;
      failed(e);
      if (e.status === 401 || e.status === 403) return;
    }
  } while (await pause(1000, signal));
}

async function readAndFollow(path, signal, changed) {
  const rows = new Map();
  let table = null;
  let from = null; // revision of the first page (later pages may be newer)
  let header = null;
  const report = (whole, ids = []) => changed(table, [...rows.values()].sort((a, b) => a.order - b.order), whole, ids);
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
  let ids = [];
  let timer = 0;
  for await (const message of follow(query, signal)) {
    for (const { type, before, after } of message.batch?.changes ?? []) {
      if (before?.table?.reshard && type === 'CHANGE_TYPE_DELETED') return; // a successor may have the name now
      if (before?.table && (type === 'CHANGE_TYPE_DELETED' || after.table.dropped)) throw new APIError(404, { code: 'TABLE_NOT_EXIST', message: `table ${path} was dropped` });
      if (type === 'CHANGE_TYPE_DELETED') {
        if (before.partition) rows.delete(before.partition.partition_id);
        continue;
      }
      if (after.partition) {
        const p = after.partition;
        rows.set(p.partition_id, rowOf(table, p));
        ids.push(p.partition_id);
      }
      if (after.table) {
        table = after.table;
        if (table.partition_keys.length === 0) rows.set('', wholeTable(table));
      }
    }
    timer ||= setTimeout(() => { // coalesce changes into one update
      timer = 0;
      if (!signal.aborted) report(true, ids);
      ids = [];
    }, 200);
  }
}
