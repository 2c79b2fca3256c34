# The test sets the name, addresses and directories of each server in the environment.
scope: records
bootstrap:
  dcs:
    ttl: 20 # failover.SessionTimeout
    loop_wait: 5
    retry_timeout: 7
    # With asynchronous replication, a failover can lose acknowledged writes on any store.
    synchronous_mode: true
    synchronous_mode_strict: true
    postgresql:
      use_pg_rewind: true
  initdb:
    - data-checksums
    - no-sync
    - locale: C
postgresql:
  authentication:
    superuser: {username: postgres}
    replication: {username: replicator}
  basebackup:
    checkpoint: fast
  parameters:
    unix_socket_directories: ""
  pg_hba:
    - host all all 127.0.0.0/8 trust
    - host replication all 127.0.0.0/8 trust
