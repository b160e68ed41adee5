# Prometheus alerts for members that are scraped under a job name that contains dkv.
groups:
  - name: dkv
    rules:
      - alert: DkvMemberDown
        expr: up{job=~".*dkv.*"} == 0
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: Prometheus cannot reach the member. Check its process and its log.

      - alert: DkvNoLeader
        expr: etcd_server_has_leader{job=~".*dkv.*"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The member has no leader, and serves only serializable reads. Run dkv doctor.

      - alert: DkvCorrupt
        expr: dkv_corrupt{job=~".*dkv.*"} == 1
        labels: { severity: critical }
        annotations:
          summary: The member's data differs from that of the others. Run dkv doctor.

      - alert: DkvPeerUnreachable
        expr: dkv_peer_answers{job=~".*dkv.*"} == 0
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: The leader gets no answer from member {{ $labels.To }}. Run dkv doctor.

      - alert: DkvFrequentElections
        expr: increase(etcd_server_leader_changes_seen_total{job=~".*dkv.*"}[1h]) > 3
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The leader changes often. Check the disks, the network and --election-timeout.

      - alert: DkvSlowLink
        expr: dkv_slow_link{job=~".*dkv.*"} == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The link with member {{ $labels.To }} is slow or full. Run dkv doctor.

      - alert: DkvDiskFull
        expr: dkv_disk_has_room{job=~".*dkv.*"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The disk has no space for writes. Free some space, or enlarge the disk.

      - alert: DkvQuotaNearlyFull
        expr: etcd_mvcc_db_total_size_in_use_in_bytes{job=~".*dkv.*"} / etcd_server_quota_backend_bytes{job=~".*dkv.*"} > 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Puts will soon be refused. Delete keys, compact, or raise --quota-backend-bytes.

      - alert: DkvLowMemory
        expr: max_over_time(dkv_memory_pressure{job=~".*dkv.*"}[2m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The member is near its memory limit, and ends readers or refuses work. Give it more memory.

      - alert: DkvSlowDisk
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~".*dkv.*"}[5m])) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: One WAL sync in a hundred takes over 100 ms. Give dkv a faster or dedicated disk.

      - alert: DkvApplyLag
        expr: etcd_server_proposals_committed_total{job=~".*dkv.*"} - etcd_server_proposals_applied_total{job=~".*dkv.*"} > 5000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The member cannot keep up with the log. Check its processor and its disk.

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
          summary: The last good backup is older than two intervals. Run dkv doctor.

      - alert: DkvAuditLinesLost
        expr: increase(dkv_audit_lines_dropped_total{job=~".*dkv.*"}[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: The audit log is full or too slow, and has lost lines.

      - alert: DkvPrefixQuotaNearlyFull
        expr: dkv_prefix_quota_used{job=~".*dkv.*"} / (dkv_prefix_quota_limit{job=~".*dkv.*"} > 0) >= 0.8
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: The prefix {{ $labels.prefix }} has used 80% of its {{ $labels.resource }}. Run dkv quota list.

      - alert: DkvClientRateLimited
        expr: rate(dkv_rate_limit_exceeded_total{job=~".*dkv.*",mode="enforce"}[5m]) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: The limit for {{ $labels.kind }} {{ $labels.name }} keeps refusing requests. Run dkv top.

      - alert: DkvLinkDown
        expr: dkv_geo_link_up{job=~".*dkv.*"} == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The link {{ $labels.link }} is broken or held. Run dkv geo status.

      - alert: DkvFileDescriptorsLow
        expr: process_open_fds{job=~".*dkv.*"} / process_max_fds{job=~".*dkv.*"} > 0.8
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The member will soon refuse connections. Raise its open-file limit.

      - alert: DkvConnectionsClosed
        expr: rate(dkv_client_connections_closed_total{job=~".*dkv.*",reason=~"connection_limit|http2_limit|memory"}[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The member keeps closing client connections for {{ $labels.reason }}. Its log names the clients.

      - alert: DkvCertificateExpiring
        expr: >-
          dkv_tls_expiry_timestamp_seconds{job=~".*dkv.*",kind!="crl"} < time() + 14 * 86400
          or dkv_tls_expiry_timestamp_seconds{job=~".*dkv.*",kind="crl"} < time()
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The file {{ $labels.file }} has expired, or expires within 14 days. Replace it.
