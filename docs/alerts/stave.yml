# Alerts for Prometheus; load them as a rule file. They hold for any number of clusters in
# one Prometheus. Only StaveNodeDown depends on your configuration: the scrape job of the
# HTTP ports is called stave.
groups:
  - name: stave
    rules:
      - alert: StaveNoLeader
        # Every cluster that had metrics within a day, but for those with one leader: a
        # cluster whose nodes are all down has no metrics any more.
        expr: group by (cluster_id) (last_over_time(stave_raft_leading[1d])) unless sum by (cluster_id) (stave_raft_leading) == 1
        for: 30s
        labels: {severity: critical}
        annotations: {summary: "cluster {{ $labels.cluster_id }} has no leader, and takes no writes"}
      - alert: StaveNodeDown
        expr: up{job="stave"} == 0
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} does not answer"}
      - alert: StaveNodeCannotServe
        expr: max by (cluster_id, node) (stave_raft_isolated) > 0 or max by (cluster_id, node) (stave_raft_gated) > 0
        for: 10s
        labels: {severity: critical}
        annotations: {summary: "node {{ $labels.node }} is cut off, removed or fenced, or its disk takes no writes: ask it with 'stave cluster status'"}
      - alert: StaveElections
        expr: max by (cluster_id) (increase(stave_raft_term[10m])) > 3
        labels: {severity: warning}
        annotations: {summary: "cluster {{ $labels.cluster_id }} changes its leader again and again: look at disks and network"}
      - alert: StaveNodeBehind
        expr: max by (cluster_id) (stave_raft_commit_index) - min by (cluster_id) (stave_raft_applied_index) > 100000
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "a node of cluster {{ $labels.cluster_id }} does not keep up"}
      - alert: StaveFollowerStalled
        expr: max by (cluster_id) (stave_raft_stalled_followers) > 0
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "a follower of cluster {{ $labels.cluster_id }} makes no replication progress: 'stave cluster status' names it"}
      - alert: StaveCommitStalled
        expr: max by (cluster_id) (stave_raft_commit_stalled) > 0
        for: 10s
        labels: {severity: critical}
        annotations: {summary: "the leader of cluster {{ $labels.cluster_id }} cannot commit writes: check the disks and network of its followers"}
      - alert: StaveSlowDisk
        # Every write waits for one sync, and an election for eight.
        expr: histogram_quantile(0.99, sum by (cluster_id, node, le) (rate(stave_raft_append_duration_seconds_bucket[5m]))) > 0.25
        labels: {severity: warning}
        annotations: {summary: "node {{ $labels.node }} syncs its log too slowly"}
      - alert: StaveQuotaLow
        expr: max by (cluster_id) (stave_raft_quota_used_bytes) > 0.8 * max by (cluster_id) (stave_raft_quota_bytes)
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "cluster {{ $labels.cluster_id }} uses more than 80% of its quota: delete data or add memory"}
      - alert: StaveCertificateEnds
        expr: min by (cluster_id, node) (stave_tls_certificate_end_timestamp_seconds) - time() < 14 * 86400
        labels: {severity: warning}
        annotations: {summary: "a certificate of node {{ $labels.node }} ends within two weeks"}
      - alert: StaveBackupLate
        expr: time() - max by (cluster_id) (stave_backup_newest_timestamp_seconds) > 2 * max by (cluster_id) (stave_backup_interval_seconds)
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "cluster {{ $labels.cluster_id }} has no recent backup: 'stave cluster status' says why"}
      - alert: StaveUnassigned
        expr: max by (cluster_id) (stave_catalog_unassigned) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "cluster {{ $labels.cluster_id }} has too few tablet servers for its tables; drop this rule if you have none"}
      - alert: StaveRefusesWrites
        expr: sum by (cluster_id, code) (rate(stave_server_requests_total{code=~"BUSY|OUTCOME_UNKNOWN"}[5m])) > 0
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "cluster {{ $labels.cluster_id }} answers {{ $labels.code }}"}
