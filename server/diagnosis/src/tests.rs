//! Tests of the rules on made-up reports. The acceptance scenario `incidents` checks them on real clusters.

use std::collections::BTreeSet;

use cairn_core::node::condition::Condition;
use serde_json::{Value, json};

use super::Severity::{Critical, Notice, Warning};
use super::*;

const MIB: u64 = 1 << 20;
/// 2027-01-01T12:00:00Z.
const NOW: u64 = 1_798_804_800;
const MANUAL: &str = include_str!("../../../docs/doctor.md");
const ALERTS: &str = include_str!("../../../docs/alerts.yaml");

/// Returns the healthy members `a`, `b` and `c`, of which `a` leads, after `changes`. A member's ID or `all` changes
/// reports, null stops a member, and `cluster` changes the rest.
fn cluster(changes: &Value) -> Cluster {
    let apply = |target: &mut Value, name: &str| {
        for (field, value) in changes[name].as_object().into_iter().flatten() {
            target[field] = value.clone();
        }
    };
    let members = ["a", "b", "c"].map(|id| {
        let mut report = json!({
            "version": "0.4.0", "leader": "a", "committed": 90_000, "applied": 90_000, "revision": 5000, "keys": 2000,
            "dbSize": 100 * MIB, "dbSizeInUse": 90 * MIB, "quota": 2048 * MIB, "uptime": 3600, "heartbeatMs": 100,
            "volume": { "free": 50_000 * MIB, "size": 100_000 * MIB }, "recent": { "sync": 0.002 },
        });
        apply(&mut report, "all");
        apply(&mut report, id);
        let up = changes.get(id) != Some(&Value::Null);
        let learner = report["modes"] == json!(["learner"]);
        json!({ "id": id, "name": id, "up": up, "learner": learner, "peerURLs": [format!("http://{id}:2380")],
            "clientURLs": report.get("clientURLs").unwrap_or(&json!([])), "clock": report["clock"], "report": up.then_some(report) })
    });
    let mut cluster = json!({ "now": NOW, "members": members });
    apply(&mut cluster, "cluster");
    serde_json::from_value(cluster).unwrap()
}

/// Returns a report with one series that has lasted for a minute.
fn observed(topic: &str, peer: &str, reason: &str) -> Value {
    json!({ "observations": [{
        "topic": topic, "message": "a message", "peer": peer, "reason": reason, "count": 90, "seconds": 60,
        "continues": true, "addresses": [[format!("http://{peer}:2380"), 90]],
    }] })
}

fn name(kind: Kind) -> String {
    json!(kind).as_str().unwrap().to_owned()
}

/// Lists the findings, each with `!` for a warning or `!!` for a critical finding, and with its members.
fn outline(cluster: &Cluster) -> String {
    let entry = |it: &Finding| {
        format!("{}{}{}", name(it.kind), [":", "!", "!!"][it.severity as usize], it.members.concat())
    };
    diagnose(cluster).findings.iter().map(entry).collect::<Vec<_>>().join(" ")
}

