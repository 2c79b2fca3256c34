version: 2
updates:
  - package-ecosystem: gomod
    directories: [/, /bench, /examples/kvstore, /examples/tiering, /test/e2e, /test/interop, /test/vitess, /tools]
    schedule:
      interval: monthly
    groups:
      go:
        patterns: ["*"]
    # These need a review of the Raft workarounds; see "Design decisions" in ARCHITECTURE.md.
    ignore:
      - dependency-name: github.com/hashicorp/raft
      - dependency-name: github.com/hashicorp/raft-wal
      - dependency-name: github.com/hashicorp/go-metrics

  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: monthly
