# Prometheus alert rules. They expect a scrape job named "orochi" with all servers of one cluster; see docs/guides/monitoring.md.
groups:
  - name: orochi
    rules:
      - alert: OrochiServerDown
        expr: up{job="orochi"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped"
          description: Check that PostgreSQL is running, and look for HTTP endpoint warnings in its log.

      - alert: OrochiNodeUnreachable
        expr: min by (job, node) (orochi_member_up{role="primary"}) == 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.node }} is unreachable"
          description: Queries on its shards fail. Run orochi.health() on another node for the cause.

      - alert: OrochiReplicaUnreachable
        expr: min by (job, member, role) (orochi_member_up{role!="primary"}) == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Member {{ $labels.member }}, a {{ $labels.role }}, is unreachable"
          description: orochi.replication_status() shows its address.

      - alert: OrochiNoQuorum
        expr: orochi_raft_has_quorum == 0 or orochi_raft_has_leader == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no Raft quorum or leader"
          description: Failover and cluster changes are blocked until a majority of the voters is reachable.

      - alert: OrochiFrequentElections
        expr: changes(orochi_raft_term[15m]) > 5
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} sees frequent Raft elections"
          description: Check network latency, CPU load and disk sync times.

      - alert: OrochiServerFenced
        expr: orochi_fenced == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is fenced"
          description: Its status page shows the reason and the repair.

      - alert: OrochiCertificateExpiring
        expr: orochi_certificate_remaining_seconds < 30 * 86400
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The certificate in {{ $labels.file }} on {{ $labels.instance }} expires within 30 days"
          description: Renew it. orochi.health() has the date.

      - alert: OrochiCertificateExpiryImminent
        expr: orochi_certificate_remaining_seconds < 3 * 86400
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The certificate in {{ $labels.file }} on {{ $labels.instance }} has less than 3 days left"
          description: Once it has expired, clients and other servers cannot connect.

      - alert: OrochiCertificateNotLoaded
        expr: orochi_certificate_needs_reload == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has not loaded its new {{ $labels.file }}"
          description: It uses the previous certificate until pg_reload_conf() is called.

      - alert: OrochiFailoverUnsafe
        expr: min by (job, node) (orochi_node_failover_safe) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} cannot fail over"
          description: orochi.replication_status() shows why.

      - alert: OrochiReplicationLag
        expr: max by (job, node, member) (orochi_replication_lag_bytes) > 256 * 1024 * 1024
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A standby of node {{ $labels.node }} is more than 256 MB behind"
          description: A failover must replay this WAL first. Check its disk and its long-running queries.

      - alert: OrochiBackupMissing
        expr: orochi_backup_missing == 1 and on (job, instance) orochi_primary == 1
        for: 6h
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no backup"
          description: Set up backups as in docs/guides/backup.md, or check journalctl -u orochi-backup.

      - alert: OrochiBackupOverdue
        expr: orochi_backup_overdue == 1 and on (job, instance) orochi_primary == 1
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "The latest backup or restore point of {{ $labels.instance }} is too old"
          description: A restore would lose everything since the latest restore point. Check journalctl -u orochi-backup and orochi.health().

      - alert: OrochiQueryFailures
        expr: rate(orochi_executor_failures_total[5m]) > 0.05 * rate(orochi_distributed_queries_total[5m])
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Over 5% of the distributed queries on {{ $labels.instance }} fail"
          description: The server log has the errors.

      - alert: OrochiShardMoveFailed
        expr: max by (job) (delta(orochi_shard_moves{state="failed"}[15m])) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A shard move failed"
          description: orochi.shard_moves() has the error. The shard stays on its source node.

      - alert: OrochiPipelineFailing
        expr: orochi_pipeline_failing == 1 and on (job, instance) orochi_primary == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Pipeline {{ $labels.pipeline }} on {{ $labels.instance }} is failing"
          description: orochi.pipeline_status() has the error.

      - alert: OrochiPipelineLag
        expr: (orochi_pipeline_lag_messages > 1e6 or orochi_pipeline_lag_bytes > 1e9) and on (job, instance) orochi_primary == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Pipeline {{ $labels.pipeline }} on {{ $labels.instance }} is far behind"
          description: orochi.pipeline_lag() shows the lag of each partition or file.

      - alert: OrochiMirrorBehind
        expr: (orochi_mirror_failing == 1 or orochi_mirror_lag_seconds > 900) and on (job, instance) orochi_primary == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Mirror {{ $labels.mirror }} on {{ $labels.instance }} is failing or far behind"
          description: Its source retains WAL. orochi.mirror_status() has the cause.

      - alert: OrochiWorkerDown
        expr: orochi_worker_up == 0 and on (job, instance) orochi_primary == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.kind }} worker on {{ $labels.instance }} is not running"
          description: Check orochi.workers() and max_worker_processes.

      - alert: OrochiCompactionErrors
        expr: increase(orochi_mover_errors_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Compaction keeps failing on {{ $labels.instance }}"
          description: orochi.workers() has the last error.

      - alert: OrochiWritesThrottled
        expr: rate(orochi_writes_delayed_total[5m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Backpressure is delaying writes on {{ $labels.instance }}"
          description: Compaction is behind. orochi.health() names the tables.

      - alert: OrochiWraparound
        expr: orochi_transaction_id_age > 1e9 or orochi_multixact_id_age > 1e9 or orochi_multixact_members_used_ratio > 0.75
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is approaching transaction ID or multixact wraparound"
          description: VACUUM is failing, blocked or too slow. orochi.health() names the database.

      - alert: OrochiRowNumbersLow
        expr: orochi_row_numbers_used_ratio > 0.75
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Table {{ $labels.table }} on {{ $labels.instance }} is running out of row numbers"
          description: VACUUM FULL renumbers the rows. orochi.health() names the chunk or shard.

      - alert: OrochiMetricsIncomplete
        expr: orochi_database_up == 0 or orochi_source_up == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Gauges of database {{ $labels.database }} on {{ $labels.instance }} are missing"
          description: Alerts that use them cannot fire. The status page shows the error.
