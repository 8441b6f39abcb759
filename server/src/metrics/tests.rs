use cairn_core::api::{AlarmKind, AlarmMember, Member};
use cairn_core::lease::LeaseCounts;
use cairn_core::mvcc::StoreCounts;
use cairn_core::node::condition::{Condition, Database, Standing};
use cairn_core::types::{Index, Term};
use cairn_core::v2::Stats;
use cairn_net::http::v2::KeysServed;

use super::*;

const EXTENSIVE: &str = "grpc_server_handling_seconds";

/// The families that etcd's own alert rules and dashboard use.
const ALERTS: [&str; 16] = [
    "etcd_network_peer_sent_failures_total",
    "etcd_network_peer_round_trip_time_seconds",
    "etcd_server_has_leader",
    "etcd_server_leader_changes_seen_total",
    "etcd_server_proposals_failed_total",
    "etcd_server_quota_backend_bytes",
    "etcd_disk_wal_fsync_duration_seconds",
    "etcd_disk_backend_commit_duration_seconds",
    "etcd_mvcc_db_total_size_in_bytes",
    "etcd_mvcc_db_total_size_in_use_in_bytes",
    "etcd_debugging_mvcc_watcher_total",
    "etcd_debugging_mvcc_watch_stream_total",
    "etcd_network_client_grpc_received_bytes_total",
    "grpc_server_handled_total",
    "grpc_server_started_total",
    "process_resident_memory_bytes",
];

fn status() -> Status {
    let member = |id| Member { id, ..Member::default() };
    Status {
        cluster_id: 1,
        member_id: MemberId(0xab),
        is_in_transition: false,
        role: Role::Leader,
        leader: MemberId(0xab),
        term: Term(3),
        condition: Condition::default(),
        referral: None,
        stop_reason: None,
        first: Index(1),
        last: Index(20),
        committed: Index(19),
        applied: Index(18),
        flushed: Index(10),
        revision: 42,
        compact_revision: -1,
        requests: 2,
        db_size: 8192,
        db_size_in_use: 4096,
        quota_bytes: 2 << 30,
        watch_streams: 4,
        watchers: 5,
        slow_watchers: 1,
        pending_events: 3,
        sent_events: 9,
        leases: 6,
        lease_counts: LeaseCounts { granted: 8, ..LeaseCounts::default() },
        store_counts: StoreCounts { keys: 11, puts: 12, ..StoreCounts::default() },
        v2_changes: Stats { sets_success: 3, sets_fail: 1, expire_count: 5, ..Stats::default() },
        published: true,
        knows_all_members: false,
        identity: Default::default(),
        ancestors: Vec::new(),
        is_absent: false,
        clusters_of_flags: Vec::new(),
        has_data: false,
        foreign_peers: vec![MemberId(0xcd)],
        held_leases: 0,
        prefixes: Default::default(),
        cluster_version: Some("3.7.0".to_owned()),
        etcd_version: None,
        alarms: vec![AlarmMember { member_id: MemberId(0xcd), alarm: AlarmKind::NoSpace }],
        members: vec![member(MemberId(0xab)), member(MemberId(0xcd))],
        auth_revision: 1,
        features: Vec::new(),
        db_size_plain: 0,
        removed_members: Vec::new(),
        appends_sent: 7,
        appends_received: 0,
        relays: [(MemberId(0xcd), MemberId(0xef))].into(),
    }
}

/// A parsed metric family: its type, and each sample's name, labels and value.
#[derive(Debug, Default)]
struct Family {
    kind: String,
    samples: Vec<(String, BTreeMap<String, String>, f64)>,
}

/// Parses text format 0.0.4, and panics on anything that a scraper would reject.
fn parse(page: &str) -> BTreeMap<String, Family> {
    let mut families = BTreeMap::<String, Family>::new();
    let mut current = String::new();
    assert!(page.ends_with('\n'));
    for line in page.lines() {
        if let Some(header) = line.strip_prefix("# TYPE ") {
            let (name, kind) = header.split_once(' ').unwrap();
            let family = Family { kind: kind.to_owned(), samples: Vec::new() };
            assert!(families.insert(name.to_owned(), family).is_none(), "{name} comes twice");
            current = name.to_owned();
            continue;
        }
        if line.starts_with("# HELP ") {
            continue;
        }
        assert!(!line.starts_with('#'), "{line}");
        let (series, value) = line.rsplit_once(' ').unwrap();
        let value: f64 = value.parse().unwrap_or_else(|_| panic!("{line}"));
        let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
        let labels = labels.strip_suffix('}').unwrap();
        let labels: BTreeMap<_, _> = labels
            .split_terminator("\",")
            .map(|label| label.split_once("=\"").unwrap())
            .map(|(name, value)| (name.to_owned(), value.trim_end_matches('"').to_owned()))
            .collect();
        let family = families.get_mut(&current).unwrap();
        let suffix = name.strip_prefix(&current).unwrap_or_else(|| panic!("{line} is not of {current}"));
        let allowed: &[&str] = match family.kind.as_str() {
            "histogram" => &["_bucket", "_sum", "_count"],
            "summary" => &["", "_sum", "_count"],
            _ => &[""],
        };
        assert!(allowed.contains(&suffix), "{line} is not of a {}", family.kind);
        let same = |sample: &(String, BTreeMap<String, String>, f64)| sample.0 == name && sample.1 == labels;
        assert!(!family.samples.iter().any(same), "{line} comes twice");
        family.samples.push((name.to_owned(), labels, value));
    }
    families
}

