// Shows the leader and replicas of each bucket of a partition.

import { get, stale } from './api.js';
import { need } from './data.js';
import { h, placeholder, show } from './element.js';
import { count, moment, plural } from './format.js';
import { bucketBadge, rowProblem } from './health.js';

const shownBuckets = 1024;

// openBuckets returns a list that shows the selected partition's buckets, and a tooltip for the bar
// under the pointer. Partitions are represented by the rows that followPartitions produces.
export function openBuckets(url, signal, sizes) {
  const layouts = new WeakMap(); // promises of buckets by row, which is replaced whenever its buckets change
  const root = h('section');
  const tip = h('div.tip', { hidden: true });
  let chosen = null;
  let missing = ''; // the name of a selected partition that does not exist
  let hovered = 0;
  const source = need({ signal, every: Infinity, render, read: async () => chosen && { row: chosen, buckets: await read(chosen) } });

  function read(row) {
    if (!layouts.has(row)) {
      const buckets = get(`${url}/layout`, { ...stale, compact_schemas: true, partition_ids: row.id }, signal)
        .then((l) => (row.id ? l.partitions[0] : l.table)?.assignment?.buckets ?? []);
      buckets.catch(() => layouts.delete(row));
      layouts.set(row, buckets);
    }
    return layouts.get(row);
  }

  function render() {
    if (!chosen) {
      show(root, h('h2', null, 'Partition'), h('p.empty', null, missing ? `Partition ${missing} does not exist.` : 'Select a bar to see its bucket leaders.'));
      return;
    }
    const row = chosen;
    show(root, h('h2', null, row.id ? 'Partition ' : 'Buckets of ', h('span.name', null, row.name)),
      h('p', null, `${plural(row.count, 'bucket')}, ${row.legacy ? 'imported without a layout epoch' : `from layout epoch ${row.epoch}`}, created ${moment(row.created)}. Size: ${sizes.rowText(row)}.`,
        Boolean(row.expiry) && ` It has expired, is read-only, and ${row.expiry.grace_time_ms === '0' ? 'waits for the lake' : 'is in its grace period'}.`),
      placeholder(source) ?? table(source.value.buckets, source.value.row, sizes));
  }

  return {
    root,
    tip,
    render,
    chosenRows: () => (chosen ? [chosen] : []),
    // choose shows a row, which is undefined if none has the selected name.
    choose(row, name) {
      const previous = chosen;
      chosen = row ?? null;
      missing = name;
      if (chosen?.id !== previous?.id) source.reset();
      else if (chosen !== previous) source.refresh();
      render();
    },
    // hover shows the tooltip for a bucket, or hides it if row is null.
    hover(row, bucket, event) {
      const mine = ++hovered;
      tip.hidden = !row;
      if (!row) return;
      const showTip = (leader) => show(tip, h('b', null, row.name), h('div', null, `${plural(row.count, 'bucket')}, ${row.legacy ? 'imported' : `epoch ${row.epoch}`}`),
        h('div', null, `created ${moment(row.created)}`), h('div', null, `size: ${sizes.rowText(row)}`),
        bucket >= 0 && [h('div', null, `bucket ${bucket}: ${leader}`), h('div', null, `bucket size: ${sizes.bucketText(row, bucket)}${sizes.shareText(row, bucket)}`)],
        bucket >= 0 && rowProblem(row, bucket) !== '' && bucketBadge(rowProblem(row, bucket)));
      showTip('…');
      tip.style.left = `${Math.min(event.clientX + 14, innerWidth - tip.offsetWidth - 8)}px`;
      tip.style.top = `${event.clientY + 16}px`;
      setTimeout(async () => { // skip the request if the pointer only passes over the bar
        if (mine !== hovered || bucket < 0) return;
        const buckets = await read(row).catch(() => null);
        if (buckets && mine === hovered) showTip(leaderOf(buckets[bucket]));
      }, 80);
    },
  };
}

const leaderOf = (b) => (!b ? 'not assigned to tablet servers' : b.leader === undefined ? 'no leader' : `led by server ${b.leader}`);

function table(buckets, row, sizes) {
  if (buckets.length === 0) return h('p.empty', null, 'These buckets are not assigned yet. They will be assigned when tablet servers register. The table can be used without them.');
  const rest = buckets.length > shownBuckets && h('p.note', null, `Showing the first ${count(shownBuckets)} of ${plural(buckets.length, 'bucket')}. To list all of them, run `, h('code', null, 'stave bucket list'), '.');
  return [h('div.scroll', null, h('table', null,
    h('thead', null, h('tr', null, ['Bucket', 'Health', 'Leader', 'In sync', 'Replicas', 'Size'].map((t) => h('th', null, t)))),
    h('tbody', null, buckets.slice(0, shownBuckets).map((b, i) => h('tr', null, h('td', null, i),
      h('td', null, bucketBadge(rowProblem(row, i))), h('td', null, b.leader === undefined ? 'none' : `server ${b.leader}`),
      h('td', null, b.isr.join(', ') || '–'), h('td', null, b.replicas.join(', ')), h('td.size', null, sizes.bucketText(row, i))))))), rest];
}
