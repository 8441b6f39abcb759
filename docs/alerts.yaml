# Alert rules for Prometheus. Names are those of etcd's own rules, so that silences and routes keep working.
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
          description: "Start the member, or replace it if its disk is lost (docs/members.md)."
      - alert: etcdInsufficientMembers
        expr: sum(up{job=~".*(etcd|cairn).*"} == bool 1) without (instance) < ((count(up{job=~".*(etcd|cairn).*"}) without (instance) + 1) / 2)
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }} has lost its quorum: {{ $value }} members are up."
          description: "Writes fail until a majority of the members runs."
      - alert: etcdNoLeader
        expr: etcd_server_has_leader{job=~".*(etcd|cairn).*"} == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has no leader."
          description: "Check the connections between the members and their disks."
      - alert: etcdHighNumberOfLeaderChanges
        expr: increase((max without (instance) (etcd_server_leader_changes_seen_total{job=~".*(etcd|cairn).*"}) or 0*absent(etcd_server_leader_changes_seen_total{job=~".*(etcd|cairn).*"}))[15m:1m]) >= 4
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} has changed its leader {{ $value }} times within 15 minutes."
          description: "Heartbeats are late: check CPU, disk and network, or raise --election-timeout (docs/tuning.md)."
      - alert: etcdMemberCommunicationSlow
        expr: histogram_quantile(0.99, rate(etcd_network_peer_round_trip_time_seconds_bucket{job=~".*(etcd|cairn).*"}[5m])) > 0.15
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "A round trip from {{ $labels.instance }} to {{ $labels.To }} takes {{ $value }} s."
          description: "Check the network between the two members."
      - alert: etcdHighNumberOfFailedProposals
        expr: rate(etcd_server_proposals_failed_total{job=~".*(etcd|cairn).*"}[15m]) > 5
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} fails {{ $value }} proposals a second."
          description: "The cluster has no leader or loses it often."
      - alert: etcdHighFsyncDurations
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~".*(etcd|cairn).*"}[5m])) > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "A sync of the log on {{ $labels.instance }} takes {{ $value }} s."
          description: "The disk is too slow or shared: give --wal-dir a disk of its own."
      - alert: etcdHighCommitDurations
        expr: histogram_quantile(0.99, rate(etcd_disk_backend_commit_duration_seconds_bucket{job=~".*(etcd|cairn).*"}[5m])) > 5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "A commit of the database on {{ $labels.instance }} takes {{ $value }} s."
          description: "The disk is too slow or shared."
      - alert: etcdDatabaseQuotaLowSpace
        expr: (last_over_time(etcd_mvcc_db_total_size_in_bytes{job=~".*(etcd|cairn).*"}[5m]) / last_over_time(etcd_server_quota_backend_bytes{job=~".*(etcd|cairn).*"}[5m])) * 100 > 95
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: "The database of {{ $labels.instance }} has used {{ $value }}% of its quota."
          description: "Compact and defragment, or raise the quota, before the NOSPACE alarm stops all writes (docs/alarms.md)."
      - alert: etcdHighNumberOfFailedGRPCRequests
        expr: 100 * sum(rate(grpc_server_handled_total{job=~".*(etcd|cairn).*",grpc_code=~"Unknown|FailedPrecondition|ResourceExhausted|Internal|Unavailable|DataLoss|DeadlineExceeded"}[5m])) without (grpc_type, grpc_code) / sum(rate(grpc_server_handled_total{job=~".*(etcd|cairn).*"}[5m])) without (grpc_type, grpc_code) > 5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }}% of the requests {{ $labels.grpc_method }} fail on {{ $labels.instance }}."
          description: "The log of the member and the audit log name the reasons."
      - alert: CairnDatabaseDamaged
        expr: cairn_backend_damaged == 1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The database of {{ $labels.instance }} is damaged and has not been repaired."
          description: "Start the other members, or restore a snapshot, or salvage the data (docs/damage.md)."
      - alert: CairnDatabaseRepaired
        expr: cairn_backend_repairs_total > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has recovered from damage to its database."
          description: "Check the member's disk. A restart of the member ends this alert (docs/damage.md)."
      - alert: CairnOtherHistory
        expr: cairn_network_foreign_peers > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has met {{ $value }} members with this cluster's ID and other data."
          description: "One side was wiped, restored, forced or rolled back. Choose the side to keep (docs/refusals.md)."
      - alert: CairnPeerLinkDown
        expr: cairn_network_peer_relayed == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} reaches member {{ $labels.To }} only through another member."
          description: "Check the routes, firewalls and peer certificates between the two members (docs/guarantees.md)."
      - alert: CairnConversionUnverified
        expr: cairn_shadow_unverified == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has no recent, complete comparison with etcd."
          description: "cairnctl convert status shows the reason (docs/shadow.md)."
      - alert: CairnArchiveBehind
        expr: cairn_archive_lag_seconds > 60
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "A write on {{ $labels.instance }} has waited {{ $value | humanizeDuration }} for the archive."
          description: "The logs of this member and of the leader have the reason (docs/backup.md)."
      - alert: CairnArchiveFailing
        expr: increase(cairn_archive_failures_total[2m]) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} keeps failing to use the archive."
          description: "The status page and the member's log have the reason (docs/backup.md)."
      - alert: CairnArchiveGap
        expr: time() - cairn_archive_gap_timestamp_seconds < 86400
        labels:
          severity: warning
        annotations:
          summary: "The archive of {{ $labels.instance }} has a new gap, in which no point can be restored."
          description: "cairnctl backup list shows the gap (docs/backup.md)."
      - alert: CairnArchiveUnverified
        expr: time() - cairn_archive_last_verification_timestamp_seconds > 172800
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "No restore from the archive of {{ $labels.instance }} was tested in the last two days."
          description: "Run cairnctl backup verify daily (docs/backup.md)."
      - alert: CairnCertificateExpires
        expr: cairn_tls_certificate_expiry_days < 14
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires in {{ $value }} days."
          description: "Replace the file; the server reloads it automatically (docs/tls.md)."
