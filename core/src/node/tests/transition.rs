//! Members in a transition. A member that has announced nothing simulates etcd.

use super::*;
use crate::api::{AuthOp, AuthRequest, Permission, PermissionKind};
use crate::command::{Command, CommandId, MemberChange, Op};
use crate::etcd_release::EtcdRelease;
use crate::node::peer_message::PeerMessage;
use crate::node::{Confirmation, EtcdMessage, RaftMessage, transition_rows};
use crate::types::{KeyRange, Member};
use crate::wal::EntryKind;

/// The numbers of Raft's message types.
const PROPOSE: i32 = 2;
const HEARTBEAT: i32 = 8;

pub(super) fn encode(
    command: &Command,
    request_id: u64,
    _minor: u64,
    _rules: Option<EtcdRelease>,
) -> Result<Bytes, Error> {
    Ok(Command { id: CommandId::of_etcd(request_id), ..command.clone() }.encode_with_etcd_entry(b"entry"))
}

/// Returns a cluster in a transition, its leader and a follower. With `all_cairn`, the members know that none runs etcd.
fn in_transition(all_cairn: bool) -> (TestCluster, MemberId, MemberId) {
    configured(all_cairn, |config| config.etcd_encoder = encode)
}

pub(super) fn configured(all_cairn: bool, configure: fn(&mut Config)) -> (TestCluster, MemberId, MemberId) {
    let mut cluster = TestCluster::stopped(3, configure);
    for member in cluster.membership.clone().members() {
        let backend = Arc::new(MemBackend::new());
        let recovered = bootstrap(&cluster.membership, &*backend);
        backend.commit(&Batch { changes: transition_rows(Some("3.6.0")) }).unwrap();
        cluster.start(member.id, recovered.into(), backend);
    }
    if all_cairn {
        cluster.announce_features();
    }
    cluster.run(Duration::from_secs(6));
    let (leader, follower) = (cluster.leader().unwrap(), cluster.follower());
    (cluster, leader, follower)
}

pub(super) const FINISH: Request = Request::EnableFeature(Feature::Converted);

#[test]
fn a_leader_hands_over_to_etcd_only() {
    for all_cairn in [false, true] {
        let (mut cluster, leader, _) = in_transition(all_cairn);
        let term = cluster.member(leader).node.status().term;
        cluster.run(Duration::from_secs(6));
        assert_eq!(cluster.member(leader).node.status().term == term, all_cairn);
    }
}

#[test]
fn a_new_leader_allows_for_the_renewals_of_a_deposed_leader_of_etcd() {
    let (mut cluster, leader, follower) = in_transition(true);
    cluster.call(leader, Request::LeaseGrant { id: 1, ttl: 4 }).unwrap();
    cluster.call(leader, Request::MoveLeader { target: follower }).unwrap();
    for (millis, leases) in [(5800, 1), (1000, 0)] {
        cluster.run(Duration::from_millis(millis));
        assert_eq!(cluster.member(follower).node.status().leases, leases);
    }
}

#[test]
fn the_transition_ends_only_if_all_members_run_cairn() {
    let (mut cluster, leader, follower) = in_transition(false);
    assert!(cluster.call(leader, FINISH).is_err());
    assert!(cluster.member(leader).node.status().is_in_transition);

    cluster.announce_features();
    for _ in 0..2 {
        assert_eq!(cluster.call(follower, FINISH), Ok(ResponseBody::Done));
    }
    cluster.put(follower, "a", "1").unwrap();
    cluster.restart(follower);
    cluster.run(Duration::from_secs(1));
    assert!(cluster.members.values().all(|member| !member.node.status().is_in_transition));
}

#[test]
fn an_announcement_does_not_outlast_a_return_to_etcd() {
    let (mut cluster, leader, follower) = in_transition(true);
    cluster.input(leader, Input::PeerRunsEtcd { peer: follower });
    let refused = cluster.call(leader, FINISH).unwrap_err().to_string();
    assert!(refused.contains(&format!("has none from {follower:x}")), "{refused}");
    cluster.announce_features();
    assert_eq!(cluster.call(leader, FINISH), Ok(ResponseBody::Done));
}

