//! Votes and their terms.

use super::*;
use crate::node::recovery::recover_log;
use crate::types::Term;

fn entry(index: u64, term: u64) -> LogEntry {
    LogEntry { index: Index(index), term: Term(term), ..LogEntry::default() }
}

/// The process exited after installing a snapshot from a later term, before the log recorded the snapshot.
#[test]
fn a_vote_does_not_outlive_its_term() {
    let recovered = |term| Recovered {
        log_start: LogStart { index: Index(3), term: Term(2) },
        hard_state: HardState { term: Term(term), vote: MemberId(9), commit: Index(4) },
        entries: vec![entry(4, 2), entry(5, 3)],
        ..Recovered::default()
    };
    let applied = LogStart { index: Index(50), term: Term(7) };
    for (term, expected) in [(3, (7, 0)), (7, (7, 9)), (8, (8, 9))] {
        let (found, _) = recover_log(recovered(term), applied).unwrap();
        assert_eq!((found.log_start, found.entries.len(), found.hard_state.commit), (applied, 0, Index(50)));
        assert_eq!(
            (found.hard_state.term.0, found.hard_state.vote.0),
            expected,
            "the vote was cast in {term}"
        );
    }
}

/// Simulator seed 30327 (60 s run): without pre-votes, two members campaigned forever. One needed the other's
/// vote, and the other could not win because its log was behind.
#[test]
fn a_candidate_of_an_earlier_term_learns_the_current_term() {
    let (mut cluster, leader, away) = TestCluster::settled(3, |config| config.pre_vote = false);
    let term = |cluster: &TestCluster, id: MemberId| cluster.members[&id].node.status().term;
    cluster.faults.isolated.insert(away);
    cluster.run(Duration::from_secs(10));
    let candidate = *cluster.members.keys().find(|id| ![leader, away].contains(id)).unwrap();
    cluster.members.remove(&leader);
    cluster.faults.isolated.clear();
    cluster.messages.clear();
    cluster.member(candidate).node.replica.consensus.campaign();
    cluster.input(candidate, Input::Wakeup);
    assert!(term(&cluster, candidate) < term(&cluster, away));
    cluster.deliver();
    assert_eq!(term(&cluster, candidate), term(&cluster, away));
}

#[test]
fn a_candidate_with_an_old_log_does_not_keep_others_from_campaigning() {
    let (mut cluster, leader, behind) = TestCluster::settled(3, |config| config.pre_vote = false);
    cluster.faults.isolated.insert(behind);
    cluster.put(leader, "key", "value").unwrap();
    cluster.members.remove(&leader);
    cluster.faults.isolated.clear();
    cluster.messages.clear();
    for id in cluster.ids() {
        cluster.member(id).node.replica.consensus.step_down();
    }
    let is_elected = |cluster: &mut TestCluster| {
        cluster.member(behind).node.replica.consensus.campaign();
        cluster.run(Duration::from_millis(300));
        cluster.leader().is_some()
    };
    assert!((0..10).any(|_| is_elected(&mut cluster)));
}
