# Prometheus alerts for members that are scraped under a job name that contains dkv.
groups:
  - name: dkv
    rules:
      # Each member decides its own findings. These three rules cover all of them, including those of later releases.
      # Their ranges bridge the pauses of a finding that comes and goes.
      - alert: DkvUnavailable
        expr: max_over_time(dkv_finding_start_timestamp_seconds{job=~".*dkv.*",severity="unavailable"}[90s])
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.subject }}: {{ $labels.finding }} since {{ $value | humanizeTimestamp }}"
          description: "{{ $labels.remedy }}. dkv status shows the evidence."

      - alert: DkvDegraded
        expr: max_over_time(dkv_finding_start_timestamp_seconds{job=~".*dkv.*",severity="degraded"}[2m])
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.subject }}: {{ $labels.finding }} since {{ $value | humanizeTimestamp }}"
          description: "{{ $labels.remedy }}. dkv status shows the evidence."

      - alert: DkvWarning
        expr: max_over_time(dkv_finding_start_timestamp_seconds{job=~".*dkv.*",severity="warning"}[2m])
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.subject }}: {{ $labels.finding }} since {{ $value | humanizeTimestamp }}"
          description: "{{ $labels.remedy }}. dkv status shows the evidence."

      # A member cannot report that it is down, and an older release has no findings.
      - alert: DkvMemberDown
        expr: up{job=~".*dkv.*"} == 0
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: Prometheus cannot reach the member. Check its process and its log.

      - alert: DkvNoVerdict
        expr: etcd_server_has_leader{job=~".*dkv.*"} unless on (job, instance) dkv_verdict{job=~".*dkv.*"}
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: The member runs release 0.1.3 or earlier, whose faults these rules do not see. Finish the upgrade.

      # A finding describes the present. The remaining rules watch past events, and trends that outlast a member's run.
      - alert: DkvFrequentElections
        expr: increase(etcd_server_leader_changes_seen_total{job=~".*dkv.*"}[1h]) > 3
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The leader changes often. Check the disks, the network and --election-timeout.

      - alert: DkvSlowDisk
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~".*dkv.*"}[5m])) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: One WAL sync in a hundred takes over 100 ms. Give dkv a faster or dedicated disk.

      - alert: DkvSnapshotFailing
        expr: increase(dkv_snapshot_failures_total{job=~".*dkv.*"}[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: A snapshot has failed. The member's log has the cause.

      - alert: DkvVoterReplaced
        expr: increase(dkv_replacements_total{job=~".*dkv.*"}[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: A spare has replaced a dead voter. Start a new spare.

      - alert: DkvBackupTooOld
        expr: >-
          time() - max by (job) (dkv_backup_last_success_timestamp_seconds{job=~".*dkv.*"})
          > 2 * max by (job) (dkv_backup_interval_seconds{job=~".*dkv.*"} > 0)
        for: 15m
        labels: { severity: critical }
        annotations:
          summary: The last good backup is older than two intervals. Run dkv status --cluster.

      - alert: DkvAuditLinesLost
        expr: increase(dkv_audit_lines_dropped_total{job=~".*dkv.*"}[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: The audit log is full or too slow, and has lost lines.

      - alert: DkvFileDescriptorsLow
        expr: process_open_fds{job=~".*dkv.*"} / process_max_fds{job=~".*dkv.*"} > 0.8
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The member will soon refuse connections. Raise its open-file limit.