#[test]
fn the_transition_ends_only_if_all_members_respond_to_the_request() {
    let (mut cluster, leader, follower) = in_transition(true);
    cluster.faults.isolated.insert(follower);
    let refused = cluster.call(leader, FINISH).unwrap_err().to_string();
    assert!(refused.contains(&format!("in time from {follower:x}")), "{refused}");
    cluster.faults.isolated.clear();
    cluster.run(Duration::from_secs(1));
    assert!(cluster.member(leader).node.status().is_in_transition);
    assert_eq!(cluster.call(leader, FINISH), Ok(ResponseBody::Done));
}

#[test]
fn snapshots_neither_prolong_nor_multiply_the_calls_of_a_finish() {
    let (mut cluster, leader, follower) = in_transition(true);
    cluster.faults.isolated.insert(follower);
    let requests = [(); 5].map(|()| cluster.enqueue(leader, Caller::Internal, FINISH, None));
    cluster.run(Duration::from_millis(200));
    let last = |cluster: &TestCluster| cluster.members[&leader].node.replica.consensus.last();
    for round in 0..20 {
        let before = last(&cluster);
        cluster.member(leader).node.proposals.roll_calls.repeat();
        cluster.run(Duration::from_millis(200));
        // The first rounds precede the deadline. A later one appends the dismissal.
        let appended = last(&cluster).0 - before.0;
        assert!(appended == 1 || appended == 0 && round > 10, "{appended} entries in round {round}");
    }
    for request in requests {
        let refused = cluster.take_reply(request).unwrap().unwrap_err().to_string();
        assert!(refused.contains(&format!("in time from {follower:x}")), "{refused}");
    }
}

fn is_bound(cluster: &TestCluster, id: MemberId) -> bool {
    let consensus = &cluster.members[&id].node.replica.consensus;
    let log = consensus.log();
    let entries =
        Vec::from_iter(log.first().through(consensus.last()).filter_map(|index| log.entry(index).cloned()));
    let is_bound = Confirmation::of(&entries, consensus.committed()).is_open();
    assert_eq!(cluster.members[&id].node.confirmation.is_open(), is_bound, "the log's release must agree");
    is_bound
}

#[test]
fn a_member_that_has_confirmed_is_bound_until_the_finish_has_failed() {
    for is_leader_replaced in [false, true] {
        let (mut cluster, leader, silent) = in_transition(true);
        let member = *cluster.members.keys().find(|id| ![leader, silent].contains(id)).unwrap();
        assert!(!is_bound(&cluster, member));
        cluster.faults.isolated.insert(silent);
        cluster.enqueue(leader, Caller::Internal, FINISH, None);
        cluster.run(Duration::from_millis(500));
        cluster.put(member, "a", "1").unwrap();
        cluster.run(Duration::from_millis(500));
        cluster.restart(member);
        cluster.announce_features();
        cluster.run(Duration::from_millis(300));
        assert!(is_bound(&cluster, member));
        if is_leader_replaced {
            cluster.faults.isolated = [leader].into();
        }
        cluster.run(Duration::from_secs(6));
        assert!(!is_bound(&cluster, member) && cluster.member(member).node.status().is_in_transition);
    }
}

#[test]
fn a_proposal_is_not_repeated_to_a_leader_that_has_returned_to_etcd() {
    for has_returned in [false, true] {
        let (mut cluster, leader, follower) = in_transition(true);
        cluster.enqueue(follower, Caller::Anonymous, put("written-once", ""), None);
        cluster.drain(follower);
        cluster.messages.clear();
        if has_returned {
            cluster.input(follower, Input::PeerRunsEtcd { peer: leader });
        }
        cluster.input(follower, Input::PeerConnected { peer: leader });
        cluster.run(Duration::from_secs(1));
        assert_eq!(cluster.value(leader, "written-once").is_none(), has_returned);
    }
}

