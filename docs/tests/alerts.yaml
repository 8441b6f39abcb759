# Run with `promtool test rules`. Each case lists all alerts that fire after 90 minutes of its series.
rule_files: [../alerts.yaml]
evaluation_interval: 15m
tests:
  - name: a healthy, busy cluster
    interval: 1m
    input_series:
      - { series: 'up{job="cairn",instance="m0"}', values: 1+0x90 }
      - { series: 'up{job="cairn",instance="m1"}', values: 1+0x90 }
      - { series: 'up{job="cairn",instance="m2"}', values: 1+0x90 }
      - { series: 'etcd_server_has_leader{job="cairn"}', values: 1+0x90 }
      - { series: 'etcd_server_leader_changes_seen_total{job="cairn"}', values: 1+0x90 }
      - { series: 'etcd_mvcc_db_total_size_in_bytes{job="cairn"}', values: 900000000+0x90 }
      - { series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="cairn"}', values: 600000000+100000x90 }
      - { series: 'etcd_server_quota_backend_bytes{job="cairn"}', values: 2000000000+0x90 }
      - { series: 'etcd_mvcc_db_total_size_in_bytes{job="cairn",instance="unlimited"}', values: 1000+0x90 }
      - { series: 'etcd_server_quota_backend_bytes{job="cairn",instance="unlimited"}', values: -1+0x90 }
      - { series: 'etcd_debugging_mvcc_compact_revision{job="cairn"}', values: 0+1000x90 }
      - { series: 'etcd_debugging_mvcc_current_revision{job="cairn"}', values: 5000+1000x90 }
      - { series: 'etcd_debugging_mvcc_keys_total{job="cairn"}', values: 5000+100x90 }
      - { series: 'cairn_leases{job="cairn"}', values: 0+100x90 }
      - { series: 'cairn_watch_lag_seconds{job="cairn"}', values: 1+0x90 }
      - { series: 'cairn_resource_held{job="cairn",resource="watchers"}', values: 5000+1x90 }
      - { series: 'cairn_repeated_failures{job="cairn",kind="requests_fail"}', values: 0+0x90 }
      - { series: 'cairn_clock_seconds{job="cairn"}', values: 1+60x90 }
      - { series: 'etcd_disk_wal_fsync_duration_seconds_sum{job="cairn"}', values: 0+20x90 }
      - { series: 'etcd_disk_wal_fsync_duration_seconds_count{job="cairn"}', values: 0+10000x90 }
      - { series: 'cairn_disk_free_bytes{job="cairn"}', values: 50000000000+0x90 }
      - { series: 'cairn_disk_size_bytes{job="cairn"}', values: 900000000000+0x90 }
      - { series: 'cairn_server_mode{job="cairn",mode="learner"}', values: 1+0x90 }
      - { series: 'cairn_backup_overdue{job="cairn",instance="m0"}', values: 0+0x90 }
      - { series: 'cairn_backup_overdue{job="cairn",instance="m1"}', values: 1+0x90 }
      - { series: 'cairn_backup_failures_total{job="cairn"}', values: 4+0x90 }
      - { series: 'cairn_tls_certificate_expiry_days{job="cairn"}', values: 300+0x90 }
      - { series: 'grpc_server_handling_seconds_bucket{job="cairn",grpc_method="Lock",grpc_type="unary",le="5"}', values: 0+0x90 }
      - { series: 'grpc_server_handling_seconds_bucket{job="cairn",grpc_method="Lock",grpc_type="unary",le="10"}', values: 0+60x90 }
      - { series: 'grpc_server_handling_seconds_bucket{job="cairn",grpc_method="Lock",grpc_type="unary",le="+Inf"}', values: 0+60x90 }
    promql_expr_test:
      - { expr: &firing 'group by (alertname) (ALERTS{alertstate="firing"})', eval_time: 90m, exp_samples: [] }
  - name: etcdMembersDown
    interval: 1m
    input_series:
      - { series: 'up{job="cairn",instance="m0"}', values: 1+0x90 }
      - { series: 'up{job="cairn",instance="m1"}', values: 1+0x90 }
      - { series: 'up{job="cairn",instance="m2"}', values: 0+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="etcdMembersDown"}', value: 1 }] }
  - name: etcdInsufficientMembers
    interval: 1m
    input_series:
      - { series: 'up{job="cairn",instance="m0"}', values: 1+0x90 }
      - { series: 'up{job="cairn",instance="m1"}', values: 0+0x90 }
      - { series: 'up{job="cairn",instance="m2"}', values: 0+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="etcdInsufficientMembers"}', value: 1 }, { labels: '{alertname="etcdMembersDown"}', value: 1 }] }
  - name: etcdNoLeader
    interval: 1m
    input_series:
      - { series: 'etcd_server_has_leader{job="cairn"}', values: 0+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="etcdNoLeader"}', value: 1 }] }
  - name: etcdHighNumberOfLeaderChanges
    interval: 1m
    input_series:
      - { series: 'etcd_server_leader_changes_seen_total{job="cairn"}', values: 0+1x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="etcdHighNumberOfLeaderChanges"}', value: 1 }] }
  - name: etcdMemberCommunicationSlow
    interval: 1m
    input_series:
      - { series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="cairn",le="0.2048"}', values: 0+0x90 }
      - { series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="cairn",le="0.4096"}', values: 0+60x90 }
      - { series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="cairn",le="+Inf"}', values: 0+60x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="etcdMemberCommunicationSlow"}', value: 1 }] }
  - name: etcdHighNumberOfFailedProposals
    interval: 1m
    input_series:
      - { series: 'etcd_server_proposals_failed_total{job="cairn"}', values: 0+600x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="etcdHighNumberOfFailedProposals"}', value: 1 }] }
  - name: etcdHighFsyncDurations
    interval: 1m
    input_series:
      - { series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="cairn",le="0.512"}', values: 0+0x90 }
      - { series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="cairn",le="1.024"}', values: 0+60x90 }
      - { series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="cairn",le="+Inf"}', values: 0+60x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="etcdHighFsyncDurations"}', value: 1 }] }
  - name: etcdHighCommitDurations
    interval: 1m
    input_series:
      - { series: 'etcd_disk_backend_commit_duration_seconds_bucket{job="cairn",le="4.096"}', values: 0+0x90 }
      - { series: 'etcd_disk_backend_commit_duration_seconds_bucket{job="cairn",le="8.192"}', values: 0+60x90 }
      - { series: 'etcd_disk_backend_commit_duration_seconds_bucket{job="cairn",le="+Inf"}', values: 0+60x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="etcdHighCommitDurations"}', value: 1 }] }
  - name: etcdDatabaseQuotaLowSpace
    interval: 1m
    input_series:
      - { series: 'etcd_mvcc_db_total_size_in_bytes{job="cairn"}', values: 1950000000+0x90 }
      - { series: 'etcd_server_quota_backend_bytes{job="cairn"}', values: 2000000000+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="etcdDatabaseQuotaLowSpace"}', value: 1 }] }
  - name: etcdHighNumberOfFailedGRPCRequests
    interval: 1m
    input_series:
      - { series: 'grpc_server_handled_total{job="cairn",grpc_code="OK"}', values: 0+90x90 }
      - { series: 'grpc_server_handled_total{job="cairn",grpc_code="Unavailable"}', values: 0+10x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="etcdHighNumberOfFailedGRPCRequests"}', value: 1 }] }
  - name: etcdGRPCRequestsSlow
    interval: 1m
    input_series:
      - { series: 'grpc_server_handling_seconds_bucket{job="cairn",grpc_method="Range",grpc_type="unary",le="0.25"}', values: 0+0x90 }
      - { series: 'grpc_server_handling_seconds_bucket{job="cairn",grpc_method="Range",grpc_type="unary",le="0.5"}', values: 0+60x90 }
      - { series: 'grpc_server_handling_seconds_bucket{job="cairn",grpc_method="Range",grpc_type="unary",le="+Inf"}', values: 0+60x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="etcdGRPCRequestsSlow"}', value: 1 }] }
  - name: etcdExcessiveDatabaseGrowth
    interval: 1m
    input_series:
      - { series: 'etcd_mvcc_db_total_size_in_bytes{job="cairn"}', values: 0+10000000x90 }
      - { series: 'etcd_server_quota_backend_bytes{job="cairn"}', values: 2000000000+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="etcdExcessiveDatabaseGrowth"}', value: 1 }] }
  - name: etcdDatabaseHighFragmentationRatio
    interval: 1m
    input_series:
      - { series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="cairn"}', values: 200000000+0x90 }
      - { series: 'etcd_mvcc_db_total_size_in_bytes{job="cairn"}', values: 900000000+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="etcdDatabaseHighFragmentationRatio"}', value: 1 }] }
  - name: CairnNoSpace
    interval: 1m
    input_series:
      - { series: 'etcd_debugging_server_alarms{job="cairn",alarm_type="NOSPACE",server_id="a"}', values: 1+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="CairnNoSpace"}', value: 1 }] }
  - name: CairnCorrupt
    interval: 1m
    input_series:
      - { series: 'etcd_debugging_server_alarms{job="cairn",alarm_type="CORRUPT",server_id="a"}', values: 1+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="CairnCorrupt"}', value: 1 }] }
  - name: CairnUnknownAlarm
    interval: 1m
    input_series:
      - { series: 'etcd_debugging_server_alarms{job="cairn",alarm_type="7",server_id="a"}', values: 1+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="CairnUnknownAlarm"}', value: 1 }] }
  - name: CairnDiskFull
    interval: 1m
    input_series:
      - { series: 'cairn_server_mode{job="cairn",mode="disk_exhausted"}', values: 1+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="CairnDiskFull"}', value: 1 }] }
  - name: CairnDiskOnReserve
    interval: 1m
    input_series:
      - { series: 'cairn_server_mode{job="cairn",mode="disk_on_reserve"}', values: 1+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="CairnDiskOnReserve"}', value: 1 }] }
  - name: CairnDiskLow
    interval: 1m
    input_series:
      - { series: 'cairn_disk_free_bytes{job="cairn"}', values: 500000000+0x90 }
      - { series: 'cairn_disk_size_bytes{job="cairn"}', values: 9000000000+0x90 }
      - { series: 'etcd_mvcc_db_total_size_in_bytes{job="cairn"}', values: 1000000+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="CairnDiskLow"}', value: 1 }] }
  - name: CairnDiskFilling
    interval: 1m
    input_series:
      - { series: 'cairn_disk_free_bytes{job="cairn"}', values: 9000000000-50000000x90 }
      - { series: 'cairn_disk_size_bytes{job="cairn"}', values: 50000000000+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="CairnDiskFilling"}', value: 1 }] }
  - name: CairnDiskHangs
    interval: 1m
    input_series:
      - { series: 'cairn_server_mode{job="cairn",mode="log_hangs"}', values: 1+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="CairnDiskHangs"}', value: 1 }] }
  - name: CairnSlowDisk
    interval: 1m
    input_series:
      - { series: 'etcd_disk_wal_fsync_duration_seconds_sum{job="cairn"}', values: 0+20x90 }
      - { series: 'etcd_disk_wal_fsync_duration_seconds_count{job="cairn"}', values: 0+100x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="CairnSlowDisk"}', value: 1 }] }
  - name: CairnLogDamaged
    interval: 1m
    input_series:
      - { series: 'cairn_server_mode{job="cairn",mode="log_incomplete"}', values: 1+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="CairnLogDamaged"}', value: 1 }] }
  - name: CairnMemberCutOff
    interval: 1m
    input_series:
      - { series: 'cairn_server_mode{job="cairn",mode="cut_off"}', values: 1+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="CairnMemberCutOff"}', value: 1 }] }
  - name: CairnMemberBehind
    interval: 1m
    input_series:
      - { series: 'cairn_server_mode{job="cairn",mode="behind"}', values: 1+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="CairnMemberBehind"}', value: 1 }] }
  - name: CairnMemberRemoved
    interval: 1m
    input_series:
      - { series: 'cairn_server_mode{job="cairn",mode="leaving"}', values: 1+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="CairnMemberRemoved"}', value: 1 }] }
  - name: CairnQuotaLow
    interval: 1m
    input_series:
      - { series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="cairn"}', values: 1700000000+0x90 }
      - { series: 'etcd_server_quota_backend_bytes{job="cairn"}', values: 2000000000+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="CairnQuotaLow"}', value: 1 }] }
  - name: CairnNoCompaction
    interval: 1m
    input_series:
      - { series: 'etcd_debugging_mvcc_compact_revision{job="cairn"}', values: 0+0x90 }
      - { series: 'etcd_debugging_mvcc_current_revision{job="cairn"}', values: 0+1000x90 }
      - { series: 'etcd_debugging_mvcc_keys_total{job="cairn"}', values: 50+0x90 }
      - { series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="cairn"}', values: 600000000+1000000x90 }
      - { series: 'etcd_server_quota_backend_bytes{job="cairn"}', values: 2000000000+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="CairnNoCompaction"}', value: 1 }] }
  - name: CairnLeaseLeak
    interval: 1m
    input_series:
      - { series: 'cairn_leases{job="cairn"}', values: 0+100x90 }
      - { series: 'etcd_debugging_mvcc_keys_total{job="cairn"}', values: 50000+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="CairnLeaseLeak"}', value: 1 }] }
  - name: CairnResourceLow
    interval: 1m
    input_series:
      - { series: 'cairn_resource_used{job="cairn",resource="connections"}', values: 800+0x90 }
      - { series: 'cairn_resource_limit{job="cairn",resource="connections"}', values: 874+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="CairnResourceLow"}', value: 1 }] }
  - name: CairnResourceLeak
    interval: 1m
    input_series:
      - { series: 'cairn_resource_held{job="cairn",resource="watchers"}', values: 0+100x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="CairnResourceLeak"}', value: 1 }] }
  - name: CairnFrequentLogins
    interval: 1m
    input_series:
      - { series: 'cairn_resource_held{job="cairn",resource="password_cpu"}', values: 900+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="CairnFrequentLogins"}', value: 1 }] }
  - name: CairnFailureRepeats
    interval: 1m
    input_series:
      - { series: 'cairn_repeated_failures{job="cairn",kind="requests_fail"}', values: 1+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="CairnFailureRepeats"}', value: 1 }] }
  - name: CairnClockSkew
    interval: 1m
    input_series:
      - { series: 'cairn_clock_seconds{job="cairn"}', values: 30+60x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="CairnClockSkew"}', value: 1 }] }
  - name: CairnStuckWatcher
    interval: 1m
    input_series:
      - { series: 'cairn_watch_lag_seconds{job="cairn"}', values: 0+60x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="CairnStuckWatcher"}', value: 1 }] }
  - name: CairnSlowRequests
    interval: 1m
    input_series:
      - { series: 'cairn_request_stage_seconds_sum{job="cairn",stage="read"}', values: 0+30x90 }
      - { series: 'cairn_request_stage_seconds_count{job="cairn",stage="read"}', values: 0+60x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="CairnSlowRequests"}', value: 1 }] }
  - name: CairnRequestsRefused
    interval: 1m
    input_series:
      - { series: 'cairn_client_requests_rejected_total{job="cairn",reason="user"}', values: 0+600x90 }
      - { series: 'cairn_responses_refused_total{job="cairn"}', values: 0+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="CairnRequestsRefused"}', value: 1 }] }
  - name: CairnDiverged
    interval: 1m
    input_series:
      - { series: 'cairn_server_mode{job="cairn",mode="diverged"}', values: 1+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="CairnDiverged"}', value: 1 }] }
  - name: CairnMigrationUnfinished
    interval: 1m
    input_series:
      - { series: 'cairn_server_mode{job="cairn",mode="migration_target"}', values: 1+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="CairnMigrationUnfinished"}', value: 1 }] }
  - name: CairnLeasesHeld
    interval: 1m
    input_series:
      - { series: 'cairn_leases_held{job="cairn"}', values: 3+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="CairnLeasesHeld"}', value: 1 }] }
  - name: CairnPrefixFull
    interval: 1m
    input_series:
      - { series: 'cairn_prefix_used_bytes{job="cairn",number="1"}', values: 900+0x90 }
      - { series: 'cairn_prefix_limit_bytes{job="cairn",number="1"}', values: 0+0x90 }
      - { series: 'cairn_prefix_used_keys{job="cairn",number="1"}', values: 9+0x90 }
      - { series: 'cairn_prefix_limit_keys{job="cairn",number="1"}', values: 100+0x60 10+0x30 }
    promql_expr_test:
      - { expr: *firing, eval_time: 30m, exp_samples: [] }
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="CairnPrefixFull"}', value: 1 }] }
  - name: CairnPrefixHeld
    interval: 1m
    input_series:
      - { series: 'cairn_prefixes_held{job="cairn"}', values: 1+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="CairnPrefixHeld"}', value: 1 }] }
  - name: CairnDatabaseDamaged
    interval: 1m
    input_series:
      - { series: 'cairn_backend_damaged{job="cairn"}', values: 1+0x90 }
      - { series: 'cairn_server_mode{job="cairn",mode="log_under_repair"}', values: 1+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="CairnDatabaseDamaged"}', value: 1 }] }
  - name: CairnDatabaseRepaired
    interval: 1m
    input_series:
      - { series: 'cairn_backend_repairs_total{job="cairn"}', values: 1+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="CairnDatabaseRepaired"}', value: 1 }] }
  - name: CairnOtherHistory
    interval: 1m
    input_series:
      - { series: 'cairn_network_foreign_peers{job="cairn"}', values: 1+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="CairnOtherHistory"}', value: 1 }] }
  - name: CairnPeerLinkDown
    interval: 1m
    input_series:
      - { series: 'cairn_network_peer_relayed{job="cairn"}', values: 1+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="CairnPeerLinkDown"}', value: 1 }] }
  - name: CairnPeerLinkDown for a peer that cannot be dialled
    interval: 1m
    input_series:
      - { series: 'cairn_network_peer_inbound_only{job="cairn"}', values: 1+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="CairnPeerLinkDown"}', value: 1 }] }
  - name: CairnConversionUnverified
    interval: 1m
    input_series:
      - { series: 'cairn_shadow_unverified{job="cairn"}', values: 1+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="CairnConversionUnverified"}', value: 1 }] }
  - name: CairnConversionUnfinished, which waits for a day
    interval: 1m
    input_series:
      - { series: 'cairn_server_mode{job="cairn",mode="transition"}', values: 1+0x1500 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [] }
      - { expr: *firing, eval_time: 25h, exp_samples: [{ labels: '{alertname="CairnConversionUnfinished"}', value: 1 }] }
  - name: CairnArchiveBehind
    interval: 1m
    input_series:
      - { series: 'cairn_archive_lag_seconds{job="cairn"}', values: 0+60x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="CairnArchiveBehind"}', value: 1 }] }
  - name: CairnArchiveFailing
    interval: 1m
    input_series:
      - { series: 'cairn_archive_failures_total{job="cairn"}', values: 0+1x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="CairnArchiveFailing"}', value: 1 }] }
  - name: CairnArchiveGap
    interval: 1m
    input_series:
      - { series: 'cairn_archive_gap_timestamp_seconds{job="cairn"}', values: 60+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="CairnArchiveGap"}', value: 1 }] }
  - name: CairnArchiveUnverified
    interval: 1m
    input_series:
      - { series: 'cairn_archive_last_verification_timestamp_seconds{job="cairn"}', values: -200000+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="CairnArchiveUnverified"}', value: 1 }] }
  - name: CairnCertificateExpires
    interval: 1m
    input_series:
      - { series: 'cairn_tls_certificate_expiry_days{job="cairn"}', values: 13+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="CairnCertificateExpires"}', value: 1 }] }
  - name: CairnCertificateExpired
    interval: 1m
    input_series:
      - { series: 'cairn_tls_certificate_expiry_days{job="cairn"}', values: -1+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="CairnCertificateExpired"}', value: 1 }, { labels: '{alertname="CairnCertificateExpires"}', value: 1 }] }
  - name: CairnBackupFailed
    interval: 1m
    input_series:
      - { series: 'cairn_backup_failures_total{job="cairn"}', values: 0+2x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="CairnBackupFailed"}', value: 1 }] }
  - name: CairnBackupMissing
    interval: 1m
    input_series:
      - { series: 'cairn_backup_overdue{job="cairn"}', values: 1+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="CairnBackupMissing"}', value: 1 }] }
  - name: CairnBackupCommandFailed
    interval: 1m
    input_series:
      - { series: 'cairn_backup_command_failures_total{job="cairn"}', values: 0x60 1x30 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="CairnBackupCommandFailed"}', value: 1 }] }