fn value(metrics: &Metrics, name: &str) -> f64 {
    let page = metrics.encode();
    let lines =
        page.split_inclusive('\n').filter(|line| line.split([' ', '{']).take(3).any(|word| word == name));
    let families = parse(&lines.collect::<String>());
    let family = &families[name];
    assert_eq!(family.samples.len(), 1, "{name}");
    family.samples[0].2
}

/// Returns extensive metrics with a node status and a connected peer.
fn full() -> Metrics {
    let metrics = Metrics::new("3.7.1", true, &FeatureGates::default());
    metrics.observe(&status());
    metrics.peer(MemberId(0xcd)).connected();
    metrics
}

#[test]
fn counters_reflect_recorded_events() {
    let metrics = full();
    assert_eq!(value(&metrics, "etcd_server_leader_changes_seen_total"), 0.0);
    let events = [
        (
            NodeEvent::LeaderElected { leader: MemberId(1), term: Term(2) },
            "etcd_server_leader_changes_seen_total",
        ),
        (NodeEvent::ProposalFailed, "etcd_server_proposals_failed_total"),
        (NodeEvent::ReadIndexSlow, "etcd_server_slow_read_indexes_total"),
        (NodeEvent::ReadIndexFailed, "etcd_server_read_indexes_failed_total"),
        (NodeEvent::LeaseExpired { id: 7 }, "etcd_debugging_server_lease_expired_total"),
        (NodeEvent::MemberPromoted { id: MemberId(7) }, "etcd_server_learner_promote_successes"),
    ];
    for (event, name) in &events {
        metrics.event(event);
        metrics.event(event);
        assert_eq!(value(&metrics, name), 2.0, "{name}");
    }
    metrics.observe(&Status { role: Role::Follower, ..status() });
    metrics.event(&NodeEvent::MemberPromoted { id: MemberId(8) });
    assert_eq!(value(&metrics, "etcd_server_learner_promote_successes"), 2.0, "a follower does not count");

    let times = LogTimes { write: Duration::from_millis(1), sync: Duration::from_millis(3) };
    metrics.wal_synced(times, 512);
    metrics.wal_synced(times, 512);
    assert_eq!(value(&metrics, "etcd_disk_wal_write_bytes_total"), 1024.0);
    metrics.backend_committed(Duration::from_millis(3), Duration::from_millis(1));
    metrics.defragment_started();
    assert_eq!(value(&metrics, "etcd_disk_defrag_inflight"), 1.0);
    metrics.defragmented(Duration::from_secs(1));
    assert_eq!(value(&metrics, "etcd_disk_defrag_inflight"), 0.0);
    metrics.compacted(Duration::from_millis(150));
    assert!(value(&metrics, "etcd_debugging_mvcc_db_compaction_last") > 1e9);
    metrics.snapshot_streamed(Duration::from_millis(1));
    metrics.snapshot_install_started();
    assert_eq!(value(&metrics, "etcd_server_snapshot_apply_in_progress_total"), 1.0);
    metrics.event(&NodeEvent::SnapshotInstalled { index: Index(9) });
    assert_eq!(value(&metrics, "etcd_server_snapshot_apply_in_progress_total"), 0.0);
    metrics.health_checked(HealthCheck::Health { healthy: true });
    metrics.health_checked(HealthCheck::Health { healthy: false });
    metrics.health_checked(HealthCheck::Named { kind: "livez", name: "serializable_read", healthy: true });
    for status in [200, 404] {
        let status = status.try_into().unwrap();
        let served =
            KeysServed { method: "QGET", status, took: Duration::from_millis(3), recursive: Some(true) };
        metrics.keys(KeysEvent::Served(served));
    }
    metrics.keys(KeysEvent::PollBegan);
    metrics.keys(KeysEvent::PollBegan);
    metrics.keys(KeysEvent::PollEnded);
    assert_eq!(value(&metrics, "etcd_debugging_store_watch_requests_total"), 2.0);
    assert_eq!(value(&metrics, "etcd_debugging_store_watchers"), 1.0);
    metrics.watched(WatchResponses::Events(2), Duration::from_millis(3));
    metrics.watched(WatchResponses::Control, Duration::from_millis(1));
    metrics.watched(WatchResponses::Progress, Duration::from_millis(1));
    let before = AppliedOps::default();
    let mut applied = before;
    applied[0] = [1, 3];
    metrics.applied(&before, &applied, Duration::from_millis(400), true);
    assert_eq!(value(&metrics, "etcd_server_slow_apply_total"), 1.0);
    metrics.compacted_batch(Duration::from_millis(2), 7);
    assert_eq!(value(&metrics, "etcd_debugging_mvcc_db_compaction_keys_total"), 7.0);
    assert_eq!(value(&metrics, "etcd_mvcc_db_open_read_transactions"), 1.0);
    let open = metrics.view_opened();
    assert_eq!(value(&metrics, "etcd_mvcc_db_open_read_transactions"), 2.0);
    drop(open);
    assert_eq!(value(&metrics, "etcd_server_health_success"), 1.0);
    assert_eq!(value(&metrics, "etcd_server_health_failures"), 1.0);

    let page = metrics.encode();
    for line in [
        "etcd_disk_wal_fsync_duration_seconds_bucket{le=\"0.002\"} 0",
        "etcd_disk_wal_fsync_duration_seconds_bucket{le=\"0.004\"} 2",
        "etcd_disk_backend_commit_duration_seconds_count 1",
        "etcd_debugging_store_reads_total{action=\"getRecursive\"} 2",
        "etcd_debugging_server_watch_send_loop_watch_stream_duration_seconds_sum 0.003",
        "etcd_debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds_sum 0.0015",
        "etcd_debugging_server_watch_send_loop_control_stream_duration_seconds_count 1",
        "etcd_debugging_server_watch_send_loop_progress_duration_seconds_count 1",
        "etcd_disk_backend_defrag_duration_seconds_sum 1",
        "etcd_disk_backend_snapshot_duration_seconds_count 1",
        "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds_bucket{le=\"200\"} 1",
        "etcd_server_apply_duration_seconds_bucket{op=\"Put\",success=\"true\",version=\"v3\",le=\"0.0512\"} 0",
        "etcd_server_apply_duration_seconds_bucket{op=\"Put\",success=\"true\",version=\"v3\",le=\"0.1024\"} 3",
        "etcd_server_apply_duration_seconds_count{op=\"Put\",success=\"false\",version=\"v3\"} 1",
        "etcd_server_healthcheck{name=\"serializable_read\",type=\"livez\"} 1",
        "etcd_server_healthchecks_total{name=\"serializable_read\",status=\"success\",type=\"livez\"} 1",
        "etcd_disk_wal_write_duration_seconds_bucket{le=\"0.001\"} 2",
        "etcd_http_received_total{method=\"QGET\"} 2",
        "etcd_http_failed_total{code=\"404\",method=\"QGET\"} 1",
        "etcd_http_successful_duration_seconds_bucket{method=\"QGET\",le=\"0.002\"} 0",
        "etcd_http_successful_duration_seconds_bucket{method=\"QGET\",le=\"0.004\"} 1",
        "etcd_debugging_disk_backend_commit_spill_duration_seconds_bucket{le=\"0.002\"} 1",
    ] {
        assert!(page.lines().any(|found| found == line), "{line} is not in\n{page}");
    }
}