#[test]
fn a_proposal_of_etcd_is_applied_once_whichever_member_receives_it() {
    for all_cairn in [false, true] {
        let (mut cluster, leader, follower) = in_transition(all_cairn);
        let propose = |cluster: &mut TestCluster, from, to, request_id| {
            let op = Op::Put(PutRequest { key: "a".into(), ..PutRequest::default() });
            let data =
                encode(&Command { id: CommandId::ETCD, caller: Caller::Internal, op }, request_id, 7, None);
            let message = EtcdMessage::Propose(data.unwrap()).into_input(from).unwrap();
            cluster.input(to, Input::Peer { from, message });
        };
        propose(&mut cluster, follower, leader, 1);
        propose(&mut cluster, leader, follower, 2);
        cluster.run(Duration::from_millis(200));
        // The next leader replaces this entry.
        cluster.faults.isolated.insert(leader);
        propose(&mut cluster, follower, leader, 3);
        cluster.run(Duration::from_secs(4));
        cluster.faults.isolated.clear();
        cluster.run(Duration::from_secs(8));
        assert_eq!(cluster.member(follower).node.status().revision, 4);
    }
}

#[test]
fn a_learner_that_exceeds_the_limit_is_skipped_as_in_etcd() {
    let (mut cluster, leader, follower) = in_transition(true);
    for id in [7, 8] {
        let peer_urls = vec![format!("http://127.0.0.1:{id}")];
        let op = Op::Member(MemberChange::Add(Member {
            id: MemberId(id),
            peer_urls,
            is_learner: true,
            ..Member::default()
        }));
        let command =
            encode(&Command { id: CommandId::ETCD, caller: Caller::Internal, op }, id, 7, None).unwrap();
        cluster.member(leader).node.replica.consensus.propose(EntryKind::ConfChange, &command).unwrap();
        cluster.run(Duration::from_secs(1));
    }
    let status = cluster.member(follower).node.status();
    assert_eq!((status.members.len(), status.applied), (4, status.last));
}

#[test]
fn only_an_administrator_revokes_a_lease_with_an_old_auth_revision() {
    let (mut cluster, leader, _) = in_transition(true);
    let add = |name: &str| AuthOp::UserAdd { name: name.into(), password: None };
    let grant = AuthOp::UserGrantRole { user: "root".into(), role: "root".into() };
    cluster.call(leader, Request::LeaseGrant { id: 1, ttl: 600 }).unwrap();
    cluster
        .call(leader, Request::Put(PutRequest { key: "a".into(), lease: 1, ..PutRequest::default() }))
        .unwrap();
    for op in [add("root"), add("ann"), grant, AuthOp::Enable] {
        cluster.call(leader, Request::Auth(AuthRequest::Change(op))).unwrap();
    }
    for (name, leases) in [("ann", 1), ("root", 0)] {
        let revoke =
            Command { id: CommandId::ETCD, caller: Caller::user(name, 1), op: Op::LeaseRevoke { id: 1 } };
        let command = encode(&revoke, 1, 7, None).unwrap();
        cluster.member(leader).node.replica.consensus.propose(EntryKind::Normal, &command).unwrap();
        cluster.run(Duration::from_secs(1));
        assert_eq!(cluster.member(leader).node.status().leases, leases, "{name}");
    }
}

/// etcd before 3.7 authorizes only the writes of a transaction when it applies the entry.
#[test]
fn a_lagging_member_withholds_the_reads_that_the_user_may_no_longer_make() {
    [false, true].into_iter().for_each(check_withheld_reads);
}