#[rustfmt::skip]
fn incidents() -> Vec<(&'static str, Value)> {
    let modes = |names: &str| json!({ "modes": names.split(' ').collect::<Vec<_>>() });
    let alarm = |name, member| json!({ "alarms": [{ "alarm": name, "member": member }] });
    let certificate = |days: i64| json!({ "certificates": [{ "usage": "peer", "subject": "CN=x", "days": days }] });
    let leaderless = json!({ "leader": "0" });
    let resource = |name: &str, mut figures: Value| {
        figures["resource"] = json!(name);
        json!({ "b": { "resources": [figures] } })
    };
    let rejection = |peer| observed("dial", peer, "x509: certificate is valid for a")["observations"][0].clone();
    let rejects_peers = json!({ "observations": [rejection("b"), rejection("c")] });
    let unresolved = |peer| observed("dial", peer, "failed to lookup address")["observations"][0].clone();
    let resolves_no_peer = json!({ "observations": [unresolved("b"), unresolved("c")] });
    let slow = json!({ "recent": { "sync": 0.4 } });
    let full = json!({ "dbSizeInUse": 2048 * MIB, "recent": { "historyBytes": 2000 * MIB } });
    vec![
        ("other_cluster!!c member_down!c", json!({ "c": null, "a": observed("dial", "c", "cluster ID mismatch: remote 1") })),
        ("other_cluster!!a", json!({ "a": observed("other_cluster", "", "7f") })),
        ("member_down!c", json!({ "c": null, "all": observed("dial", "c", "failed to lookup address") })),
        ("no_quorum!!bc", json!({ "all": leaderless, "a": resolves_no_peer, "b": null, "c": null })),
        ("peer_connections_fail!a", json!({ "a": resolves_no_peer })),
        ("peer_connections_fail!c member_down!c", json!({ "c": null, "all": observed("dial", "c", "x509: unknown authority") })),
        ("peer_connections_fail!b", json!({ "b": observed("peer_port", "", "x509: malformed certificate") })),
        ("peer_url_outdated!c", json!({ "all": observed("dial", "c", "timed out"), "a": { "lenders": ["c"] }, "c": { "advertisedPeerURLs": ["http://d:2380"] } })),
        ("link_down:ab", json!({ "a": { "relays": [["b", "c"]] }, "b": { "uptime": 9 } })),
        ("link_down!c", json!({ "a": { "lenders": ["c"] }, "b": { "lenders": ["c"] } })),
        ("link_down:c", json!({ "a": { "lenders": ["c"] }, "c": { "uptime": 9 } })),
        ("member_down!c", json!({ "a": { "lenders": ["c"] }, "c": null })),
        ("connections_refused:b", json!({ "b": observed("handshake", "", "tls: client didn't provide a certificate") })),
        ("requests_fail:b", json!({ "b": observed("request", "", "etcdserver: permission denied") })),
        ("clock_skew!b", json!({ "all": { "clock": 0 }, "b": { "clock": -60 } })),
        ("connections_refused!b", json!({ "b": observed("client_port", "", "a new reason") })),
        ("requests_fail!b", json!({ "b": observed("request", "", "etcdserver: request is too large") })),
        ("peer_connections_fail!!abc no_quorum!!bc", json!({ "all": leaderless, "a": rejects_peers, "b": null, "c": null })),
        ("long_command:", json!({ "all": observed("long_command", "", "the end of a lease took 1480 ms") })),
        ("local_client_url:b", json!({ "b": { "clientURLs": ["http://localhost:2379"] } })),
        ("repeated_warning!b", json!({ "b": observed("warning", "", "") })),
        ("member_down!c", json!({ "c": null, "a": { "relays": [["c", "b"]] } })),
        ("no_quorum!!bc", json!({ "all": leaderless, "a": modes("no_quorum"), "b": null, "c": null })),
        ("certificate_expired!!a no_quorum!!bc", json!({ "all": leaderless, "a": certificate(-1), "b": null, "c": null })),
        ("slow_disk!!b no_leader!!", json!({ "all": leaderless, "b": slow })),
        ("founders_awaited!!ab member_down!!c no_leader!!", json!({ "all": { "leader": "0", "modes": ["awaiting_founders"] }, "c": null })),
        ("other_history!!", json!({ "all": modes("began_empty"), "cluster": alarm("CORRUPT", "c") })),
        ("member_cut_off!c", json!({ "c": leaderless })),
        ("member_cut_off!c", json!({ "c": { "leader": "0", "modes": ["cut_off"] } })),
        ("link_down!ab", json!({ "a": { "relays": [["b", "c"]] }, "b": { "relays": [["a", "c"]] } })),
        ("other_history!! member_down!c", json!({ "a": { "foreignPeers": 1 }, "c": null })),
        ("disk_full!!b", json!({ "b": modes("disk_exhausted log_hangs far_behind") })),
        ("disk_full!!b no_space!! member_down!c", json!({ "b": modes("disk_on_reserve"), "c": null, "cluster": alarm("NOSPACE", "d15c") })),
        ("disk_full!b", json!({ "b": { "volume": { "free": 0, "size": 500 * MIB } } })),
        ("disk_hangs!!b", json!({ "b": modes("log_hangs far_behind") })),
        ("database_damaged!!b", json!({ "b": modes("database_lost log_under_repair unlisted") })),
        ("database_damaged!!a corrupt!!a", json!({ "a": modes("database_read_only"), "cluster": alarm("CORRUPT", "a") })),
        ("migration_source!!", json!({ "cluster": alarm("CORRUPT", "ca12badabcb00001") })),
        ("data_lost!!b", json!({ "b": modes("database_catching_up log_lost unlisted") })),
        ("log_damaged!b", json!({ "b": modes("log_incomplete behind") })),
        ("diverged!!b", json!({ "b": { "modes": ["diverged"], "unverified": true } })),
        ("slow_disk!b member_behind!b", json!({ "b": { "modes": ["behind"], "recent": { "sync": 0.4 } } })),
        ("slow_disk!b slow_disk!c", json!({ "b": slow, "c": { "recent": { "commit": 8 } } })),
        ("slow_link!ab", json!({ "a": { "recent": { "roundTrips": { "b": 0.3, "c": 0.001 } } } })),
        ("slow_link!c", json!({ "c": { "recent": { "roundTrips": { "a": 0.3, "b": 0.3 } } } })),
        ("member_behind!c", json!({ "c": { "applied": 10 } })),
        ("frequent_elections!", json!({ "b": { "recent": { "elections": 4, "latestElections": 1 } } })),
        ("no_compaction!! no_space!!", json!({ "all": full, "cluster": alarm("NOSPACE", "a") })),
        ("no_compaction!! quota_low!!", json!({ "all": full })),
        ("no_compaction:", json!({ "all": { "recent": { "historyBytes": 60 * MIB } } })),
        ("no_compaction!", json!({ "all": { "revision": 500_000, "uptime": 100_000 } })),
        ("quota_low!", json!({ "b": { "quota": 110 * MIB } })),
        ("quota_low:", json!({ "all": { "recent": { "dbGrowth": 5 * MIB } } })),
        ("quota_low!", json!({ "all": { "dbSizeInUse": 205 * MIB, "recent": { "dbGrowth": 5 * MIB } } })),
        ("disk_low!b", json!({ "b": { "volume": { "free": 500 * MIB, "size": 10_000 * MIB } } })),
        ("disk_low!b", json!({ "b": { "recent": { "diskGrowth": 100 * MIB } } })),
        ("uncompressed:", json!({ "all": { "compression": false } })),
        ("", json!({ "a": { "compression": false }, "b": { "compression": false } })),
        ("beyond_etcd_quota:", json!({ "all": { "compression": true, "dbSizeInUse": 900 * MIB, "dbSize": 900 * MIB, "dbSizePlain": 2100 * MIB } })),
        ("fragmented:b", json!({ "b": { "dbSize": 2040 * MIB } })),
        ("lease_leak!", json!({ "all": { "leases": 5000, "leaseTtl": 3600 } })),
        ("lease_leak!", json!({ "all": { "leases": 1500, "recent": { "surplusLeases": 1200, "leasesKeepRising": true } } })),
        ("resource_low!!b", resource("connections", json!({ "used": 874, "limit": 874, "held": 870 }))),
        ("resource_low!b", resource("response_memory", json!({ "used": 90, "lasting": 85, "limit": 100 }))),
        ("", resource("requests", json!({ "used": 100, "lasting": 5, "limit": 100 }))),
        ("resource_leak!b", resource("watchers", json!({ "used": 1100, "held": 1000, "growth": 5 }))),
        ("resource_leak:b", resource("watchers", json!({ "used": 1100, "held": 1000 }))),
        ("", resource("watchers", json!({ "used": 90_000, "held": 300, "growth": 5 }))),
        ("frequent_logins!b", resource("password_cpu", json!({ "used": 500, "held": 490, "limit": 4000 }))),
        ("", resource("of_a_later_release", json!({ "used": 9, "lasting": 9, "limit": 9 }))),
        ("stuck_watcher!b", json!({ "b": { "watchLag": 15 }, "c": { "slowWatchers": 9, "watchLag": 0 } })),
        ("stuck_watcher:b", json!({ "b": { "slowWatchers": 1 } })),
        ("slow_reads!b overloaded!b requests_refused!b", json!({ "b": { "recent": { "read": 1, "queue": 1, "refusalRate": 9 } } })),
        ("archive_failing!!a archive_behind!!", json!({ "a": { "archive": { "lag": 61, "verified": NOW, "failure": "denied" } } })),
        ("archive_behind!c", json!({ "all": { "archive": { "verified": NOW } }, "c": { "archive": { "lag": 61 } } })),
        ("member_behind!c", json!({ "all": { "archive": { "verified": NOW } }, "c": { "modes": ["behind"], "archive": { "lag": 61 } } })),
        ("archive_gap! archive_unverified!", json!({ "a": { "archive": { "gap": NOW, "verified": NOW - 200_000 } } })),
        ("backup_failed!a backup_missing!", json!({ "a": { "backup": { "failing": true, "overdue": true } } })),
        ("backup_missing!", json!({ "a": { "backup": { "newest": "backup-20270101T105959Z.db", "due": NOW - 3600 } } })),
        ("backup_command_failed!a", json!({ "a": { "backup": { "commandFailing": true } } })),
        ("certificate_expires!ab certificate_expires:c", json!({ "all": certificate(13), "c": certificate(29) })),
        ("conversion_unverified!c conversion:c", json!({ "c": { "modes": ["shadow"], "unverified": true } })),
        ("migration!", json!({ "all": modes("migration_target"), "cluster": { "heldLeases": 2 } })),
        ("prefix_held!!", json!({ "cluster": { "prefixes": [{ "name": "/t1/", "revertingTo": 7 }] } })),
        ("prefix_full!", json!({ "cluster": { "prefixes": [{ "number": 1, "keys": 8, "keysMax": 10 }] } })),
        ("prefix_full!", json!({ "cluster": { "prefixes": [{ "number": 1, "bytes": 900, "bytesMax": 1000 }] } })),
        ("", json!({ "cluster": { "prefixes": [{ "number": 1, "bytes": 700, "bytesMax": 1000, "keys": 9 }] } })),
        ("held_leases!", json!({ "cluster": { "heldLeases": 2 } })),
        ("member_removed!b member_starting:c", json!({ "b": modes("leaving"), "c": modes("installing_snapshot") })),
        ("unknown_alarm! unknown_mode!b", json!({ "b": modes("later"), "cluster": alarm("7", "0") })),
        ("database_repaired:b mixed_versions:", json!({ "b": { "repairs": 1, "version": "0.5.0" } })),
        ("learner:c even_voters:", json!({ "c": modes("learner") })),
    ]
}

