# Copied from docs/alerts.yaml by server/packaging/build-manifests.
groups:
  - name: cairn
    rules:
      - alert: etcdMembersDown
        expr: max without (endpoint) (sum without (instance) (up{job=~".*(etcd|cairn).*"} == bool 0)) > 0
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} members of {{ $labels.job }} are down."
          description: "Start the member, or replace it if its disk is lost (docs/troubleshooting.md#a-member-is-down)."
      - alert: etcdInsufficientMembers
        expr: sum(up{job=~".*(etcd|cairn).*"} == bool 1) without (instance) < ((count(up{job=~".*(etcd|cairn).*"}) without (instance) + 1) / 2)
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }} has lost its quorum: {{ $value }} members are up."
          description: "Writes fail until a majority of the members runs (docs/troubleshooting.md#no-quorum)."
      - alert: etcdNoLeader
        expr: etcd_server_has_leader{job=~".*(etcd|cairn).*"} == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has no leader."
          description: "Check the connections between the members and their disks (docs/troubleshooting.md#no-quorum)."
      - alert: etcdHighNumberOfLeaderChanges
        expr: increase((max without (instance) (etcd_server_leader_changes_seen_total{job=~".*(etcd|cairn).*"}) or 0*absent(etcd_server_leader_changes_seen_total{job=~".*(etcd|cairn).*"}))[15m:1m]) >= 4
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} has changed its leader {{ $value }} times within 15 minutes."
          description: "Heartbeats are late: check CPU, disk and network, or raise --election-timeout (docs/troubleshooting.md#symptoms)."
      - alert: etcdMemberCommunicationSlow
        expr: histogram_quantile(0.99, rate(etcd_network_peer_round_trip_time_seconds_bucket{job=~".*(etcd|cairn).*"}[5m])) > 0.15
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "A round trip from {{ $labels.instance }} to {{ $labels.To }} takes {{ $value }} s."
          description: "Check the network between the two members (docs/troubleshooting.md#a-link-is-broken-or-slow)."
      - alert: etcdHighNumberOfFailedProposals
        expr: rate(etcd_server_proposals_failed_total{job=~".*(etcd|cairn).*"}[15m]) > 5
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} fails {{ $value }} proposals a second."
          description: "The cluster has no leader or loses it often (docs/troubleshooting.md#no-quorum)."
      - alert: etcdHighFsyncDurations
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~".*(etcd|cairn).*"}[5m])) > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "A sync of the log on {{ $labels.instance }} takes {{ $value }} s."
          description: "The disk is too slow or shared: give --wal-dir a disk of its own (docs/troubleshooting.md#a-disk-is-slow)."
      - alert: etcdHighCommitDurations
        expr: histogram_quantile(0.99, rate(etcd_disk_backend_commit_duration_seconds_bucket{job=~".*(etcd|cairn).*"}[5m])) > 5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "A commit of the database on {{ $labels.instance }} takes {{ $value }} s."
          description: "The disk is too slow or shared (docs/troubleshooting.md#a-disk-is-slow)."
      - alert: etcdDatabaseQuotaLowSpace
        expr: (last_over_time(etcd_mvcc_db_total_size_in_bytes{job=~".*(etcd|cairn).*"}[5m]) / last_over_time(etcd_server_quota_backend_bytes{job=~".*(etcd|cairn).*"}[5m])) * 100 > 95
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: "The database of {{ $labels.instance }} has used {{ $value }}% of its quota."
          description: "Compact and defragment, or raise the quota, before the NOSPACE alarm stops all writes (docs/troubleshooting.md#the-quota-is-reached)."
      - alert: etcdHighNumberOfFailedGRPCRequests
        expr: 100 * sum(rate(grpc_server_handled_total{job=~".*(etcd|cairn).*",grpc_code=~"Unknown|FailedPrecondition|ResourceExhausted|Internal|Unavailable|DataLoss|DeadlineExceeded"}[5m])) without (grpc_type, grpc_code) / sum(rate(grpc_server_handled_total{job=~".*(etcd|cairn).*"}[5m])) without (grpc_type, grpc_code) > 5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }}% of the requests {{ $labels.grpc_method }} fail on {{ $labels.instance }}."
          description: "The log of the member and the audit log name the reasons (docs/troubleshooting.md#clients)."
      - alert: etcdGRPCRequestsSlow
        expr: histogram_quantile(0.99, sum(rate(grpc_server_handling_seconds_bucket{job=~".*(etcd|cairn).*",grpc_method!~"Defragment|Compact|Hash|HashKV|Lock|Campaign",grpc_type="unary"}[5m])) without (grpc_type)) > 0.15
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: "The slowest 1% of the requests {{ $labels.grpc_method }} on {{ $labels.instance }} take {{ $value }} s."
          description: "Run cairnctl doctor, then cairnctl top clients (docs/troubleshooting.md#a-client-lists-everything)."
      - alert: etcdExcessiveDatabaseGrowth
        expr: predict_linear(etcd_mvcc_db_total_size_in_bytes{job=~".*(etcd|cairn).*"}[4h], 4 * 3600) > (etcd_server_quota_backend_bytes{job=~".*(etcd|cairn).*"} > 0)
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The database of {{ $labels.instance }} reaches its quota within four hours."
          description: "cairnctl top space names the prefix that grows (docs/troubleshooting.md#the-quota-is-reached)."
      - alert: etcdDatabaseHighFragmentationRatio
        expr: (last_over_time(etcd_mvcc_db_total_size_in_use_in_bytes{job=~".*(etcd|cairn).*"}[5m]) / last_over_time(etcd_mvcc_db_total_size_in_bytes{job=~".*(etcd|cairn).*"}[5m])) < 0.5 and etcd_mvcc_db_total_size_in_use_in_bytes{job=~".*(etcd|cairn).*"} > 104857600
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Only {{ $value | humanizePercentage }} of the database file of {{ $labels.instance }} is in use."
          description: "Run cairnctl defrag --cluster, or set --auto-defrag (docs/alarms.md)."
      - alert: CairnNoSpace
        expr: max without (instance, server_id) (etcd_debugging_server_alarms{job=~".*(etcd|cairn).*",alarm_type="NOSPACE"}) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }} has the alarm NOSPACE, and rejects writes."
          description: "cairnctl doctor says whether the quota or the disks are full (docs/troubleshooting.md#disks-and-space)."
      - alert: CairnCorrupt
        expr: max without (instance, server_id) (etcd_debugging_server_alarms{job=~".*(etcd|cairn).*",alarm_type="CORRUPT"}) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }} has the alarm CORRUPT, and rejects writes."
          description: "Run cairnctl doctor, which tells damage from the switch of a live migration (docs/troubleshooting.md#damage)."
      - alert: CairnUnknownAlarm
        expr: max without (instance, server_id) (etcd_debugging_server_alarms{job=~".*(etcd|cairn).*",alarm_type!~"NOSPACE|CORRUPT"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A client has raised the alarm {{ $labels.alarm_type }} in {{ $labels.job }}."
          description: "Run cairnctl alarm disarm (docs/alarms.md)."
      - alert: CairnDiskFull
        expr: max without (mode) (cairn_server_mode{job=~".*(etcd|cairn).*",mode=~"disk_full|disk_exhausted"}) == 1
        labels:
          severity: critical
        annotations:
          summary: "The disk of {{ $labels.instance }} is full."
          description: "Enlarge the volume, or remove other files from it (docs/troubleshooting.md#a-disk-is-full)."
      - alert: CairnDiskOnReserve
        expr: cairn_server_mode{job=~".*(etcd|cairn).*",mode="disk_on_reserve"} == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} has only its reserve left."
          description: "Enlarge the volume, or remove other files from it (docs/troubleshooting.md#a-disk-is-full)."
      - alert: CairnDiskLow
        expr: cairn_disk_free_bytes{job=~".*(etcd|cairn).*"} < cairn_disk_size_bytes{job=~".*(etcd|cairn).*"} / 10 and cairn_disk_free_bytes{job=~".*(etcd|cairn).*"} < clamp_min(etcd_mvcc_db_total_size_in_bytes{job=~".*(etcd|cairn).*"}, 1073741824)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} has {{ $value | humanize1024 }}B left."
          description: "Enlarge the volume, or remove other files from it (docs/troubleshooting.md#a-disk-is-full)."
      - alert: CairnDiskFilling
        expr: predict_linear(cairn_disk_free_bytes{job=~".*(etcd|cairn).*"}[30m], 4 * 3600) < 0 and cairn_disk_free_bytes{job=~".*(etcd|cairn).*"} < cairn_disk_size_bytes{job=~".*(etcd|cairn).*"} / 5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} is full within four hours."
          description: "cairnctl doctor shows whether the database or another file grows (docs/troubleshooting.md#a-disk-is-full)."
      - alert: CairnDiskHangs
        expr: max without (mode) (cairn_server_mode{job=~".*(etcd|cairn).*",mode=~"log_hangs|apply_hangs|read_hangs|fetch_hangs|loop_blocked"}) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The disk of {{ $labels.instance }} hangs."
          description: "Run cairnctl doctor, then check the disk and the kernel's log (docs/troubleshooting.md#a-disk-is-slow)."
      - alert: CairnSlowDisk
        expr: rate(etcd_disk_wal_fsync_duration_seconds_sum{job=~".*(etcd|cairn).*"}[2m]) / rate(etcd_disk_wal_fsync_duration_seconds_count{job=~".*(etcd|cairn).*"}[2m]) > 0.1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The mean sync of the log on {{ $labels.instance }} takes {{ $value | humanizeDuration }}."
          description: "Stop other users of the disk, or give --wal-dir a disk of its own (docs/troubleshooting.md#a-disk-is-slow)."
      - alert: CairnLogDamaged
        expr: max without (mode) (cairn_server_mode{job=~".*(etcd|cairn).*",mode=~"log_under_repair|log_lost|log_incomplete"}) == 1 unless cairn_backend_damaged{job=~".*(etcd|cairn).*"} == 1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The log of {{ $labels.instance }} is damaged and has not been repaired."
          description: "Start all other members, so that the repair can finish (docs/troubleshooting.md#damage)."
      - alert: CairnMemberCutOff
        expr: max without (mode) (cairn_server_mode{job=~".*(etcd|cairn).*",mode=~"cut_off|no_quorum"}) == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} reaches no quorum."
          description: "Run cairnctl doctor with all endpoints (docs/troubleshooting.md#a-link-is-broken-or-slow)."
      - alert: CairnMemberBehind
        expr: max without (mode) (cairn_server_mode{job=~".*(etcd|cairn).*",mode=~"behind|far_behind"}) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is behind the other members."
          description: "cairnctl doctor shows whether its disk or its network is slow (docs/troubleshooting.md#symptoms)."
      - alert: CairnMemberRemoved
        expr: max without (mode) (cairn_server_mode{job=~".*(etcd|cairn).*",mode=~"leaving|removed|removed_learner"}) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has been removed and still runs."
          description: "Disable its service, and take it out of the clients' endpoints (docs/members.md)."
      - alert: CairnQuotaLow
        expr: etcd_mvcc_db_total_size_in_use_in_bytes{job=~".*(etcd|cairn).*"} / etcd_server_quota_backend_bytes{job=~".*(etcd|cairn).*"} > 0.8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The data of {{ $labels.instance }} takes {{ $value | humanizePercentage }} of its quota."
          description: "cairnctl top space shows whether keys or their history take the space (docs/troubleshooting.md#the-quota-is-reached)."
      - alert: CairnNoCompaction
        expr: etcd_debugging_mvcc_compact_revision{job=~".*(etcd|cairn).*"} == etcd_debugging_mvcc_compact_revision{job=~".*(etcd|cairn).*"} offset 1h and delta(etcd_debugging_mvcc_current_revision{job=~".*(etcd|cairn).*"}[1h]) > 2 * abs(delta(etcd_debugging_mvcc_keys_total{job=~".*(etcd|cairn).*"}[1h])) and delta(etcd_mvcc_db_total_size_in_use_in_bytes{job=~".*(etcd|cairn).*"}[1h]) > 0 and (etcd_mvcc_db_total_size_in_use_in_bytes{job=~".*(etcd|cairn).*"} / etcd_server_quota_backend_bytes{job=~".*(etcd|cairn).*"} > 0.25 or etcd_debugging_mvcc_compact_revision{job=~".*(etcd|cairn).*"} == etcd_debugging_mvcc_compact_revision{job=~".*(etcd|cairn).*"} offset 25h and etcd_mvcc_db_total_size_in_use_in_bytes{job=~".*(etcd|cairn).*"} > 67108864)
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The history of {{ $labels.instance }} grows, and no compaction removes it."
          description: "cairnctl doctor prints the commands. Set --auto-compaction-retention (docs/troubleshooting.md#nobody-compacts)."
      - alert: CairnLeaseLeak
        expr: delta(cairn_leases{job=~".*(etcd|cairn).*"}[1h]) - clamp_min(delta(etcd_debugging_mvcc_keys_total{job=~".*(etcd|cairn).*"}[1h]), 0) > 1000 and delta(cairn_leases{job=~".*(etcd|cairn).*"}[5m]) > 0 or cairn_leases{job=~".*(etcd|cairn).*"} - etcd_debugging_mvcc_keys_total{job=~".*(etcd|cairn).*"} > 1000 and etcd_debugging_lease_ttl_total_sum{job=~".*(etcd|cairn).*"} / etcd_debugging_lease_ttl_total_count{job=~".*(etcd|cairn).*"} >= 300
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Leases without keys accumulate on {{ $labels.instance }}."
          description: "cairnctl top clients names the client that grants them (docs/troubleshooting.md#leases-leak)."
      - alert: CairnResourceLow
        expr: cairn_resource_used{job=~".*(etcd|cairn).*"} / cairn_resource_limit{job=~".*(etcd|cairn).*"} >= 0.8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its {{ $labels.resource }}."
          description: "cairnctl top resources names the client (docs/troubleshooting.md#a-client-exhausts-a-resource)."
      - alert: CairnResourceLeak
        expr: cairn_resource_held{job=~".*(etcd|cairn).*",resource=~"connections|streams|watchers|long_polls"} >= 1000 and cairn_resource_held{job=~".*(etcd|cairn).*"} > 1.02 * max_over_time(cairn_resource_held{job=~".*(etcd|cairn).*"}[1h] offset 5m) and cairn_resource_held{job=~".*(etcd|cairn).*"} offset 5m > 1.02 * max_over_time(cairn_resource_held{job=~".*(etcd|cairn).*"}[1h] offset 10m)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "One client keeps adding {{ $labels.resource }} on {{ $labels.instance }}."
          description: "cairnctl top resources names the client (docs/troubleshooting.md#a-client-exhausts-a-resource)."
      - alert: CairnFrequentLogins
        expr: cairn_resource_held{job=~".*(etcd|cairn).*",resource="password_cpu"} >= 200
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The logins of one client load {{ $labels.instance }}."
          description: "cairnctl top resources names the client (docs/troubleshooting.md#a-client-logs-in-too-often)."
      - alert: CairnFailureRepeats
        expr: cairn_repeated_failures{job=~".*(etcd|cairn).*"} > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} keeps refusing clients or logging a warning ({{ $labels.kind }})."
          description: "cairnctl doctor quotes the reason (docs/troubleshooting.md#connections-or-requests-are-refused)."
      - alert: CairnClockSkew
        expr: abs(cairn_clock_seconds{job=~".*(etcd|cairn).*"} - timestamp(cairn_clock_seconds{job=~".*(etcd|cairn).*"})) >= 10
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The clock of {{ $labels.instance }} differs from that of Prometheus by {{ $value | humanizeDuration }}."
          description: "Synchronize the hosts' clocks. Certificates, JWTs and the times of backups depend on them."
      - alert: CairnStuckWatcher
        expr: cairn_watch_lag_seconds{job=~".*(etcd|cairn).*"} >= 15
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "A watch event on {{ $labels.instance }} has waited {{ $value | humanizeDuration }} for its client."
          description: "cairnctl top watchers names the client (docs/troubleshooting.md#a-watcher-is-stuck)."
      - alert: CairnSlowRequests
        expr: rate(cairn_request_stage_seconds_sum{job=~".*(etcd|cairn).*",stage=~"queue|read"}[2m]) / rate(cairn_request_stage_seconds_count{job=~".*(etcd|cairn).*"}[2m]) > 0.15
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The mean request on {{ $labels.instance }} spends {{ $value | humanizeDuration }} in the stage {{ $labels.stage }}."
          description: "cairnctl top clients names the busiest client (docs/troubleshooting.md#a-client-lists-everything)."
      - alert: CairnRequestsRefused
        expr: sum without (reason) (rate(cairn_client_requests_rejected_total{job=~".*(etcd|cairn).*"}[2m])) + rate(cairn_responses_refused_total{job=~".*(etcd|cairn).*"}[2m]) > 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} refuses {{ $value | humanize }} requests a second."
          description: "A client exceeds a rate limit or the memory for responses. Run cairnctl top clients (docs/troubleshooting.md#clients)."
      - alert: CairnDiverged
        expr: cairn_server_mode{job=~".*(etcd|cairn).*",mode="diverged"} == 1
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has stopped serving beside etcd."
          description: "A restart does not help. cairnctl convert status shows the reason (docs/shadow.md)."
      - alert: CairnMigrationUnfinished
        expr: cairn_server_mode{job=~".*(etcd|cairn).*",mode="migration_target"} == 1
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is the target of a migration, and serves no clients."
          description: "Continue with cairnctl migrate (docs/migration.md)."
      - alert: CairnLeasesHeld
        expr: cairn_leases_held{job=~".*(etcd|cairn).*"} > 0 unless ignoring (mode) cairn_server_mode{job=~".*(etcd|cairn).*",mode="migration_target"}
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} leases that a migration has copied to {{ $labels.instance }} do not expire."
          description: "Stop the old cluster, then run cairnctl migrate --to URL --source-stopped (docs/migration.md)."
      - alert: CairnPrefixFull
        expr: max without (instance) (cairn_prefix_used_bytes{job=~".*(etcd|cairn).*"} / (cairn_prefix_limit_bytes{job=~".*(etcd|cairn).*"} > 0) >= 0.8 or cairn_prefix_used_keys{job=~".*(etcd|cairn).*"} / (cairn_prefix_limit_keys{job=~".*(etcd|cairn).*"} > 0) >= 0.8)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Prefix number {{ $labels.number }} of {{ $labels.job }} has used {{ $value | humanizePercentage }} of a limit."
          description: "cairnctl prefix list names the prefix (docs/tenants.md#a-full-prefix)."
      - alert: CairnPrefixHeld
        expr: max without (instance) (cairn_prefixes_held{job=~".*(etcd|cairn).*"}) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "A revert holds a prefix of {{ $labels.job }}, whose requests wait."
          description: "If the revert is no longer running, run it again (docs/tenants.md#an-unfinished-revert)."
      - alert: CairnDatabaseDamaged
        expr: cairn_backend_damaged{job=~".*(etcd|cairn).*"} == 1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The database of {{ $labels.instance }} is damaged and has not been repaired."
          description: "Start the other members, or restore a snapshot, or salvage the data (docs/troubleshooting.md#damage)."
      - alert: CairnDatabaseRepaired
        expr: cairn_backend_repairs_total{job=~".*(etcd|cairn).*"} > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has recovered from damage to its database."
          description: "Check the member's disk. A restart of the member ends this alert (docs/troubleshooting.md#damage)."
      - alert: CairnOtherHistory
        expr: cairn_network_foreign_peers{job=~".*(etcd|cairn).*"} > 0 or max without (mode) (cairn_server_mode{job=~".*(etcd|cairn).*",mode="began_empty"}) == 1
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has met {{ $value }} members with this cluster's ID and other data."
          description: "One side was wiped, restored, forced or rolled back. Choose the side to keep (docs/refusals.md)."
      - alert: CairnPeerLinkDown
        expr: cairn_network_peer_relayed{job=~".*(etcd|cairn).*"} == 1 or cairn_network_peer_inbound_only{job=~".*(etcd|cairn).*"} == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} reaches member {{ $labels.To }} only through another member, or on that member's own connections."
          description: "Check the routes, firewalls and peer certificates between the two members (docs/troubleshooting.md#a-link-is-broken-or-slow)."
      - alert: CairnConversionUnverified
        expr: cairn_shadow_unverified{job=~".*(etcd|cairn).*"} == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has no recent, complete comparison with etcd."
          description: "cairnctl convert status shows the reason (docs/shadow.md)."
      - alert: CairnConversionUnfinished
        expr: cairn_server_mode{job=~".*(etcd|cairn).*",mode="transition"} == 1
        for: 1d
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is in a conversion from etcd, and so repairs no damage and writes no archive."
          description: "Run cairnctl convert finish once all members run Cairn (docs/from-etcd.md#finish)."
      - alert: CairnArchiveBehind
        expr: cairn_archive_lag_seconds{job=~".*(etcd|cairn).*"} > 60
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "A write on {{ $labels.instance }} has waited {{ $value | humanizeDuration }} for the archive."
          description: "The logs of this member and of the leader have the reason (docs/troubleshooting.md#a-backup-is-stale)."
      - alert: CairnArchiveFailing
        expr: increase(cairn_archive_failures_total{job=~".*(etcd|cairn).*"}[2m]) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} keeps failing to use the archive."
          description: "The status page and the member's log have the reason (docs/troubleshooting.md#a-backup-is-stale)."
      - alert: CairnArchiveGap
        expr: time() - cairn_archive_gap_timestamp_seconds{job=~".*(etcd|cairn).*"} < 86400
        labels:
          severity: warning
        annotations:
          summary: "The archive of {{ $labels.instance }} has a new gap, in which no point can be restored."
          description: "cairnctl backup list shows the gap (docs/troubleshooting.md#a-backup-is-stale)."
      - alert: CairnArchiveUnverified
        expr: time() - cairn_archive_last_verification_timestamp_seconds{job=~".*(etcd|cairn).*"} > 172800
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "No restore from the archive of {{ $labels.instance }} was tested in the last two days."
          description: "Run cairnctl backup verify daily (docs/troubleshooting.md#a-backup-is-stale)."
      - alert: CairnCertificateExpires
        expr: cairn_tls_certificate_expiry_days{job=~".*(etcd|cairn).*"} < 14
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires in {{ $value }} days."
          description: "Replace the file; the server reloads it automatically (docs/troubleshooting.md#a-certificate-expires)."
      - alert: CairnCertificateExpired
        expr: cairn_tls_certificate_expiry_days{job=~".*(etcd|cairn).*"} < 0
        labels:
          severity: critical
        annotations:
          summary: "A certificate of {{ $labels.instance }} has expired."
          description: "Replace the file; the server reloads it automatically (docs/troubleshooting.md#a-certificate-expires)."
      - alert: CairnBackupFailed
        expr: increase(cairn_backup_failures_total{job=~".*(etcd|cairn).*"}[5m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "A scheduled backup has failed on {{ $labels.instance }}."
          description: "The member's log has the reason (docs/troubleshooting.md#a-backup-is-stale)."
      - alert: CairnBackupMissing
        expr: min by (job) (cairn_backup_overdue{job=~".*(etcd|cairn).*"}) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A scheduled backup of {{ $labels.job }} is missing."
          description: "The leader's log has the reason (docs/troubleshooting.md#a-backup-is-stale)."
      - alert: CairnBackupCommandFailed
        expr: increase(cairn_backup_command_failures_total{job=~".*(etcd|cairn).*"}[1h]) > 0
        labels:
          severity: warning
        annotations:
          summary: "The backup command has failed on {{ $labels.instance }}."
          description: "The backup itself is intact. The member's log has the command's output (docs/troubleshooting.md#a-backup-is-stale)."
