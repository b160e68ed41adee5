# For `promtool test rules`: every alert fires for a failing member, and none for a healthy one.
rule_files: [../../../docs/deploy/alerts.yaml]
tests:
  - interval: 1m
    input_series:
      - { series: 'up{job="dkv",instance="healthy"}', values: 1+0x80 }
      - { series: 'etcd_server_has_leader{job="dkv",instance="healthy"}', values: 1+0x80 }
      - { series: 'etcd_server_leader_changes_seen_total{job="dkv",instance="healthy"}', values: 9+0x80 }
      - { series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="dkv",instance="healthy",le="0.064"}', values: 0+100x80 }
      - { series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="dkv",instance="healthy",le="0.512"}', values: 0+100x80 }
      - { series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="dkv",instance="healthy",le="+Inf"}', values: 0+100x80 }
      - { series: 'dkv_snapshot_failures_total{job="dkv",instance="healthy"}', values: 2+0x80 }
      - { series: 'dkv_replacements_total{job="dkv",instance="healthy"}', values: 1+0x80 }
      - { series: 'process_open_fds{job="dkv",instance="healthy"}', values: 50+0x80 }
      - { series: 'process_max_fds{job="dkv",instance="healthy"}', values: 100+0x80 }
      - { series: 'up{job="dkv",instance="failing"}', values: 0+0x80 }
      - { series: 'etcd_server_has_leader{job="dkv",instance="failing"}', values: 0+0x80 }
      - { series: 'etcd_server_leader_changes_seen_total{job="dkv",instance="failing"}', values: 0+1x80 }
      - { series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="dkv",instance="failing",le="0.064"}', values: 0+90x80 }
      - { series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="dkv",instance="failing",le="0.512"}', values: 0+100x80 }
      - { series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="dkv",instance="failing",le="+Inf"}', values: 0+100x80 }
      - { series: 'dkv_snapshot_failures_total{job="dkv",instance="failing"}', values: 0+1x80 }
      - { series: 'dkv_replacements_total{job="dkv",instance="failing"}', values: 0+0x60 1+0x20 }
      - { series: 'process_open_fds{job="dkv",instance="failing"}', values: 90+0x80 }
      - { series: 'process_max_fds{job="dkv",instance="failing"}', values: 100+0x80 }
      - { series: 'dkv_audit_lines_dropped_total{job="dkv",instance="healthy"}', values: 3+0x80 }
      - { series: 'dkv_audit_lines_dropped_total{job="dkv",instance="failing"}', values: 0+1x80 }
      - { series: 'dkv_verdict{job="dkv",instance="healthy"}', values: 0+0x80 }
      - { series: 'dkv_finding_start_timestamp_seconds{job="dkv",instance="healthy",severity="notice",finding="f",subject="s",remedy="r"}', values: 60+0x80 }
      - { series: 'dkv_finding_start_timestamp_seconds{job="dkv",instance="healthy",severity="degraded",finding="f",subject="s",remedy="r"}', values: '_x67 60 stale' }
      - { series: 'dkv_finding_start_timestamp_seconds{job="dkv",instance="failing",severity="unavailable",finding="f",subject="s",remedy="r"}', values: 60+0x80 }
      - { series: 'dkv_finding_start_timestamp_seconds{job="dkv",instance="failing",severity="warning",finding="f",subject="s",remedy="r"}', values: 60+0x80 }
      - { series: 'dkv_finding_start_timestamp_seconds{job="dkv",instance="failing",severity="degraded",finding="f",subject="s",remedy="r"}', values: '60 stale 60 stale 60 stale 60 stale 60 stale 60 stale 60 stale 60 stale 60 stale 60 stale 60 stale 60 stale 60 stale 60 stale 60 stale 60 stale 60 stale 60 stale 60 stale 60 stale 60 stale 60 stale 60 stale 60 stale 60 stale 60 stale 60 stale 60 stale 60 stale 60 stale 60 stale 60 stale 60 stale 60 stale 60 stale 60 stale 60 stale 60 stale 60 stale 60' }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertstate="firing"})
        eval_time: 70m
        exp_samples:
          - { labels: '{instance="failing"}', value: 11 }
    alert_rule_test:
      - alertname: DkvUnavailable
        eval_time: 70m
        exp_alerts:
          - exp_labels: { job: dkv, instance: failing, severity: critical, finding: f, subject: s, remedy: r }
            exp_annotations:
              summary: "s: f since 1970-01-01 00:01:00 +0000 UTC"
              description: r. dkv status shows the evidence.
  # This alert is about a whole cluster. Only its leader has a recent time.
  - interval: 1m
    input_series:
      - { series: 'dkv_backup_interval_seconds{job="dkv-healthy"}', values: 300+0x40 }
      - { series: 'dkv_backup_last_success_timestamp_seconds{job="dkv-healthy",instance="leader"}', values: 0+60x40 }
      - { series: 'dkv_backup_last_success_timestamp_seconds{job="dkv-healthy",instance="follower"}', values: 0+0x40 }
      - { series: 'dkv_backup_interval_seconds{job="dkv-unscheduled"}', values: 0+0x40 }
      - { series: 'dkv_backup_last_success_timestamp_seconds{job="dkv-unscheduled"}', values: 0+0x40 }
      - { series: 'dkv_backup_interval_seconds{job="dkv-failing"}', values: 300+0x40 }
      - { series: 'dkv_backup_last_success_timestamp_seconds{job="dkv-failing"}', values: 0+0x40 }
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - { labels: '{job="dkv-failing"}', value: 1 }
