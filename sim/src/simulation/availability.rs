//! Defines which members must stay available during a fault, and how long a write may take there.
//!
//! A member is *healthy* if its process runs, is not paused and has a disk of normal speed. Two members are
//! *connected* if messages pass in both directions, directly or through one running member. While a majority of the
//! voters is healthy and pairwise connected, each healthy voter must serve that is connected with every possible
//! leader. A possible leader is a voter that is connected with a majority.
//!
//! The last condition excludes only members that are more than one hop away from a working leader, such as the ends of
//! a chain of five. No relay of one hop could serve them.

use cairn_core::node::Role;
use cairn_core::types::{MemberId, Term};

use crate::cluster::Cluster;
use crate::options::Options;

/// The round trips of the slowest recovery of a write: a probe and its report (2), a rejected append and the search
/// for the follower's last entry (2), and the proposal and its commit (2).
const ROUND_TRIPS: u64 = 6;
/// The number of split votes that extend the bound of an election.
const SPLIT_VOTES_MAX: u64 = 4;
/// The number of snapshots that extend the bound of a write. The log may be trimmed again during the first transfer.
const SNAPSHOTS_MAX: u64 = 2;

/// Returns whether a configuration promises availability. Without pre-votes, a member that cannot hear the leader
/// disrupts elections. The election timeout must also be well above the latency.
pub(super) fn is_promised(options: &Options) -> bool {
    options.pre_vote && 4 * round_trip(options) <= options.election_timeout()
}

/// Returns the voters that must serve under the current faults.
pub(super) fn must_serve(cluster: &Cluster, voters: &[MemberId]) -> Vec<MemberId> {
    let healthy: Vec<MemberId> = voters.iter().copied().filter(|id| is_healthy(cluster, *id)).collect();
    let reaches_all =
        |id: MemberId, group: &[MemberId]| group.iter().all(|other| connected(cluster, id, *other));
    let has_majority = (0..1u32 << healthy.len()).any(|subset| {
        let included = healthy.iter().enumerate().filter(|(at, _)| (subset >> at) & 1 == 1);
        let group: Vec<MemberId> = included.map(|(_, id)| *id).collect();
        group.len() > voters.len() / 2 && group.iter().all(|id| reaches_all(*id, &group))
    });
    let leaders: Vec<MemberId> = voters.iter().copied().filter(|id| can_lead(cluster, voters, *id)).collect();
    healthy.into_iter().filter(|id| has_majority && reaches_all(*id, &leaders)).collect()
}

/// Returns whether a healthy leader of `term` is connected with a majority, so that no election is needed.
pub(super) fn has_working_leader(cluster: &Cluster, voters: &[MemberId], term: Term) -> bool {
    voters.iter().any(|&id| {
        let progress = cluster.members.process(id).map(|process| process.node.progress());
        progress.is_some_and(|progress| progress.role == Role::Leader && progress.term == term)
            && is_healthy(cluster, id)
            && can_lead(cluster, voters, id)
    })
}

/// Returns the time in which a write must succeed under a working leader: one and a half election timeouts, plus the
/// latency. The member may have to install `snapshots` first.
pub(super) fn write_bound(options: &Options, snapshots: u64) -> u64 {
    let snapshot = options.transfer.max + 2 * options.flush.max + 2 * round_trip(options);
    let latency = ROUND_TRIPS * round_trip(options) + snapshots.min(SNAPSHOTS_MAX) * snapshot;
    on_slowest_clock(options, options.election_timeout() * 3 / 2) + latency
}

/// Returns the time that an election adds if it takes this many terms. A leader that hears no quorum steps down within
/// two election timeouts, and each term begins within two more.
pub(super) fn election_bound(options: &Options, terms: u64) -> u64 {
    on_slowest_clock(options, (2 + 2 * terms.clamp(1, 1 + SPLIT_VOTES_MAX)) * options.election_timeout())
}

fn on_slowest_clock(options: &Options, duration: u64) -> u64 {
    duration * 1_000 / (1_000 - options.drift / 1_000)
}

/// Returns the longest round trip through a relay, including an append.
fn round_trip(options: &Options) -> u64 {
    let distance = if options.far_links { 4 } else { 1 };
    4 * (distance * options.network.max + options.process.max) + options.append.max
}

fn runs(cluster: &Cluster, id: MemberId) -> bool {
    cluster.members.get(&id).is_some_and(|member| member.process.is_some() && !member.paused)
}

fn is_healthy(cluster: &Cluster, id: MemberId) -> bool {
    runs(cluster, id) && !cluster.slowdowns.has_slow_disk(id)
}

fn can_lead(cluster: &Cluster, voters: &[MemberId], id: MemberId) -> bool {
    voters.iter().filter(|other| connected(cluster, id, **other)).count() > voters.len() / 2
}

fn connected(cluster: &Cluster, one: MemberId, other: MemberId) -> bool {
    let delivers = |from, to| {
        runs(cluster, from)
            && runs(cluster, to)
            && cluster.network.is_open((from, to))
            && !cluster.has_removed(to, from)
    };
    let reaches = |from, to| {
        delivers(from, to)
            || cluster.members.current().any(|relay| delivers(from, relay.id) && delivers(relay.id, to))
    };
    reaches(one, other) && reaches(other, one)
}
