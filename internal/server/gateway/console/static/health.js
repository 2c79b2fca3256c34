// Health of the cluster, its buckets and its tablet servers, as shown by several views.

import { get, stale } from './api.js';
import { need } from './data.js';
import { badge, h, placeholder, show, table } from './element.js';
import { count } from './format.js';

const shownBuckets = 20;

// problemNames lists the states of an unhealthy bucket, worst first, as 'stave bucket list' names them.
export const problemNames = ['leaderless', 'below-min-isr', 'under-replicated'];

// bucketProblem returns one of problemNames or '', by the rules of BucketHealth in the API.
function bucketProblem({ leader, isr, replicas, min_isr }, replicationFactor) {
  if (leader === undefined) return 'leaderless';
  if (isr.length < min_isr) return 'below-min-isr';
  return isr.length < Math.min(replicas.length, replicationFactor) ? 'under-replicated' : '';
}

// problemsByHealth has the problem of each value of BucketHealth.
const problemsByHealth = ['', '', 'under-replicated', 'below-min-isr', 'leaderless'];

// assignmentProblems returns the bucketProblem of each bucket of an assignment, which may be a summary.
export function assignmentProblems(assignment, replicationFactor) {
  if (assignment?.health) return Array.from(atob(assignment.health), (c) => problemsByHealth[c.charCodeAt(0)]);
  return (assignment?.buckets ?? []).map((b) => bucketProblem(b, replicationFactor));
}

// listedProblem is like bucketProblem for a row of /v1/buckets, which must be unhealthy.
const listedProblem = (b) => b.health.replace('BUCKET_HEALTH_', '').toLowerCase().replaceAll('_', '-');

// failover.active is true while the cluster updates the buckets of a tablet server that failed. A bucket
// that looks healthy may then still count that server.
export const failover = { active: false };

// rowProblem is like bucketProblem for a bucket of a row from followPartitions. It returns 'unknown' if
// the bucket's health is not known yet.
export const rowProblem = (row, bucket) => row.problems?.get(bucket) ?? (failover.active ? 'unknown' : '');

export const bucketBadge = (name) => badge({ unknown: 'note', leaderless: 'bad', 'below-min-isr': 'bad', 'under-replicated': 'warn' }[name] ?? 'good', name || 'healthy');

// serverState returns 'live' only for a tablet server that is in normal service.
export function serverState(s) {
  if (!s.live) return 'expired';
  if (s.shutting_down) return 'draining';
  return { SERVER_TAG_PERMANENT_OFFLINE: 'permanent-offline', SERVER_TAG_TEMPORARY_OFFLINE: 'temporary-offline' }[s.tag] ?? 'live';
}

// findingKind returns the kind of badge for a finding of the node's verdict.
export const findingKind = (f) => ({ SEVERITY_CRITICAL: 'bad', SEVERITY_ADVICE: 'note' }[f.severity] ?? 'warn');

// verdictKind returns the kind of badge for a verdict, whose worst finding is first.
export const verdictKind = ({ healthy, findings }) => (healthy ? 'good' : findingKind(findings[0]));

// findingText returns the message of a finding, after the node that it concerns.
export const findingText = ({ node_id: node, message }) => (node ? `${node}: ${message.replace(`node ${node} `, '')}` : message);

// openUnhealthyBuckets returns a section that lists the first unhealthy buckets, leaderless ones
// first. The section is hidden while there are none.
export function openUnhealthyBuckets(signal) {
  const root = h('section.unhealthy', { hidden: true });
  const list = async (filter, s) => (await get('/v1/buckets', { ...stale, [filter]: true, limit: shownBuckets + 1 }, s)).buckets;
  const read = async (s) => (await Promise.all([list('leaderless', s), list('under_replicated', s)])).flat();
  const source = need({ signal, every: 5000, read, render });

  function render() {
    const buckets = source.value ?? [];
    root.hidden = buckets.length === 0 && source.state !== 'failed';
    show(root, h('h2', null, 'Unhealthy buckets'), placeholder(source) ?? [
      table(['Table', 'Partition', '#Bucket', 'Health', 'Leader', 'In sync', 'Replicas'], buckets.slice(0, shownBuckets).map((b) => [
        `${b.table_id} ${b.partition_id} ${b.bucket}`, h('a', { href: `#/table/${encodeURIComponent(b.table)}` }, b.table), b.partition || '–', b.bucket,
        bucketBadge(listedProblem(b)), b.state.leader ?? 'none', b.state.isr.join(', ') || '–', b.state.replicas.join(', ')])),
      buckets.length > shownBuckets && h('p.note', null, `Showing the first ${count(shownBuckets)}. To list all of them, run `,
        h('code', null, 'stave bucket list --leaderless --under-replicated'), '.')]);
  }
  return root;
}