#[test]
fn each_incident_has_its_cause_first_and_every_kind_occurs() {
    let mut cases: Vec<_> =
        incidents().iter().map(|(expected, changes)| (*expected, cluster(changes))).collect();
    let endpoint = || Endpoint { url: "http://d:1".into(), why: "A reason.".into() };
    let foreign =
        [Relation::Outsider, Relation::OtherSide, Relation::OtherCluster].map(|it| (it, endpoint()));
    let strays = Cluster {
        silent_endpoints: vec![endpoint()],
        foreign_endpoints: foreign.into(),
        ..cluster(&json!({}))
    };
    cases.push(("other_cluster!! other_history!! member_removed!! endpoint_down!", strays));
    let mut unseen = BTreeSet::from_iter(Kind::ALL);
    for (expected, cluster) in cases {
        assert_eq!(outline(&cluster), expected);
        for finding in diagnose(&cluster).findings {
            assert!(finding.evidence.ends_with('.') && finding.advice.ends_with('.'), "{finding:?}");
            assert!(!finding.evidence.contains("modes"), "{finding:?}");
            unseen.remove(&finding.kind);
        }
    }
    assert_eq!(unseen, BTreeSet::new());
}

#[test]
fn fixed_reasons_give_the_same_findings() {
    for (expected, changes) in incidents() {
        let mut cluster = cluster(&changes);
        for report in cluster.members.iter_mut().filter_map(|member| member.report.as_mut()) {
            for observation in &mut report.observations {
                report.withheld |= observation.withhold_details();
            }
        }
        assert_eq!(outline(&cluster), expected);
    }
}