#[test]
fn the_node_status_is_exported() {
    let metrics = Metrics::for_tests();
    assert!(!metrics.encode().contains("etcd_server_has_leader"), "nothing is known yet");
    metrics.observe(&status());
    for (name, expected) in [
        ("etcd_server_has_leader", 1.0),
        ("etcd_server_is_leader", 1.0),
        ("etcd_server_is_learner", 0.0),
        ("etcd_server_proposals_committed_total", 19.0),
        ("etcd_server_proposals_applied_total", 18.0),
        ("etcd_server_proposals_pending", 2.0),
        ("etcd_server_quota_backend_bytes", 2_147_483_648.0),
        ("etcd_mvcc_db_total_size_in_bytes", 8192.0),
        ("etcd_mvcc_db_total_size_in_use_in_bytes", 4096.0),
        ("etcd_debugging_mvcc_current_revision", 42.0),
        ("etcd_debugging_mvcc_compact_revision", -1.0),
        ("etcd_debugging_mvcc_watch_stream_total", 4.0),
        ("etcd_debugging_mvcc_watcher_total", 5.0),
        ("etcd_debugging_mvcc_slow_watcher_total", 1.0),
        ("cairn_leases", 6.0),
        ("etcd_debugging_mvcc_keys_total", 11.0),
        ("etcd_mvcc_put_total", 12.0),
        ("etcd_debugging_mvcc_put_total", 12.0),
        ("etcd_debugging_mvcc_pending_events_total", 3.0),
        ("etcd_debugging_mvcc_events_total", 9.0),
        ("etcd_debugging_lease_granted_total", 8.0),
        ("etcd_debugging_store_expires_total", 5.0),
    ] {
        assert_eq!(value(&metrics, name), expected, "{name}");
    }
    let page = metrics.encode();
    for line in [
        "etcd_server_id{server_id=\"ab\"} 1",
        "etcd_server_version{server_version=\"3.7.1\"} 1",
        "etcd_cluster_version{cluster_version=\"3.7\"} 1",
        "etcd_debugging_store_writes_total{action=\"set\"} 4",
        "etcd_debugging_server_alarms{server_id=\"cd\",alarm_type=\"NOSPACE\"} 1",
        "etcd_network_known_peers{Local=\"ab\",Remote=\"cd\"} 1",
        "cairn_network_foreign_peers 1",
        "cairn_network_peer_relayed{To=\"cd\"} 1",
    ] {
        assert!(page.lines().any(|found| found == line), "{line} is not in\n{page}");
    }
    assert!(!page.contains(EXTENSIVE), "extensive metrics are disabled");
    let condition =
        Condition { standing: Standing::Learner, database: Database::CatchingUp, ..Condition::default() };
    metrics.observe(&Status { leader: MemberId::NONE, role: Role::Learner, condition, ..status() });
    assert_eq!(value(&metrics, "cairn_backend_damaged"), 1.0);
    assert!(metrics.encode().contains("cairn_server_mode{mode=\"database_catching_up\"} 1\n"));
    assert_eq!(value(&metrics, "etcd_server_has_leader"), 0.0);
    assert_eq!(value(&metrics, "etcd_server_is_learner"), 1.0);
}

