//! Metrics derived from the node's published [`Status`].

use cairn_core::feature::Feature;
use cairn_core::node::condition::Database;
use cairn_core::node::{Role, Status};
use cairn_core::types::MemberId;

use super::text::{Histogram, Kind, Page};

pub(super) fn encode(page: &mut Page, status: &Status) {
    let help = "The revision of the auth store.";
    page.sample("etcd_debugging_auth_revision", Kind::Gauge, help, &[], status.auth_revision);
    encode_labelled(page, status);
    let one = |condition: bool| u64::from(condition);
    let count = |count: usize| count as u64;
    let mut gauge = |name, help: &str, value: u64| page.sample(name, Kind::Gauge, help, &[], value);
    gauge("etcd_server_has_leader", "Whether a leader exists.", one(!status.leader.is_none()));
    gauge("etcd_server_is_leader", "Whether this member is the leader.", one(status.role == Role::Leader));
    gauge("etcd_server_is_learner", "Whether this member is a learner.", one(status.role == Role::Learner));
    gauge("etcd_server_proposals_committed_total", "The last committed index.", status.committed.0);
    gauge("etcd_server_proposals_applied_total", "The last applied index.", status.applied.0);
    gauge("etcd_server_proposals_pending", "The number of pending requests.", count(status.requests));
    gauge("etcd_mvcc_db_total_size_in_bytes", "The size of the backend's file in bytes.", status.db_size);
    // etcd 3.4's name for the same metric, which its dashboards use.
    let help = "The size of the backend's file in bytes.";
    gauge("etcd_debugging_mvcc_db_total_size_in_bytes", help, status.db_size);
    let help = "The part of the backend's file that is in use, in bytes.";
    gauge("etcd_mvcc_db_total_size_in_use_in_bytes", help, status.db_size_in_use);
    let help = "The bytes that would be in use if no value were compressed.";
    gauge("cairn_backend_plain_size_bytes", help, status.db_size_plain);
    let compresses = status.features.contains(&Feature::Compression);
    gauge("cairn_compression_enabled", "Whether the cluster compresses its values.", one(compresses));
    gauge("etcd_debugging_mvcc_watch_stream_total", "Watch streams.", count(status.watch_streams));
    gauge("etcd_debugging_mvcc_watcher_total", "Watchers.", count(status.watchers));
    let help = "Watchers that are catching up.";
    gauge("etcd_debugging_mvcc_slow_watcher_total", help, count(status.slow_watchers));
    let help = "Events waiting to be sent to clients.";
    gauge("etcd_debugging_mvcc_pending_events_total", help, count(status.pending_events));
    let help = "The total size of put kv pairs seen by this member.";
    gauge("etcd_debugging_mvcc_total_put_size_in_bytes", help, status.store_counts.put_bytes);
    let help = "Whether the database is damaged and not repaired yet.";
    gauge("cairn_backend_damaged", help, one(status.condition.database != Database::Intact));
    gauge("cairn_leases", "The number of leases.", count(status.leases));
    let help = "The leases that a migration has copied and that do not expire yet.";
    gauge("cairn_leases_held", help, count(status.held_leases));
    gauge("cairn_raft_term", "The current Raft term.", status.term.0);
    let help = "The last log index that is flushed to the database file.";
    gauge("cairn_backend_flushed_index", help, status.flushed.0);
    let mut signed = |name, help: &str, value: i64| page.sample(name, Kind::Gauge, help, &[], value);
    signed(
        "etcd_server_quota_backend_bytes",
        "The backend's quota in bytes, -1 for none.",
        status.quota_bytes,
    );
    signed("etcd_debugging_mvcc_current_revision", "The store's revision.", status.revision);
    signed("etcd_debugging_mvcc_compact_revision", "The compact revision.", status.compact_revision);
    signed("etcd_debugging_mvcc_keys_total", "Total number of keys.", status.store_counts.keys);
    encode_counts(page, status);
}

