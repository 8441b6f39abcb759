//! Proposals: retries after a leader change, duplicate detection, deadlines and size limits.

use super::*;
use crate::api::{V2Op, V2Request};
use crate::command::{Command, CommandId};
use crate::node::peer_message::{PeerMessage, Refusal};
use crate::types::Term;
use crate::v2;

fn settled(configure: fn(&mut Config)) -> (TestCluster, MemberId, MemberId) {
    TestCluster::settled(3, configure)
}

/// Returns how often a key was written.
fn version(cluster: &mut TestCluster, at: MemberId, key: &str) -> i64 {
    match cluster.call(at, get(key)) {
        Ok(ResponseBody::Range(range)) => range.kvs.first().map_or(0, |kv| kv.version),
        other => panic!("{other:?}"),
    }
}

/// Delivers the queued messages from one member to another, and drops all other messages.
fn deliver_only(cluster: &mut TestCluster, from: MemberId, to: MemberId) {
    for message in take(cluster, from, to) {
        cluster.input(to, Input::Peer { from, message });
    }
}

#[test]
fn a_write_that_was_lost_with_its_leader_is_proposed_to_the_next() {
    let (mut cluster, leader, follower) = settled(|_| {});
    cluster.faults.isolated.insert(leader);
    let lost = cluster.send(follower, put("a", "1"));
    cluster.run(Duration::from_millis(20));
    assert!(!cluster.replies.contains_key(&lost));
    for id in cluster.others(leader) {
        cluster.input(id, Input::PeerLost { peer: leader });
    }
    cluster.run(Duration::from_millis(200));
    assert!(cluster.take_reply(lost).expect("the next leader commits the write").is_ok());
    cluster.faults.isolated.clear();
    cluster.run(Duration::from_secs(1));
    assert_eq!(version(&mut cluster, leader, "a"), 2, "written once");
    assert_eq!(cluster.hashes().len(), 1);
}

#[test]
fn a_write_that_the_lost_leader_replicated_is_not_proposed_again() {
    let (mut cluster, leader, follower) = settled(|_| {});
    let other = cluster.members.keys().copied().find(|id| ![leader, follower].contains(id)).unwrap();
    // The leader replicates the entry to the other follower only, and is then isolated.
    let id = cluster.submit(follower, put("a", "1"));
    deliver_only(&mut cluster, follower, leader);
    deliver_only(&mut cluster, leader, other);
    cluster.faults.isolated.insert(leader);
    cluster.run(Duration::from_secs(4));
    assert_eq!(cluster.leader(), Some(other), "only its log is up to date");
    assert!(cluster.take_reply(id).expect("a response arrives").is_ok());
    cluster.faults.isolated.clear();
    cluster.run(Duration::from_secs(1));
    assert_eq!(version(&mut cluster, leader, "a"), 2, "written once");
}

#[test]
fn a_deposed_leader_forwards_its_uncommitted_writes_to_the_next_leader() {
    let (mut cluster, leader, follower) = settled(|_| {});
    cluster.faults.isolated.insert(leader);
    let lost: Vec<u64> = (1..=3).map(|value| cluster.send(leader, put("a", &value.to_string()))).collect();
    cluster.run(Duration::from_secs(3));
    cluster.put(follower, "b", "1").unwrap();
    cluster.faults.isolated.clear();
    cluster.run(Duration::from_millis(500));
    for id in lost {
        assert!(cluster.take_reply(id).expect("the next leader commits the write").is_ok());
    }
    assert_eq!(version(&mut cluster, follower, "a"), 4, "each written once");
    assert_eq!(cluster.hashes().len(), 1);
}

#[test]
fn a_write_that_a_snapshot_may_contain_times_out_instead_of_being_retried() {
    let (mut cluster, leader, follower) = settled(|config| {
        config.snapshot_count = 5;
        config.catchup_entries = 2;
    });
    // The follower's proposal is committed. The follower then stays isolated until the log has been
    // compacted.
    let id = cluster.submit(follower, put("a", "1"));
    deliver_only(&mut cluster, follower, leader);
    cluster.faults.isolated.insert(follower);
    for number in 0..30 {
        cluster.put(leader, "b", &number.to_string()).unwrap();
    }
    cluster.faults.isolated.clear();
    cluster.run(Duration::from_secs(1));
    assert!(cluster.installed_snapshot(follower), "caught up by a snapshot");
    assert!(!cluster.replies.contains_key(&id));
    // The write is not proposed again after further leader changes.
    for _ in 0..2 {
        let leader = cluster.leader().unwrap();
        cluster.faults.isolated.insert(leader);
        cluster.run(Duration::from_millis(2500));
        cluster.faults.isolated.clear();
        cluster.run(Duration::from_millis(200));
    }
    cluster.run(Duration::from_secs(3));
    let error = cluster.take_reply(id).expect("the request timed out").unwrap_err();
    assert!(matches!(error, Error::Timeout | Error::TimeoutLeaderFail), "{error:?}");
    assert_eq!(version(&mut cluster, follower, "a"), 2, "written once");
}