#[test]
fn a_failed_look_up_is_evidence_for_a_stopped_member() {
    let diagnosis =
        diagnose(&cluster(&json!({ "c": null, "a": observed("dial", "c", "failed to lookup address") })));
    assert!(diagnosis.findings[0].evidence.contains("failed to lookup address"), "{diagnosis:#?}");
}

#[test]
fn only_root_learns_why_the_archive_fails() {
    let mut report = observed("archive", "", "cannot list /secret: AccessDenied");
    report["archive"] = json!({ "verified": NOW, "failure": "the member's log has the reason" });
    let mut cluster = cluster(&json!({ "a": report }));
    assert!(diagnose(&cluster).findings[0].evidence.contains("/secret"));
    assert!(cluster.members[0].report.as_mut().unwrap().observations[0].withhold_details());
    assert!(diagnose(&cluster).findings[0].evidence.contains("the member's log has the reason"));
}

#[test]
fn healthy_clusters_have_no_warning() {
    let backup = |time: &str| format!("backup-20270101T{time}Z.db");
    let changed = |mut report: Value, field: &str, value: Value| {
        report["observations"][0][field] = value;
        json!({ "a": report })
    };
    for (what, changes) in [
        ("ended", changed(observed("client_port", "", "x509: expired"), "continues", json!(false))),
        ("brief", changed(observed("warning", "", ""), "seconds", json!(9))),
        ("restarts", changed(observed("warning", "c", ""), "count", json!(6))),
        ("former URL", changed(observed("dial", "c", "timed out"), "addresses", json!([["http://d:1", 9]]))),
        ("just started", json!({ "a": observed("dial", "c", "Connection refused"), "c": { "uptime": 2 } })),
        ("tokens expire", json!({ "a": observed("request", "", "etcdserver: invalid auth token") })),
        ("ordinary errors", json!({ "a": observed("request", "", "etcdserver: requested lease not found") })),
        ("slow calls", json!({ "a": observed("remark", "", "") })),
        ("stale flag", json!({ "c": { "advertisedPeerURLs": ["http://d:2380"] } })),
        ("short-lived", json!({ "all": { "certificates": [{ "days": 2, "percentLeft": 33 }] } })),
        (
            "young",
            json!({ "all": { "uptime": 0, "recent": {}, "archive": {}, "backup": { "due": 1, "overdue": false } } }),
        ),
        (
            "busy",
            json!({ "all": { "recent": { "entryRate": 50_000, "sync": 0.03 } }, "b": { "applied": 10 } }),
        ),
        ("importing", json!({ "all": { "modes": ["apply_lags"], "recent": { "dbGrowth": MIB } } })),
        ("catching up", json!({ "b": { "recent": { "dbGrowth": 50 * MIB } } })),
        (
            "compacting",
            json!({ "all": { "revision": 900_000, "uptime": 900_000, "recent": { "compactionAge": 290 } } }),
        ),
        (
            "long retention",
            json!({ "all": { "revision": 900_000, "uptime": 900_000, "autoCompaction": true } }),
        ),
        (
            "restarted",
            json!({ "all": { "revision": 900_000, "compacted": 7, "uptime": 9, "dbSizeInUse": 900 * MIB } }),
        ),
        (
            "sessions",
            json!({ "all": { "leases": 200_000, "leaseTtl": 30, "recent": { "surplusLeases": 200_000 } } }),
        ),
        ("leased keys", json!({ "all": { "leases": 2000, "leaseTtl": 3600 } })),
        ("distant", json!({ "a": { "heartbeatMs": 300, "recent": { "roundTrips": { "b": 0.3 } } } })),
        (
            "large disk",
            json!({ "all": { "quota": -1, "volume": { "free": 50_000 * MIB, "size": 900_000 * MIB } } }),
        ),
        ("older backups", json!({ "a": { "backup": { "newest": backup("110000"), "due": NOW - 3600 } } })),
        (
            "former leader",
            json!({
                "a": { "backup": { "newest": backup("110000"), "overdue": false } },
                "b": { "backup": { "newest": backup("050000"), "overdue": true, "commandFailing": true } },
            }),
        ),
    ] {
        let diagnosis = diagnose(&cluster(&changes));
        assert_eq!(
            (diagnosis.verdict, diagnosis.failures_tolerated),
            ("Healthy", 1),
            "{what}: {diagnosis:#?}"
        );
    }
}

