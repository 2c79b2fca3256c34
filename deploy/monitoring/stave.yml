# Prometheus alerting rules for Stave. They support any number of clusters in one Prometheus. Only
# StaveNodeDown depends on your configuration: it assumes that the job that scrapes the HTTP ports
# is named stave.
groups:
  - name: stave
    rules:
      - alert: StaveNoLeader
        # Matches every cluster that reported metrics in the last day and does not have exactly one
        # leader. The lookback is needed because a cluster whose nodes are all down has no metrics.
        expr: group by (cluster_id) (last_over_time(stave_raft_leading[1d])) unless sum by (cluster_id) (stave_raft_leading) == 1
        for: 30s
        labels: {severity: critical}
        annotations: {summary: "cluster {{ $labels.cluster_id }} has no leader and cannot accept writes"}
      - alert: StaveNodeDown
        expr: up{job="stave"} == 0
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} is down or unreachable"}
      - alert: StaveNoRedundancy
        expr: max by (cluster_id) (stave_raft_failure_tolerance) == 0 and max by (cluster_id) (stave_raft_members) > 1
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "One more failure would stop all writes. Run 'stave health'."}
      - alert: StaveNodeCannotServe
        expr: max by (cluster_id, node) (stave_raft_isolated) > 0 or max by (cluster_id, node) (stave_raft_gated) > 0
        for: 10s
        labels: {severity: critical}
        annotations: {summary: "node {{ $labels.node }} is partitioned, stale, removed or quarantined, or cannot write to its disk; run 'stave cluster status' against it"}
      - alert: StaveFrequentElections
        expr: max by (cluster_id) (increase(stave_raft_term[10m])) > 3
        labels: {severity: warning}
        annotations: {summary: "cluster {{ $labels.cluster_id }} has frequent leader elections; check the disks and the network"}
      - alert: StaveNodeLagging
        expr: max by (cluster_id) (stave_raft_commit_index) - min by (cluster_id) (stave_raft_applied_index) > 100000
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "a node of cluster {{ $labels.cluster_id }} is more than 100,000 entries behind"}
      - alert: StaveFollowerStalled
        expr: max by (cluster_id) (stave_raft_stalled_followers) > 0
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "a follower of cluster {{ $labels.cluster_id }} is making no replication progress; run 'stave cluster status' to identify it"}
      - alert: StaveCommitStalled
        expr: max by (cluster_id) (stave_raft_commit_stalled) > 0
        for: 10s
        labels: {severity: critical}
        annotations: {summary: "the leader of cluster {{ $labels.cluster_id }} cannot commit writes; check the disks and network of its followers"}
      - alert: StaveInvariantViolated
        expr: max by (cluster_id) (stave_catalog_invariant_violated) > 0
        labels: {severity: critical}
        annotations: {summary: "the state of cluster {{ $labels.cluster_id }} is inconsistent, which can stop snapshots and backups; run 'stave health'"}
      - alert: StaveSlowDisk
        # Every write waits for one fsync, and an election waits for eight.
        expr: histogram_quantile(0.99, sum by (cluster_id, node, le) (rate(stave_raft_append_duration_seconds_bucket[5m]))) > 0.25
        labels: {severity: warning}
        annotations: {summary: "node {{ $labels.node }} has a p99 log fsync latency above 250 ms"}
      - alert: StaveQuotaLow
        expr: max by (cluster_id) (stave_raft_quota_used_bytes) > 0.8 * max by (cluster_id) (stave_raft_quota_bytes)
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "cluster {{ $labels.cluster_id }} is using more than 80% of its quota; delete data or add memory"}
      - alert: StaveZnodeQuotaLow
        expr: max by (cluster_id) (stave_catalog_znode_bytes) > 0.8 * max by (cluster_id) (stave_catalog_znode_quota_bytes > 0)
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "the znodes of cluster {{ $labels.cluster_id }} are using more than 80% of their quota; stave health names the largest subtree"}
      - alert: StaveCertificateExpiring
        expr: min by (cluster_id, node) (stave_tls_certificate_end_timestamp_seconds) - time() < 14 * 86400
        labels: {severity: warning}
        annotations: {summary: "a certificate of node {{ $labels.node }} expires within two weeks"}
      - alert: StaveBackupOverdue
        expr: time() - max by (cluster_id) (stave_backup_newest_timestamp_seconds) > 2 * max by (cluster_id) (stave_backup_interval_seconds)
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "cluster {{ $labels.cluster_id }} has no recent backup; run 'stave cluster status' for the cause"}
      - alert: StavePlacementPending
        expr: max by (cluster_id) (stave_catalog_unassigned) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "cluster {{ $labels.cluster_id }} has too few tablet servers for its tables; remove this rule if you do not run tablet servers"}
      - alert: StaveBucketsLeaderless
        # This rule and the other rules about buckets and tablet servers use the leader's counts, because
        # a partitioned node keeps reporting the counts that it last knew.
        expr: max by (cluster_id) (stave_catalog_leaderless_buckets and on (cluster_id, node) stave_raft_leading == 1) > 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "cluster {{ $labels.cluster_id }} has {{ $value }} buckets that cannot be read or written; run 'stave bucket list --leaderless'"}
      - alert: StaveBucketsBelowMinISR
        expr: max by (cluster_id) (stave_catalog_below_min_isr_buckets and on (cluster_id, node) stave_raft_leading == 1) > 0
        for: 5m
        labels: {severity: critical}
        annotations: {summary: "cluster {{ $labels.cluster_id }} has {{ $value }} buckets with too few in-sync replicas for writes; run 'stave bucket list --under-replicated'"}
      - alert: StaveBucketsUnderReplicated
        expr: max by (cluster_id) (stave_catalog_under_replicated_buckets and on (cluster_id, node) stave_raft_leading == 1) > 0
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "cluster {{ $labels.cluster_id }} has {{ $value }} under-replicated buckets; run 'stave bucket list --under-replicated'"}
      - alert: StaveRescalePending
        expr: max by (cluster_id) (stave_catalog_pending_rescales and on (cluster_id, node) stave_raft_leading == 1) > 0
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "cluster {{ $labels.cluster_id }} has {{ $value }} tables whose lake table may have another bucket count; run 'stave table list'"}
      - alert: StavePartitionsUntiered
        expr: max by (cluster_id) (stave_catalog_overdue_partitions and on (cluster_id, node) stave_raft_leading == 1) > 0
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "cluster {{ $labels.cluster_id }} has {{ $value }} expired partitions that wait for the lake; check the tiering service"}
      - alert: StaveTabletServerExpired
        expr: max by (cluster_id) (stave_catalog_expired_servers and on (cluster_id, node) stave_raft_leading == 1) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "cluster {{ $labels.cluster_id }} has {{ $value }} tablet servers with an expired lease; run 'stave tablet list'"}
      - alert: StaveTabletDiskLow
        expr: max by (cluster_id) (stave_catalog_low_disk_servers and on (cluster_id, node) stave_raft_leading == 1) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "cluster {{ $labels.cluster_id }} has {{ $value }} tablet servers whose disk is near its reserve; run 'stave health'"}
      - alert: StaveTabletDiskFull
        expr: max by (cluster_id) (stave_catalog_full_disk_servers and on (cluster_id, node) stave_raft_leading == 1) > 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "cluster {{ $labels.cluster_id }} has {{ $value }} tablet servers that accept no rows, because their disk is full; run 'stave health'"}
      - alert: StavePlacementAtRisk
        expr: max by (cluster_id) (stave_catalog_at_risk_placement_goals and on (cluster_id, node) stave_raft_leading == 1) > 0
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "cluster {{ $labels.cluster_id }} has buckets that lack a replica or share a rack; 'stave health' names the tables, and 'stave rebalance apply' repairs them"}
      - alert: StaveRejectingWrites
        expr: sum by (cluster_id, code) (rate(stave_server_requests_total{code=~"BUSY|OUTCOME_UNKNOWN"}[5m])) > 0
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "cluster {{ $labels.cluster_id }} is failing requests with {{ $labels.code }}"}