/// Starts a leadership transfer to a member that is up to date.
fn transfer(cluster: &mut TestCluster, from: MemberId, to: MemberId) {
    cluster.member(from).node.replica.consensus.transfer_leader(to);
    cluster.input(from, Input::Wakeup);
}

/// Returns the commands that occur more than once in a member's log.
fn duplicate_commands(cluster: &TestCluster, at: MemberId) -> Vec<CommandId> {
    let mut seen = BTreeSet::new();
    let entries = cluster.members[&at].log.entries.iter().filter(|entry| !entry.data.is_empty());
    let ids = entries.map(|entry| Command::decode(&entry.data).unwrap().id);
    ids.filter(|id| !seen.insert(*id)).collect()
}

fn learner(number: usize) -> Request {
    let peer_urls = vec![format!("http://127.0.0.1:{}", 3380 + number)];
    Request::MemberAdd { peer_urls, is_learner: true, unix_seconds: 1 }
}

/// Simulator seed 70736 (60 s run): during a leadership transfer the leader kept a peer's membership change
/// in its queue, and proposed the change when it became leader again.
#[test]
fn a_queued_membership_change_is_dropped_when_leadership_is_lost() {
    let (mut cluster, leader, follower) = settled(|config| config.learners_max = 5);
    let other = cluster.members.keys().copied().find(|id| ![leader, follower].contains(id)).unwrap();
    for number in 0..3 {
        cluster.submit(follower, learner(number));
    }
    // One change is appended and two are queued behind it when the leadership transfer starts.
    deliver_only(&mut cluster, follower, leader);
    transfer(&mut cluster, leader, other);
    cluster.deliver();
    cluster.run(Duration::from_secs(1));
    assert_eq!(cluster.leader(), Some(other));
    transfer(&mut cluster, other, leader);
    cluster.run(Duration::from_secs(1));
    assert_eq!(cluster.leader(), Some(leader));
    cluster.put(follower, "a", "1").unwrap();
    assert_eq!(duplicate_commands(&cluster, leader), []);
    assert_eq!(cluster.members[&follower].node.status().members.len(), 6, "all three learners were added");
}

/// Takes the queued messages from one member to another, and drops all other messages.
fn take(cluster: &mut TestCluster, from: MemberId, to: MemberId) -> Vec<Bytes> {
    let messages = std::mem::take(&mut cluster.messages);
    messages.into_iter().filter(|(a, b, _)| (*a, *b) == (from, to)).map(|(_, _, message)| message).collect()
}

/// Returns the leader's term from each forwarded proposal among `messages`.
fn proposal_terms(messages: &[Bytes]) -> Vec<Term> {
    let term = |message: &Bytes| match PeerMessage::decode(message) {
        Some(PeerMessage::Propose { term, .. }) => Some(term),
        _ => None,
    };
    messages.iter().filter_map(term).collect()
}

fn refused(cluster: &TestCluster, term: Term, at: MemberId, seq: u64, refusal: Refusal) -> Bytes {
    let id = cluster.members[&at].node.replica.command_id(seq);
    PeerMessage::ProposeRefused { term, id, refusal }.encode()
}

#[test]
fn a_refusal_from_an_earlier_term_causes_no_retry() {
    let (mut cluster, leader, follower) = settled(|_| {});
    let term = cluster.members[&leader].node.status().term;
    let id = cluster.submit(follower, put("a", "1"));
    assert_eq!(proposal_terms(&take(&mut cluster, follower, leader)), [term]);
    for (earlier, again) in [(Term(term.0 - 1), vec![]), (term, vec![term])] {
        let message = refused(&cluster, earlier, follower, id, Refusal::NotLeader);
        cluster.input(follower, Input::Peer { from: leader, message });
        assert_eq!(proposal_terms(&take(&mut cluster, follower, leader)), [], "the retry is not immediate");
        cluster.now = cluster.now + Duration::from_millis(100);
        cluster.input(follower, Input::Wakeup);
        assert_eq!(proposal_terms(&take(&mut cluster, follower, leader)), again);
    }
}