#[test]
fn every_mode_has_a_finding_and_every_harmful_mode_has_an_alert() {
    let matchers = ALERTS.split(",mode=").skip(1).filter_map(|rest| rest.split('"').nth(1));
    let alerted: BTreeSet<&str> = matchers.flat_map(|names| names.split('|')).collect();
    for mode in Condition::all_names() {
        let first = diagnose(&cluster(&json!({ "b": { "modes": [mode] } }))).findings.remove(0);
        // A metric of its own covers the damaged database.
        let has_alert = alerted.contains(mode) || first.kind == Kind::DatabaseDamaged;
        // A conversion does harm only if it is forgotten, which takes an alert to tell.
        assert_eq!(first.severity > Notice || mode == "transition", has_alert, "{mode}");
    }
    assert!(alerted.is_subset(&Condition::all_names().collect()));
}

#[test]
fn the_manual_lists_every_kind_in_order_with_its_page_and_its_alerts() {
    let rows = MANUAL.split("## Findings").nth(1).unwrap().lines().filter(|line| line.starts_with("| [`"));
    assert_eq!(rows.clone().count(), Kind::ALL.len());
    for (row, kind) in rows.zip(Kind::ALL) {
        let page = kind.manual().trim_start_matches("docs/");
        assert!(row.starts_with(&format!("| [`{}`]({page}", name(*kind))), "{row}");
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        let alerts: Vec<&str> = cells[4].split('`').skip(1).step_by(2).collect();
        assert!(alerts.iter().all(|alert| ALERTS.contains(&format!("alert: {alert}\n"))), "{row}");
        // These two concern the caller's endpoints and the caller's release.
        let needs_none = cells[2] == "notice" || [Kind::OtherCluster, Kind::UnknownMode].contains(kind);
        assert!(needs_none || !alerts.is_empty(), "{row}");
    }
}

