# For `promtool test rules`: every alert fires for a failing member, and none for a healthy one.
rule_files: [../../../docs/deploy/alerts.yaml]
tests:
  - interval: 1m
    input_series:
      - { series: 'up{job="dkv",instance="healthy"}', values: 1+0x40 }
      - { series: 'etcd_server_has_leader{job="dkv",instance="healthy"}', values: 1+0x40 }
      - { series: 'dkv_corrupt{job="dkv",instance="healthy"}', values: 0+0x40 }
      - { series: 'dkv_peer_answers{job="dkv",instance="healthy"}', values: 1+0x40 }
      - { series: 'etcd_server_leader_changes_seen_total{job="dkv",instance="healthy"}', values: 9+0x40 }
      - { series: 'dkv_slow_link{job="dkv",instance="healthy"}', values: 0+0x40 }
      - { series: 'dkv_disk_has_room{job="dkv",instance="healthy"}', values: 1+0x40 }
      - { series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="dkv",instance="healthy"}', values: 80+0x40 }
      - { series: 'etcd_server_quota_backend_bytes{job="dkv",instance="healthy"}', values: 100+0x40 }
      - { series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="dkv",instance="healthy",le="0.064"}', values: 0+100x40 }
      - { series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="dkv",instance="healthy",le="0.512"}', values: 0+100x40 }
      - { series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="dkv",instance="healthy",le="+Inf"}', values: 0+100x40 }
      - { series: 'etcd_server_proposals_committed_total{job="dkv",instance="healthy"}', values: 0+900x40 }
      - { series: 'etcd_server_proposals_applied_total{job="dkv",instance="healthy"}', values: 0+900x40 }
      - { series: 'dkv_snapshot_failures_total{job="dkv",instance="healthy"}', values: 2+0x40 }
      - { series: 'dkv_replacements_total{job="dkv",instance="healthy"}', values: 1+0x40 }
      - { series: 'dkv_geo_link_up{job="dkv",instance="healthy"}', values: 1+0x40 }
      - { series: 'process_open_fds{job="dkv",instance="healthy"}', values: 50+0x40 }
      - { series: 'process_max_fds{job="dkv",instance="healthy"}', values: 100+0x40 }
      - { series: 'up{job="dkv",instance="failing"}', values: 0+0x40 }
      - { series: 'etcd_server_has_leader{job="dkv",instance="failing"}', values: 0+0x40 }
      - { series: 'dkv_corrupt{job="dkv",instance="failing"}', values: 1+0x40 }
      - { series: 'dkv_peer_answers{job="dkv",instance="failing"}', values: 0+0x40 }
      - { series: 'etcd_server_leader_changes_seen_total{job="dkv",instance="failing"}', values: 0+1x40 }
      - { series: 'dkv_slow_link{job="dkv",instance="failing"}', values: 1+0x40 }
      - { series: 'dkv_disk_has_room{job="dkv",instance="failing"}', values: 0+0x40 }
      - { series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="dkv",instance="failing"}', values: 95+0x40 }
      - { series: 'etcd_server_quota_backend_bytes{job="dkv",instance="failing"}', values: 100+0x40 }
      - { series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="dkv",instance="failing",le="0.064"}', values: 0+90x40 }
      - { series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="dkv",instance="failing",le="0.512"}', values: 0+100x40 }
      - { series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="dkv",instance="failing",le="+Inf"}', values: 0+100x40 }
      - { series: 'etcd_server_proposals_committed_total{job="dkv",instance="failing"}', values: 0+900x40 }
      - { series: 'etcd_server_proposals_applied_total{job="dkv",instance="failing"}', values: 0+100x40 }
      - { series: 'dkv_snapshot_failures_total{job="dkv",instance="failing"}', values: 0+1x40 }
      - { series: 'dkv_replacements_total{job="dkv",instance="failing"}', values: 0+0x20 1+0x20 }
      - { series: 'dkv_geo_link_up{job="dkv",instance="failing"}', values: 0+0x40 }
      - { series: 'process_open_fds{job="dkv",instance="failing"}', values: 90+0x40 }
      - { series: 'process_max_fds{job="dkv",instance="failing"}', values: 100+0x40 }
      - { series: 'dkv_tls_expiry_timestamp_seconds{job="dkv",instance="healthy",kind="ca"}', values: 2000000+0x40 }
      - { series: 'dkv_tls_expiry_timestamp_seconds{job="dkv",instance="healthy",kind="crl"}', values: 90000+0x40 }
      - { series: 'dkv_tls_expiry_timestamp_seconds{job="dkv",instance="failing",kind="ca"}', values: 90000+0x40 }
      - { series: 'dkv_tls_expiry_timestamp_seconds{job="dkv",instance="failing",kind="crl"}', values: 60+0x40 }
      - { series: 'dkv_prefix_quota_used{job="dkv",instance="healthy"}', values: 79+0x40 }
      - { series: 'dkv_prefix_quota_limit{job="dkv",instance="healthy"}', values: 100+0x40 }
      - { series: 'dkv_prefix_quota_used{job="dkv",instance="failing"}', values: 80+0x40 }
      - { series: 'dkv_prefix_quota_limit{job="dkv",instance="failing"}', values: 100+0x40 }
      - { series: 'dkv_rate_limit_exceeded_total{job="dkv",instance="healthy",mode="log-only"}', values: 0+1x40 }
      - { series: 'dkv_rate_limit_exceeded_total{job="dkv",instance="failing",mode="enforce"}', values: 0+1x40 }
      - { series: 'dkv_memory_pressure{job="dkv",instance="healthy"}', values: 0+0x40 }
      - { series: 'dkv_memory_pressure{job="dkv",instance="failing"}', values: 2+0x40 }
      - { series: 'dkv_audit_lines_dropped_total{job="dkv",instance="healthy"}', values: 3+0x40 }
      - { series: 'dkv_audit_lines_dropped_total{job="dkv",instance="failing"}', values: 0+1x40 }
      - { series: 'dkv_client_connections_closed_total{job="dkv",instance="healthy",reason="idle"}', values: 0+1x40 }
      - { series: 'dkv_client_connections_closed_total{job="dkv",instance="failing",reason="connection_limit"}', values: 0+1x40 }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - { labels: '{instance="failing"}', value: 21 }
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