#[test]
fn a_refused_proposal_goes_to_the_next_leader_only_if_the_refusal_is_definite() {
    for refusal in [Refusal::NotNow, Refusal::NotLeader] {
        let (mut cluster, leader, follower) = settled(|_| {});
        let other = cluster.members.keys().copied().find(|id| ![leader, follower].contains(id)).unwrap();
        let term = cluster.members[&leader].node.status().term;
        let id = cluster.submit(follower, put("a", "1"));
        cluster.messages.clear();
        cluster.faults.isolated.insert(follower);
        transfer(&mut cluster, leader, other);
        cluster.run(Duration::from_millis(50));
        assert_eq!(cluster.leader(), Some(other));
        cluster.messages.clear();
        cluster.now = cluster.now + Duration::from_millis(100);
        cluster.input(other, Input::Wakeup);
        let heartbeat = take(&mut cluster, other, follower).remove(0);
        // The follower learns of the refusal and of the next leader in the same batch of inputs.
        let message = refused(&cluster, term, follower, id, refusal.clone());
        let now = cluster.now;
        let node = &mut cluster.member(follower).node;
        node.handle(now, Input::Peer { from: leader, message });
        cluster.input(follower, Input::Peer { from: other, message: heartbeat });
        assert_eq!(cluster.members[&follower].node.status().term, term.next());
        let expected = if refusal == Refusal::NotLeader { vec![term.next()] } else { vec![] };
        assert_eq!(proposal_terms(&take(&mut cluster, follower, other)), expected);
    }
}

/// Simulator seed 271: the cluster had six learners although the limit was one, because each change was
/// checked before the changes ahead of it in the queue were applied.
#[test]
fn a_queued_change_is_checked_again_before_it_is_proposed() {
    for at_leader in [false, true] {
        let (mut cluster, leader, follower) = settled(|_| {});
        let at = if at_leader { leader } else { follower };
        let ids = [0, 1, 2].map(|number| cluster.submit(at, learner(number)));
        cluster.deliver();
        cluster.run(Duration::from_millis(500));
        let errors = ids.map(|id| cluster.take_reply(id).expect("a response arrives").err());
        assert_eq!(errors, [None, Some(Error::TooManyLearners), Some(Error::TooManyLearners)]);
        assert_eq!(cluster.members[&leader].node.status().members.len(), 4);
    }
}

/// Simulator seed 70981 (60 s run): every duplicate of a refusal made the follower retry, so messages
/// multiplied.
#[test]
fn duplicate_refusals_cause_only_one_retry() {
    let (mut cluster, leader, follower) = settled(|_| {});
    let term = cluster.members[&leader].node.status().term;
    let id = cluster.submit(follower, put("a", "1"));
    cluster.messages.clear();
    for _ in 0..3 {
        let message = refused(&cluster, term, follower, id, Refusal::NotNow);
        cluster.input(follower, Input::Peer { from: leader, message });
        assert_eq!(proposal_terms(&take(&mut cluster, follower, leader)), []);
    }
    cluster.now = cluster.now + Duration::from_millis(100);
    cluster.input(follower, Input::Wakeup);
    assert_eq!(proposal_terms(&take(&mut cluster, follower, leader)), [term]);
}

/// A leader lost its quorum and stepped down within its term. A follower that still regarded it as the leader
/// retried without any delay.
#[test]
fn a_definite_refusal_is_not_retried_immediately() {
    let (mut cluster, leader, follower) = settled(|_| {});
    cluster.messages.clear();
    cluster.member(leader).node.replica.consensus.step_down();
    cluster.input(leader, Input::Wakeup);
    let id = cluster.submit(follower, put("a", "1"));
    let mut proposals = 0;
    while let Some((from, to, message)) = cluster.messages.pop_front() {
        proposals += proposal_terms(std::slice::from_ref(&message)).len();
        assert!(proposals < 10, "the follower retries without a delay");
        cluster.input(to, Input::Peer { from, message });
    }
    cluster.run(Duration::from_secs(4));
    assert!(cluster.take_reply(id).expect("the next leader commits the write").is_ok());
    assert_eq!(version(&mut cluster, follower, "a"), 2);
}