/// With `is_finished`, the lagging member has also missed the end of the transition.
fn check_withheld_reads(is_finished: bool) {
    let (mut cluster, leader, follower) = in_transition(true);
    let (user, range) = (|| "ann".to_owned(), |key: &'static str| KeyRange::new(key.into(), Bytes::new()));
    let grant = |key| AuthOp::RoleGrantPermission {
        role: user(),
        permission: Permission { kind: PermissionKind::ReadWrite, range: range(key) },
    };
    let change = |cluster: &mut TestCluster, op| {
        cluster.call_as(leader, &Caller::Internal, Request::Auth(AuthRequest::Change(op))).unwrap();
    };
    for name in ["root", "ann"] {
        change(&mut cluster, AuthOp::UserAdd { name: name.into(), password: None });
        change(&mut cluster, AuthOp::RoleAdd { name: name.into() });
        change(&mut cluster, AuthOp::UserGrantRole { user: name.into(), role: name.into() });
    }
    for op in [grant("own"), grant("secret"), AuthOp::Enable] {
        change(&mut cluster, op);
    }
    cluster.run(Duration::from_millis(200));
    if is_finished {
        // The follower confirms the request. The next entry after that call is the finish.
        let confirmed = cluster.member(leader).node.status().last + 1;
        cluster.enqueue(leader, Caller::Internal, FINISH, None);
        cluster.drain(leader);
        while cluster.member(leader).node.status().last <= confirmed {
            assert!(cluster.deliver_next(), "the leader appends the finish");
        }
    }
    cluster.faults.isolated.insert(follower);
    cluster.deliver();
    assert_eq!(cluster.member(leader).node.status().is_in_transition, !is_finished);
    assert!(cluster.member(follower).node.status().is_in_transition);
    change(&mut cluster, AuthOp::RoleRevokePermission { role: user(), range: range("secret") });
    cluster.faults.isolated.clear();

    let (Request::Put(put), Request::Range(get)) = (put("own", ""), get("secret")) else { panic!() };
    let txn =
        TxnRequest { success: vec![RequestOp::Put(put), RequestOp::Range(get)], ..TxnRequest::default() };
    // A user with a certificate has no auth revision.
    let refused = cluster.call_as(follower, &Caller::user("ann", u64::MAX), Request::Txn(txn)).unwrap_err();
    assert!(refused.to_string().contains("was applied"), "{refused}");
}

/// Raft has stepped down, but the node learns of that only when it is polled. etcd would append a proposal that Raft
/// forwards, and the node would propose it again in the new term.
#[test]
fn a_write_in_the_batch_that_deposes_the_leader_goes_to_etcd_once() {
    let (mut cluster, leader, successor) = in_transition(false);
    let (now, node) = (cluster.now, &mut cluster.member(leader).node);
    let (kind, term) = (HEARTBEAT, node.replica.term.next());
    let heartbeat = RaftMessage { kind, from: successor, to: leader, term, ..RaftMessage::default() };
    let message = EtcdMessage::Raft(heartbeat).into_input(successor).unwrap();
    node.handle(now, Input::Peer { from: successor, message });
    cluster.enqueue(leader, Caller::Anonymous, put("written-once", ""), None);

    let is_write = |data: &[u8]| data.windows(12).any(|bytes| bytes == b"written-once");
    let node = &mut cluster.member(leader).node;
    let mut sent = Vec::new();
    while let Some(output) = node.poll() {
        match output {
            Output::Append { seq, .. } => node.handle(now, Input::Appended { seq }),
            Output::Send { to, message } if is_write(&message) => {
                sent.push((to, EtcdMessage::from_output(&message)));
            }
            _ => {}
        }
    }
    assert!(matches!(sent[..], [(to, Some(EtcdMessage::Propose(_)))] if to == successor), "{sent:?}");
}

#[test]
fn etcd_gets_no_raft_message_that_cairn_would_ignore() {
    for (kind, is_sent) in [(HEARTBEAT, true), (PROPOSE, false)] {
        let message = PeerMessage::Raft(RaftMessage { kind, ..RaftMessage::default() });
        assert_eq!(EtcdMessage::from_output(&message.encode()).is_some(), is_sent, "{kind}");
    }
}