fn encode_labelled(page: &mut Page, status: &Status) {
    let id = format!("{:x}", status.member_id);
    let labels = [("server_id", id.as_str())];
    let help = "Server or member ID in hexadecimal format.";
    page.sample("etcd_server_id", Kind::Gauge, help, &labels, 1);
    if let Some(version) = &status.cluster_version {
        // Like etcd, omit the patch number.
        let short = version.rsplit_once('.').map_or(version.as_str(), |(short, _)| short);
        let help = "Which cluster version is running.";
        page.sample("etcd_cluster_version", Kind::Gauge, help, &[("cluster_version", short)], 1);
    }
    for mode in status.condition.names() {
        let help = "The member's modes that are not ordinary.";
        page.sample("cairn_server_mode", Kind::Gauge, help, &[("mode", mode)], 1);
    }
    for alarm in &status.alarms {
        let (member, name) = (format!("{:x}", alarm.member_id), alarm.alarm.name());
        let labels = [("server_id", member.as_str()), ("alarm_type", name.as_str())];
        page.sample("etcd_debugging_server_alarms", Kind::Gauge, "Active alarms.", &labels, 1);
    }
    for member in &status.members {
        let remote = format!("{:x}", member.id);
        let labels = [("Local", id.as_str()), ("Remote", &remote)];
        page.sample(
            "etcd_network_known_peers",
            Kind::Gauge,
            "The known members, including this member.",
            &labels,
            1,
        );
    }
    let help = "The peers that have this cluster's ID, but belong to another history.";
    page.sample("cairn_network_foreign_peers", Kind::Gauge, help, &[], status.foreign_peers.len());
    for peer in status.members.iter().filter(|member| member.id != status.member_id) {
        let help = "Whether messages to the peer go through another member, because the direct link is down.";
        let (to, relayed) = (format!("{:x}", peer.id), u64::from(status.relays.contains_key(&peer.id)));
        page.sample("cairn_network_peer_relayed", Kind::Gauge, help, &[("To", to.as_str())], relayed);
    }
}

pub(super) fn encode_lenders(page: &mut Page, status: &Status, lenders: &[MemberId]) {
    let help = "Whether the peer cannot be dialled, and is reached on connections that it has dialled.";
    for peer in status.members.iter().filter(|member| member.id != status.member_id) {
        let (to, is_lender) = (format!("{:x}", peer.id), u64::from(lenders.contains(&peer.id)));
        page.sample("cairn_network_peer_inbound_only", Kind::Gauge, help, &[("To", to.as_str())], is_lender);
    }
}

fn encode_counts(page: &mut Page, status: &Status) {
    let (store, leases) = (&status.store_counts, &status.lease_counts);
    let mut counter = |name, help: &str, value: u64| page.sample(name, Kind::Counter, help, &[], value);
    for name in ["etcd_mvcc_put_total", "etcd_debugging_mvcc_put_total"] {
        counter(name, "Total number of puts seen by this member.", store.puts);
    }
    for name in ["etcd_mvcc_delete_total", "etcd_debugging_mvcc_delete_total"] {
        counter(name, "Total number of deletes seen by this member.", store.deletes);
    }
    for name in ["etcd_mvcc_range_total", "etcd_debugging_mvcc_range_total"] {
        counter(name, "Total number of ranges seen by this member.", store.ranges);
    }
    for name in ["etcd_mvcc_txn_total", "etcd_debugging_mvcc_txn_total"] {
        counter(name, "Total number of txns seen by this member.", store.txns);
    }
    let help = "Total number of events sent by this member.";
    counter("etcd_debugging_mvcc_events_total", help, status.sent_events);
    counter("etcd_debugging_lease_granted_total", "The total number of granted leases.", leases.granted);
    counter("etcd_debugging_lease_revoked_total", "The total number of revoked leases.", leases.revoked);
    let help = "The number of renewed leases seen by the leader.";
    counter("etcd_debugging_lease_renewed_total", help, leases.renewed);
    let ttls = Histogram::exponential(1.0, 2.0, leases.ttl_buckets.len() - 1);
    ttls.load(&leases.ttl_buckets, leases.ttl_seconds as f64);
    page.histogram("etcd_debugging_lease_ttl_total", "Bucketed histogram of lease TTLs.", &[], &ttls);
}