#[test]
fn a_sick_voter_is_no_spare() {
    for (mode, severity) in [("disk_on_reserve", Warning), ("log_hangs", Critical), ("cut_off", Warning)] {
        let diagnosis = diagnose(&cluster(&json!({ "b": { "modes": [mode] } })));
        assert_eq!((diagnosis.severity, diagnosis.failures_tolerated), (Some(severity), 0));
    }
}

#[test]
fn the_only_relay_is_no_spare() {
    let mut cluster = cluster(&json!({ "a": { "relays": [["c", "b"]] } }));
    assert_eq!(diagnose(&cluster).failures_tolerated, 0);
    cluster.members.extend(["d", "e"].map(|id| Member { id: id.into(), up: true, ..Member::default() }));
    assert_eq!(diagnose(&cluster).failures_tolerated, 2);
}

fn commands(changes: &Value) -> String {
    diagnose(&cluster(changes)).findings.iter().map(|it| it.commands.join("\n") + "\n").collect()
}

#[test]
fn a_second_fault_withholds_the_commands_that_could_lose_data() {
    for (alarm, member, foreign_peers, expected) in [
        ("7", "a", 0, [true, true, false]),
        ("7", "a", 1, [false, false, false]),
        ("CORRUPT", "b", 0, [false, false, false]),
        ("CORRUPT", "ca12badabcb00001", 0, [false, false, false]),
    ] {
        let alarms = json!([{ "alarm": "NOSPACE", "member": "a" }, { "alarm": alarm, "member": member }]);
        let report = json!({ "dbSizeInUse": 2048 * MIB, "foreignPeers": foreign_peers });
        let text = commands(
            &json!({ "a": report, "c": null, "cluster": { "alarms": alarms, "space": { "historyBytes": 1 } } }),
        );
        assert_eq!(["disarm", "compact", "replace"].map(|word| text.contains(word)), expected, "{text}");
    }
}

#[test]
fn a_new_peer_url_is_printed_only_if_the_member_listens_there() {
    for (advertised, listened, expected) in [
        ("http://d:2380", "http://d:2380", "member update c --peer-urls=http://d:2380\n"),
        ("http://d:2380", "http://0.0.0.0:2380", "--peer-urls=NEW_URL\n"),
        ("http://$(id):2380", "http://$(id):2380", "--peer-urls=NEW_URL\n"),
        ("http://d:2380", "http://c:2380", "PEER_URL/version\n"),
        ("http://localhost:2380", "http://0.0.0.0:2380", "PEER_URL/version\n"),
    ] {
        let moved = json!({ "advertisedPeerURLs": [advertised], "listenPeerURLs": [listened] });
        let text = commands(
            &json!({ "all": observed("dial", "c", "timed out"), "a": { "lenders": ["c"] }, "c": moved }),
        );
        assert!(text.ends_with(expected), "{text}");
    }
}

