//! Logs the node's events, with etcd's messages where etcd has them.

use cairn_core::api::AlarmMember;
use cairn_core::node::NodeEvent;
use cairn_core::start::Refused;
use cairn_core::types::MemberId;

use crate::log::hex;

/// Writes one event to the log.
pub(crate) fn log(event: &NodeEvent, member_id: MemberId, cluster_id: u64) {
    let local = hex(member_id);
    let cluster = hex(cluster_id);
    match event {
        NodeEvent::BecameFollower { term } => tracing::info!("{local} became follower at term {term}"),
        NodeEvent::BecameCandidate { term } => {
            tracing::info!("{local} is starting a new election at term {}", term.0.saturating_sub(1));
            tracing::info!("{local} became candidate at term {term}");
        }
        NodeEvent::BecameLeader { term } => tracing::info!("{local} became leader at term {term}"),
        NodeEvent::LeaderElected { leader, term } => {
            tracing::info!("raft.node: {local} elected leader {} at term {term}", hex(leader));
        }
        NodeEvent::LeaderLost { leader, term } => {
            tracing::info!("raft.node: {local} lost leader {} at term {term}", hex(leader));
        }
        NodeEvent::LeaderStalled { reason, target } => tracing::warn!(
            "local-member-id" = local,
            "transferee-member-id" = hex(target),
            reason = %reason,
            "the leader's storage does not keep up; transferring leadership"
        ),
        NodeEvent::SnapshotWithheld { to } => tracing::warn!(
            "local-member-id" = local,
            "remote-peer-id" = hex(to),
            "a member needs a snapshot, but this leader has stopped serving and sends none; start the other members"
        ),
        NodeEvent::AutoDefragStarted { size } => tracing::info!(
            "current-db-size-bytes" = size.total,
            "current-db-size-in-use-bytes" = size.in_use,
            "starting an automatic defragmentation"
        ),
        NodeEvent::SpaceRecovered => tracing::info!("every member is below the quota; disarming NOSPACE"),
        NodeEvent::ReadersEnded { readers } => {
            tracing::warn!(readers, "ended slow reads; the member needs the space of their old data")
        }
        NodeEvent::RelayStarted { peer, via } => tracing::warn!(
            "local-member-id" = local,
            "remote-peer-id" = hex(peer),
            "relay-member-id" = hex(via),
            "the direct link to the peer is down; started relaying through another member"
        ),
        NodeEvent::RelayEnded { peer } => tracing::info!(
            "local-member-id" = local,
            "remote-peer-id" = hex(peer),
            "stopped relaying; sending to the peer directly"
        ),
        NodeEvent::Published { name, client_urls } => tracing::info!(
            "local-member-id" = local,
            "local-member-attributes" = format!("{{Name:{name} ClientURLs:[{}]}}", client_urls.join(" ")),
            "cluster-id" = cluster,
            "published local member to cluster through raft"
        ),
        NodeEvent::ClusterVersionSet { version } => {
            let short = version.rsplit_once('.').map_or(version.as_str(), |(short, _)| short);
            tracing::info!(
                "cluster-id" = cluster,
                "local-member-id" = local,
                "cluster-version" = short,
                "set initial cluster version"
            );
            tracing::info!("cluster-version" = short, "enabled capabilities for version");
            tracing::info!("cluster-version" = short, "cluster version is updated");
        }
        NodeEvent::DowngradeReady { target } => tracing::info!(
            "target-version" = target,
            "server-version" = crate::version::API_VERSION,
            "The server is ready to downgrade"
        ),
        NodeEvent::FeatureEnabled { feature } => tracing::info!(
            "cluster-id" = cluster,
            "local-member-id" = local,
            "feature" = feature.name(),
            "enabled feature; older versions can no longer open this member's data"
        ),
        NodeEvent::TransitionFinished { members } => tracing::info!(
            "cluster-id" = cluster,
            "local-member-id" = local,
            "members" = members.len(),
            "finished the conversion to Cairn; members of etcd can no longer join"
        ),
        NodeEvent::MemberAdded { id, peer_urls, is_learner } => tracing::info!(
            "cluster-id" = cluster,
            "local-member-id" = local,
            "added-peer-id" = hex(id),
            "added-peer-peer-urls" = ?peer_urls,
            "added-peer-is-learner" = is_learner,
            "added member"
        ),
        NodeEvent::MemberRemoved { id } => tracing::info!(
            "cluster-id" = cluster,
            "local-member-id" = local,
            "removed-remote-peer-id" = hex(id),
            "removed member"
        ),
        NodeEvent::MemberUpdated { id, peer_urls } => tracing::info!(
            "cluster-id" = cluster,
            "local-member-id" = local,
            "updated-remote-peer-id" = hex(id),
            "updated-remote-peer-urls" = ?peer_urls,
            "updated member"
        ),
        NodeEvent::MemberPromoted { id } => tracing::info!(
            "cluster-id" = cluster,
            "local-member-id" = local,
            "promoted-member-id" = hex(id),
            "promote member"
        ),
        NodeEvent::RemovedSelf => {
            tracing::warn!(
                "local-member-id" = local,
                "the member has been permanently removed from the cluster"
            );
            tracing::warn!("the data-dir used by this member must be removed.");
        }
        // The fatal error has the details.
        NodeEvent::Refused(_) => {}
        NodeEvent::Withdrawn(refused) => log_withdrawal(refused),
        NodeEvent::FoundersAwaited { names } => tracing::warn!(
            "local-member-id" = local,
            "awaited-members" = names.join(","),
            "this member is empty, and founds a cluster only when every initial member has said that it is empty too. Start \
             the awaited members. If the cluster has existed before, mount this member's volume. Only if no member has data, \
             --initial-cluster-allow-missing founds the cluster without the members that are down"
        ),
        NodeEvent::ReturnAwaited => tracing::warn!(
            "local-member-id" = local,
            "this member has lost data, and waits for a quorum of the other voters. Is the right volume mounted, and can \
             those voters connect to this member's peer URL? During a conversion from etcd, replace this member. Only if \
             that quorum has lost its data too, stop all members and run \"cairnctl recover\" on the directories that have \
             data. To give that cluster up, stop all members and empty their data directories"
        ),
        NodeEvent::UnlistedMember => tracing::info!(
            "local-member-id" = local,
            "the cluster has members that --initial-cluster does not name; this member will not form a new cluster"
        ),
        NodeEvent::Returned => {
            tracing::info!("local-member-id" = local, "this member takes part in the cluster again")
        }
        NodeEvent::Identified(identity) => tracing::info!(
            "local-member-id" = local,
            "directory-id" = identity.directory.map(|id| format!("{:016x}", id.0)),
            "history-id" = identity.history.map(|id| format!("{:016x}", id.0)),
            "recorded the member's identity"
        ),
        NodeEvent::OtherHistory { peer } => tracing::error!(
            "local-member-id" = local,
            "remote-peer-id" = hex(peer),
            "ignoring a peer that belongs to another history of this cluster, because one side was wiped, restored, \
             forced or rolled back; both sides keep their data. Choose the side to keep, and replace the other members"
        ),
        NodeEvent::EarlierHistory { peer } => tracing::error!(
            "local-member-id" = local,
            "remote-peer-id" = hex(peer),
            "this cluster began empty, but one of its members has the data of an earlier cluster; raising CORRUPT, which stops \
             reads too. Are the volumes mounted? That member may have the only copy. To continue without its data, stop it and disarm the alarm"
        ),
        NodeEvent::StrangerIgnored { peer } => tracing::warn!(
            "local-member-id" = local,
            "remote-peer-id" = hex(peer),
            "ignoring a peer that has this cluster's ID but is not a member; stop it if this member was restored, \
             forced or created anew on purpose, and otherwise replace this member"
        ),
        &NodeEvent::AlarmRaised { member_id, alarm }
            if AlarmMember { member_id, alarm } == AlarmMember::FULL_DISKS =>
        {
            let cause = "no quorum of running members has free disk space; the alarm ends when one has";
            tracing::warn!(alarm = alarm.name(), from = hex(member_id), cause, "alarm raised");
        }
        NodeEvent::AlarmRaised { member_id, alarm } => {
            tracing::warn!(alarm = alarm.name(), from = hex(member_id), "alarm raised");
        }
        NodeEvent::AlarmCleared { member_id, alarm } => {
            tracing::info!(alarm = alarm.name(), from = hex(member_id), "alarm disarmed");
        }
        NodeEvent::CompactionScheduled { revision } => {
            tracing::info!("compact-revision" = revision, "store.index: compact");
        }
        // The storage thread logs the details.
        NodeEvent::CompactionFinished { .. } => {}
        NodeEvent::SnapshotInstalled { index } => {
            tracing::info!("snapshot-index" = index.0, "applied snapshot");
        }
        NodeEvent::SnapshotSending { to, index } => {
            tracing::info!(to = hex(to), "snapshot-index" = index.0, "sending database snapshot");
        }
        NodeEvent::LogCompacted { index } => {
            // The database takes the place of etcd's snapshot: only flushed entries are compacted.
            tracing::info!("snapshot-index" = index.0, "saved snapshot to disk");
            tracing::info!("compact-index" = index.0, "compacted Raft logs");
        }
        NodeEvent::ReadIndexSlow => {
            tracing::warn!("waiting for ReadIndex response took too long, retrying");
        }
        NodeEvent::LogEntryDamaged(damaged) => {
            tracing::error!(
                file = damaged.file,
                offset = damaged.offset,
                index = damaged.id.index.0,
                term = damaged.id.term.0,
                bytes = damaged.data_len,
                "an entry of the log is damaged; fetching it from other members before rejoining"
            );
        }
        NodeEvent::LogEntryUnavailable(damaged) => {
            tracing::error!(
                file = damaged.file,
                offset = damaged.offset,
                index = damaged.id.index.0,
                term = damaged.id.term.0,
                "no reachable member has a copy of the damaged log entry; waiting for the others. If they \
                 are lost, remove this member and add it again with an empty data directory"
            );
        }
        NodeEvent::LogIncomplete { index } => {
            tracing::warn!(
                "last-index" = index.0,
                "the log lacks entries that this member may have acknowledged; waiting for a leader to send them. \
                 If the other members cannot elect one, bring back the missing members, or stop all members and use \
                 \"cairnctl recover\""
            );
        }
        NodeEvent::LogCaughtUp { index } => {
            tracing::info!("last-index" = index.0, "the log is complete again")
        }
        NodeEvent::LogEntryDiscarded { index, term } => {
            tracing::warn!(
                index = index.0,
                term = term.0,
                "a damaged log entry was never committed; discarding it"
            );
        }
        NodeEvent::LogRepaired { entries, bytes } => {
            tracing::info!(entries, bytes, "repaired the log from other members");
        }
        NodeEvent::StateUnavailable { index } => tracing::error!(
            "required-index" = index.0,
            "no reachable member can replace the damaged database; waiting for one. Check whether this \
             member was removed. If there is no other member, restore a snapshot or run cairnctl salvage"
        ),
        NodeEvent::DatabaseRepaired { index } => {
            tracing::info!("applied-index" = index.0, "the database is intact again and has caught up");
        }
        NodeEvent::MigrationStarted { source } => tracing::info!(
            "cluster-id" = cluster,
            "source-cluster-id" = hex(*source),
            "the cluster is the target of a migration; it serves no clients until the migration ends"
        ),
        NodeEvent::MigrationEnded { revision } => tracing::info!(
            "cluster-id" = cluster,
            revision,
            "the migration has ended; the cluster now serves clients"
        ),
        NodeEvent::PrefixHeld { prefix, is_held: true } => {
            tracing::info!(
                prefix = cairn_usage::printable(prefix),
                "a revert holds the requests and watchers of a prefix"
            )
        }
        NodeEvent::PrefixHeld { prefix, is_held: false } => {
            tracing::info!(prefix = cairn_usage::printable(prefix), "the hold of a prefix has ended")
        }
        NodeEvent::PeerPublished | NodeEvent::ProposalFailed | NodeEvent::ReadIndexFailed => {}
        NodeEvent::LeaseExpired { id } => tracing::debug!("lease-id" = format!("{id:x}"), "lease expired"),
    }
}

/// Logs the proof that this member has lost data.
pub(crate) fn log_withdrawal(proof: &Refused) {
    tracing::warn!(
        evidence = proof.detail,
        "this member has lost data, and does not vote until it has returned"
    );
}