#[test]
fn peer_metrics_are_exported_until_the_peer_is_removed() {
    let metrics = full();
    let peer = metrics.peer(MemberId(0xcd));
    peer.sent_bytes.add(100);
    peer.round_trip.seconds(Duration::from_micros(300));
    assert_eq!(value(&metrics, "etcd_network_active_peers"), 1.0);
    peer.unreachable();
    peer.unreachable();
    assert_eq!(value(&metrics, "etcd_network_active_peers"), 0.0);
    assert_eq!(value(&metrics, "etcd_network_disconnected_peers_total"), 1.0);
    assert_eq!(value(&metrics, "etcd_network_peer_sent_failures_total"), 2.0);
    let page = metrics.encode();
    for line in [
        "etcd_network_active_peers{Local=\"ab\",Remote=\"cd\"} 0",
        "etcd_network_peer_sent_bytes_total{To=\"cd\"} 100",
        "etcd_network_peer_round_trip_time_seconds_bucket{To=\"cd\",le=\"0.0004\"} 1",
    ] {
        assert!(page.lines().any(|found| found == line), "{line} is not in\n{page}");
    }
    metrics.observe(&Status { removed_members: vec![MemberId(0xcd)], ..status() });
    assert!(!metrics.encode().contains("etcd_network_active_peers"));
    metrics.peer(MemberId(0xcd)).unreachable();
    assert!(!metrics.encode().contains("etcd_network_active_peers"));
}

#[tokio::test]
async fn the_families_that_alert_rules_read_exist() {
    let metrics = full();
    let families = parse(&metrics.encode());
    for name in ALERTS {
        assert!(families.contains_key(name), "{name}");
    }
}

#[test]
fn tasks_of_all_runtimes_are_counted_whichever_serves_the_page() {
    let runtimes = [(); 2].map(|()| tokio::runtime::Builder::new_current_thread().build().unwrap());
    let metrics = Metrics::for_tests();
    metrics.count_tasks(runtimes.iter().map(|runtime| runtime.handle().clone()));
    for runtime in [&runtimes[0], &runtimes[1], &runtimes[1]] {
        runtime.spawn(std::future::pending::<()>());
    }
    let page = runtimes[0].block_on(async { metrics.encode() });
    assert!(page.contains("\ngo_goroutines 3\n"), "{page}");
}