#[test]
fn a_lone_member_speaks_only_of_its_own_view() {
    for (reason, has_tried_clients, verdict) in [
        ("timed out", true, "No quorum here"),
        ("Connection refused", false, "No quorum here"),
        ("Connection refused", true, "Quorum lost"),
    ] {
        let changes =
            json!({ "all": { "leader": "0" }, "a": observed("dial", "c", reason), "b": null, "c": null });
        let diagnosis = diagnose(&Cluster { has_tried_clients, ..cluster(&changes) });
        assert_eq!((diagnosis.verdict, &diagnosis.covered[..]), (verdict, &["a".to_owned()][..]));
        assert!(diagnosis.summary.ends_with("This is the view of a."), "{diagnosis:#?}");
        assert!(
            diagnosis.findings[0]
                .evidence
                .contains(&format!("c at http://c:2380 90 times in 60 s: {reason}."))
        );
    }
}

#[test]
fn a_member_that_nobody_has_tried_is_unknown() {
    let mut cluster = cluster(&json!({ "b": null, "c": null }));
    cluster.members[1..].iter_mut().for_each(|member| member.is_unknown = true);
    let diagnosis = diagnose(&cluster);
    assert_eq!((diagnosis.verdict, diagnosis.findings.len()), ("Healthy as far as checked", 0));
    assert!(diagnosis.summary.contains("The state of b and c is unknown."), "{diagnosis:#?}");
}

#[test]
fn the_leadership_is_moved_at_the_leaders_endpoint() {
    assert!(
        commands(&json!({ "a": { "recent": { "sync": 0.4 } } }))
            .contains("move-leader b --endpoints LEADER_URL")
    );
}

#[test]
fn an_unreadable_report_is_named_as_unchecked() {
    let diagnosis = diagnose(&cluster(&json!({ "b": { "modes": 5 } })));
    assert_eq!(diagnosis.verdict, "Healthy as far as checked");
    assert!(diagnosis.unchecked[0].starts_with("On b: everything"));
}

#[test]
fn a_members_text_reaches_neither_the_terminal_nor_a_command() {
    let mut cluster = cluster(&json!({ "c": null }));
    cluster.members[2].id = "$(id)".into();
    for member in &mut cluster.members {
        member.name = "\x1b[2J$(id)".into();
    }
    let diagnosis = diagnose(&cluster);
    assert!(!json!(diagnosis).to_string().contains("\\u001b"));
    assert!(!diagnosis.findings[0].commands.concat().contains('$'));
}

#[test]
fn an_estimate_only_prompts_a_measurement() {
    for recent in [json!({ "historyBytes": 63 * MIB }), json!({ "dbGrowth": 3 * MIB })] {
        let finding = diagnose(&cluster(&json!({ "all": { "recent": recent } }))).findings.remove(0);
        assert_eq!(finding.commands, ["cairnctl top space --once"]);
        assert!(finding.severity == Notice && !finding.evidence.contains("63"), "{finding:?}");
    }
}

#[test]
fn a_full_database_rejects_writes_and_has_each_command_once() {
    for history in [0, 2000 * MIB] {
        let diagnosis = diagnose(&cluster(&json!({
            "all": { "dbSizeInUse": 2048 * MIB, "recent": { "historyBytes": history } },
            "cluster": { "alarms": [{ "alarm": "NOSPACE", "member": "a" }], "space": { "historyBytes": 2000 * MIB } },
        })));
        assert!(diagnosis.summary.ends_with("The leader is a. The cluster rejects writes."));
        let lines = diagnosis.findings.iter().flat_map(|it| &it.commands);
        let verbs: Vec<&str> = lines.filter_map(|it| it.split(' ').nth(1)).collect();
        assert_eq!(verbs, ["top", "compact", "defrag", "alarm"]);
    }
}