/// A late duplicate of a proposal became a second entry if another proposal had been refused in between.
#[test]
fn an_old_duplicate_of_a_proposal_is_recognized_after_a_refusal() {
    let (mut cluster, leader, follower) = settled(|config| config.proposals_remembered = 20);
    let other = cluster.members.keys().copied().find(|id| ![leader, follower].contains(id)).unwrap();
    cluster.submit(follower, put("a", "1"));
    let sent = |(from, to, _): &&(MemberId, MemberId, Bytes)| (*from, *to) == (follower, leader);
    let copy = cluster.messages.iter().find(sent).unwrap().2.clone();
    cluster.deliver();
    for number in 0..30 {
        cluster.put(follower, "b", &number.to_string()).unwrap();
    }
    // A leadership transfer fails. The proposal that is refused during the transfer is not retried, because
    // the follower is isolated until the request times out.
    cluster.faults.isolated.insert(other);
    transfer(&mut cluster, leader, other);
    cluster.send(follower, put("b", "refused"));
    cluster.faults.isolated = BTreeSet::from([follower]);
    cluster.run(Duration::from_secs(9));
    cluster.faults.isolated.clear();
    cluster.run(Duration::from_millis(500));
    assert_eq!(cluster.leader(), Some(leader));
    cluster.input(leader, Input::Peer { from: follower, message: copy });
    cluster.deliver();
    assert_eq!(version(&mut cluster, leader, "a"), 2, "written once");
}

/// A timeout must not scan all other pending requests. Quadratic work would keep the member from voting or
/// following a new leader for a long time.
#[test]
fn many_requests_can_time_out_together() {
    const REQUESTS: usize = 50_000;
    let (mut cluster, _, follower) = settled(|_| {});
    cluster.faults.isolated.extend(cluster.others(follower));
    cluster.run(Duration::from_secs(3));
    for _ in 0..REQUESTS {
        cluster.submit(follower, put("a", "1"));
    }
    cluster.now = cluster.now + Duration::from_secs(8);
    let before = crate::work::done();
    cluster.input(follower, Input::Wakeup);
    assert_eq!(cluster.replies.len(), REQUESTS);
    let work = crate::work::done() - before;
    assert!(work < 100 * REQUESTS as u64, "{work} steps for {REQUESTS} requests");
}

fn put_v2(value: &str) -> Request {
    let path = v2::Path::new(b"/a").unwrap();
    let command =
        v2::Command::Set { path, dir: false, value: value.to_owned().into(), ttl: None, refresh: false };
    Request::V2(V2Request::Change(V2Op { command, now: 1 }))
}

#[test]
fn pending_requests_are_bounded_in_bytes() {
    let requests: [fn(&str) -> Request; 2] = [|value| put("a", value), put_v2];
    for request in requests {
        let (mut cluster, _, follower) = settled(|config| config.requests_bytes_max = 10_000);
        cluster.faults.isolated.extend(cluster.others(follower));
        let value = "v".repeat(3_000);
        let ids: Vec<u64> = (0..5).map(|_| cluster.submit(follower, request(&value))).collect();
        let refused = |id: &&u64| cluster.replies.contains_key(*id);
        assert_eq!(ids.iter().filter(refused).collect::<Vec<_>>(), [&ids[3], &ids[4]]);
        assert_eq!(cluster.take_reply(ids[4]), Some(Err(Error::TooManyRequests)));
        cluster.faults.isolated.clear();
        cluster.run(Duration::from_secs(4));
        // A request that exceeds the limit is accepted when no other request is pending.
        assert_ne!(cluster.call(follower, request(&"v".repeat(20_000))), Err(Error::TooManyRequests));
    }
}

#[test]
fn a_request_times_out_exactly_at_its_deadline() {
    let (mut cluster, _, follower) = settled(|_| {});
    cluster.faults.isolated.extend(cluster.others(follower));
    let id = cluster.submit(follower, put("a", "1"));
    cluster.now = cluster.now + cluster.members[&follower].node.replica.config.request_timeout();
    cluster.input(follower, Input::Wakeup);
    assert!(cluster.replies.contains_key(&id));
}

#[test]
fn a_request_may_be_exactly_as_large_as_the_limit() {
    let (mut cluster, leader, _) = settled(|config| config.request_bytes_max = 1000);
    let fits = |cluster: &mut TestCluster, len: usize| cluster.put(leader, "a", &"v".repeat(len)).is_ok();
    let largest = (800..1000).rev().find(|len| fits(&mut cluster, *len));
    assert!(largest.is_some());
    let entries = cluster.members[&leader].log.entries.iter();
    assert_eq!(entries.map(|entry| entry.data.len()).max(), Some(1000));
}
