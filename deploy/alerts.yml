# Prometheus alert rules for cratepy. List this file under rule_files, and scrape each cluster as its own job.
# docs/reference/monitoring.md explains the metrics. Adjust the thresholds to your needs.
groups:
  - name: cratepy-cluster
    # A shard is missing for a moment when a partition is created or goes cold. Rules that looked only once a minute
    # would take two such moments for one long outage.
    interval: 15s
    rules:
      - alert: CratepyMissingPrimaries
        expr: max by (job) (cratepy_missing_primaries unless min_over_time(cratepy_missing_primaries[30s]) == 0) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Some rows cannot be read."
      - alert: CratepyNoMaster
        expr: cratepy_has_master == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} knows no master, and refuses writes."
      - alert: CratepyUnhealthyNode
        expr: cratepy_is_healthy == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has a bad disk or cannot reach other nodes. See its sys.node_checks."
      - alert: CratepyMissingReplicas
        expr: max by (job) (cratepy_missing_replicas) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The loss of another node may lose rows."
      - alert: CratepyMissingProcesses
        expr: cratepy_missing_processes > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "A process of {{ $labels.instance }} is down or does not answer."
      - alert: CratepyDiskFilling
        expr: min by (job, instance) (cratepy_disk_free_bytes / cratepy_disk_total_bytes) < 0.15
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} is 85 % full. Tables become read-only at 95 %."
      - alert: CratepyQueriesWaitForMemory
        expr: cratepy_fragments_waiting > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Large queries on {{ $labels.instance }} are waiting for memory."
      - alert: CratepyEventLoopLate
        expr: rate(cratepy_event_loop_delay_seconds_sum[5m]) > 0.2
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} needs more processor time."
  - name: cratepy-ingest
    rules:
      - alert: CratepyIngestRefused
        expr: >-
          sum by (job, reason) (increase(cratepy_ingest_refused_requests_total[10m])) > 0
          or sum by (job, reason) (
            cratepy_ingest_refused_requests_total unless cratepy_ingest_refused_requests_total offset 10m
          ) > 0
        labels:
          severity: warning
        annotations:
          summary: "Data of agents is being lost: {{ $labels.reason }}."
      - alert: CratepyIngestDeferred
        expr: sum by (job, reason) (rate(cratepy_ingest_deferred_requests_total[2m])) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Agents are holding their data back: {{ $labels.reason }}."
  - name: cratepy-backups
    rules:
      - alert: CratepySnapshotPolicyOverdue
        expr: max by (job, policy) (cratepy_snapshot_policy_overdue) == 1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Snapshot policy {{ $labels.policy }} has missed two runs."
      - alert: CratepySnapshotPolicyFailing
        expr: >-
          max by (job, policy) (cratepy_snapshot_policy_failures) > 0
          and max by (job, policy) (cratepy_snapshot_policy_enabled) == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The runs of snapshot policy {{ $labels.policy }} fail. See sys.snapshot_policies."
      - alert: CratepySnapshotVerificationFailed
        expr: >-
          max by (job, policy) (cratepy_snapshot_policy_verification_failed) == 1
          and max by (job, policy) (cratepy_snapshot_policy_enabled) == 1
        labels:
          severity: critical
        annotations:
          summary: "A snapshot of policy {{ $labels.policy }} is damaged or cannot be verified."
      - alert: CratepySnapshotCleanupFailing
        expr: >-
          max by (job, policy) (cratepy_snapshot_policy_cleanup_failed) == 1
          and max by (job, policy) (cratepy_snapshot_policy_enabled) == 1
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "Snapshot policy {{ $labels.policy }} cannot drop its old snapshots."
      - alert: CratepyBackupOld
        expr: >-
          min by (job, repository) (cratepy_backup_age_seconds) > 2 * 86400
          unless on (job, repository) cratepy_snapshot_policy_enabled == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The last good snapshot in {{ $labels.repository }} is older than two days."
      - alert: CratepyBackupFailed
        expr: max by (job, repository) (cratepy_backup_failures) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The latest snapshot in {{ $labels.repository }} has failed. See sys.backups."
  - name: cratepy-background
    rules:
      - alert: CratepySubscriptionLags
        expr: max by (job, subscription) (cratepy_subscription_lag_seconds) > 300
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Subscription {{ $labels.subscription }} is more than five minutes behind."
      - alert: CratepySubscriptionFailing
        expr: max by (job, subscription) (cratepy_subscription_failing) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Subscription {{ $labels.subscription }} cannot copy. See sys.subscriptions."
      - alert: CratepyRetentionDelayed
        expr: max by (job, oid, reason) (cratepy_retention_delay_seconds) > 3600
        labels:
          severity: warning
        annotations:
          summary: "Old rows stay in table {{ $labels.oid }}: {{ $labels.reason }}. See sys.retention."
      - alert: CratepyViewHoldsBackRetention
        expr: max by (job, oid, view_oid) (cratepy_retention_held_back_seconds) > 900
        labels:
          severity: warning
        annotations:
          summary: "View {{ $labels.view_oid }} keeps old rows in table {{ $labels.oid }}. See sys.materialized_views."
      - alert: CratepyRewriteWaits
        expr: max by (job, oid, reason) (cratepy_rewrite_seconds{reason!~"copying|partitions|failed"})
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "The rewrite or resize of {{ $labels.oid }} waits: {{ $labels.reason }}. See sys.resizes."
      - alert: CratepyRewriteStalled
        expr: >-
          max by (job, oid) (changes(cratepy_rewrite_progress_ratio[1h])) == 0
          and max by (job, oid) (cratepy_rewrite_seconds{reason="copying"}) > 3600
        labels:
          severity: warning
        annotations:
          summary: "The rewrite or resize of {{ $labels.oid }} has made no progress for an hour."
      - alert: CratepyRewriteFailed
        # A failure stays listed until the table's next rewrite or resize, so this fires only for the first hour.
        expr: >-
          max by (job, oid) (cratepy_rewrite_seconds{reason="failed"})
          unless max by (job, oid) (cratepy_rewrite_seconds{reason="failed"} offset 1h)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The rewrite or resize of {{ $labels.oid }} has failed. See sys.resizes."
      - alert: CratepyBackgroundTaskFailing
        # Views have their own alert.
        expr: cratepy_task_failing{task!="view_refresh"} > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Background task {{ $labels.task }} keeps failing on {{ $labels.instance }}. See sys.background_tasks."
      - alert: CratepyAuditLogLosesEntries
        expr: increase(cratepy_audit_lost_total[10m]) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has lost entries of the audit log."
      - alert: CratepyAuditLogStalled
        expr: cratepy_audit_waiting > 0 and increase(cratepy_audit_written_total[10m]) == 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot write to the audit log. See sys.checks."
      - alert: CratepyColdPartitionDamaged
        expr: max by (job) (cratepy_cold_partitions_damaged) > 0
        labels:
          severity: critical
        annotations:
          summary: "A file of a cold partition is damaged or missing. See sys.partition_tiers."
      - alert: CratepyViewRefreshFailed
        expr: max by (job, oid) (cratepy_view_refresh_failed) == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Materialized view {{ $labels.oid }} cannot be refreshed."
      - alert: CratepyViewLags
        expr: max by (job, oid) (cratepy_view_lag_seconds) > 2 * 86400
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Materialized view {{ $labels.oid }} has not been refreshed for two days."
      - alert: CratepyClocksDisagree
        expr: max by (job, machine) (abs(cratepy_clock_error_seconds)) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The clock of {{ $labels.machine }} disagrees with the other machines."
      - alert: CratepyRulesFail
        expr: max by (job) (cratepy_rules_failing) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Some alerting or recording rules keep failing. See sys.rules."
      - alert: CratepyRulesOverdue
        expr: max by (job) (cratepy_rule_groups_overdue) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Some rules are far behind their schedule. See sys.checks."
      - alert: CratepyReceiverFails
        expr: max by (job) (cratepy_receivers_failing) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "A receiver does not get its alerts. See sys.receivers."
      - alert: CratepyReceiverMissing
        expr: max by (job) (cratepy_rule_groups_without_receiver) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "A schema has alerting rules and no receiver. See sys.checks."