#[test]
fn a_compaction_is_printed_only_if_it_is_measured_to_help() {
    let space = |live: u64, history: u64| json!({ "liveBytes": live * MIB, "historyBytes": history * MIB });
    for (in_use, space, expected) in [
        (2048, space(1000, 1000), "top compact defrag alarm"),
        (2048, space(1990, 10), "top"),
        (3000, space(2400, 500), "top"),
        (1500, space(1400, 10), "top alarm"),
    ] {
        let text = commands(&json!({
            // The estimate is wrong in most of these cases.
            "all": { "dbSizeInUse": in_use * MIB, "recent": { "historyBytes": 1400 * MIB } },
            "cluster": { "alarms": [{ "alarm": "NOSPACE", "member": "a" }], "space": space },
        }));
        let mut verbs: Vec<&str> = text.lines().filter_map(|line| line.split(' ').nth(1)).collect();
        verbs.retain(|verb| *verb != "endpoint");
        assert_eq!(verbs.join(" "), expected, "{space}");
    }
}

#[test]
fn without_a_measurement_the_counters_decide_unless_one_is_running() {
    for (keys, measuring, compacts) in [(10, false, true), (10, true, false), (5000, false, false)] {
        let diagnosis = diagnose(&cluster(&json!({
            "all": { "dbSizeInUse": 2048 * MIB, "keys": keys },
            "cluster": { "alarms": [{ "alarm": "NOSPACE", "member": "a" }], "measuring": measuring },
        })));
        let finding = &diagnosis.findings[0];
        assert_eq!(finding.commands.concat().contains("compact"), compacts, "{finding:?}");
        assert!(!finding.advice.contains("Live keys take"), "{finding:?}");
    }
}

#[test]
fn the_metric_counts_the_series_that_are_warnings() {
    for (topic, reason) in [
        ("client_port", "x509: expired"),
        ("handshake", "EOF"),
        ("request", "etcdserver: request is too large"),
        ("request", "etcdserver: permission denied"),
        ("warning", ""),
    ] {
        let cluster = cluster(&json!({ "a": observed(topic, "", reason) }));
        let finding = diagnose(&cluster).findings.remove(0);
        for (kind, count) in count_failures(&cluster.members[0].report.as_ref().unwrap().observations) {
            assert_eq!(count == 1, (finding.kind, finding.severity) == (kind, Warning), "{finding:?}");
        }
    }
}

#[test]
fn a_finding_names_the_holder_at_its_member_only_if_that_stands_out() {
    for (held, expected) in [(700, "The client 10.0.0.7 holds 700."), (9, "No single client stands out.")] {
        let row = |member, client| json!({ "name": "connections", "member": member, "used": 800, "held": held, "client": client });
        let diagnosis = diagnose(&cluster(&json!({
            "b": { "resources": [{ "resource": "connections", "used": 800, "limit": 874 }] },
            "cluster": { "holders": [row("a", "10.0.0.1"), row("b", "10.0.0.7")] },
        })));
        assert_eq!(diagnosis.findings[0].evidence, format!("It uses 800 of 874. {expected}"));
    }
}

#[test]
fn no_claim_is_made_about_the_links_between_followers_of_etcd() {
    let mut cluster = cluster(&json!({ "c": { "leader": "0" } }));
    for member in &mut cluster.members {
        member.report.as_mut().unwrap().source = Source::EtcdMetrics;
    }
    let diagnosis = diagnose(&cluster);
    assert_eq!(diagnosis.findings[0].title, "c has no contact with the leader");
    assert!(diagnosis.findings[0].advice.ends_with("between c and a."));
    assert!(diagnosis.unchecked[0].contains("links that drop packets between followers"));
    assert!(!cluster.has_top());
}

#[test]
fn a_member_that_has_never_started_is_shown_with_a_single_refusal_of_a_caller() {
    let reason = "client certificate authentication failed";
    let refusal = json!({ "topic": "peer_port", "reason": reason, "count": 1, "silence": 40 });
    let mut cluster = cluster(&json!({ "a": { "observations": [refusal] }, "c": null }));
    cluster.members[2].name.clear();
    let diagnosis = diagnose(&cluster);
    assert_eq!(diagnosis.findings[0].title, "Member c at http://c:2380 has never started");
    assert!(diagnosis.findings[0].evidence.contains(reason));
    assert!(diagnosis.findings[0].advice.contains("correct its peer certificate"));

    cluster.members.remove(1);
    cluster.members[0].report.as_mut().unwrap().leader = Some("0".to_owned());
    let diagnosis = diagnose(&cluster);
    assert_eq!(diagnosis.findings[0].kind, Kind::NoQuorum);
    assert!(diagnosis.findings[0].evidence.contains(reason));
}
