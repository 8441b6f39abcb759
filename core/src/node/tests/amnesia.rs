//! Members that start with an empty data directory.

use super::*;
use crate::node::BOOTSTRAP_TERM;

/// Starts a member without data, as a founder (`--initial-cluster-state=new`) or as a member that joins.
pub(super) fn start_empty(cluster: &mut TestCluster, id: MemberId, as_founder: bool) {
    let backend = Arc::new(MemBackend::new());
    let log = if as_founder { bootstrap(&cluster.membership, &*backend).into() } else { MemLog::default() };
    cluster.messages.clear();
    cluster.start(id, log, backend);
    cluster.introduce();
    cluster.faults.allow_fatal_errors = true;
}

pub(super) fn is_absent(cluster: &TestCluster, id: MemberId) -> bool {
    cluster.members[&id].node.returns.is_absent()
}

fn is_refused(cluster: &TestCluster, id: MemberId) -> bool {
    cluster.events.iter().any(|(member, event)| *member == id && matches!(event, NodeEvent::Refused(_)))
}

#[test]
fn a_wiped_member_does_not_elect_a_lagging_member() {
    for (as_founder, loses_database) in [(true, false), (false, false), (true, true), (false, true)] {
        let (mut cluster, leader, _) = TestCluster::settled(3, |_| {});
        let [wiped, lagging] = cluster.others(leader)[..] else { panic!("there are two followers") };
        cluster.faults.isolated = [lagging].into();
        cluster.put(leader, "acknowledged", "1").unwrap();
        let last = cluster.members[&leader].node.status().last;
        cluster.faults.isolated = [leader].into();
        start_empty(&mut cluster, wiped, as_founder);
        if loses_database {
            damage::lose_database(&mut cluster, wiped);
        }
        cluster.run(Duration::from_secs(10));
        assert_eq!(cluster.leader(), None);
        assert!(if loses_database { is_refused(&cluster, wiped) } else { is_absent(&cluster, wiped) });

        cluster.faults.isolated.clear();
        cluster.run(Duration::from_secs(5));
        assert!(cluster.leader().is_some());
        assert!(cluster.members[&lagging].node.status().applied > last);
    }
}

#[test]
fn a_founder_that_starts_late_votes() {
    let mut cluster = TestCluster::new(3, |_| {});
    let late = cluster.ids()[0];
    cluster.members.remove(&late);
    cluster.run(Duration::from_secs(6));
    let first = cluster.leader().unwrap();
    cluster.put(first, "a", "1").unwrap();
    cluster.members.remove(&first);
    start_empty(&mut cluster, late, true);
    cluster.run(Duration::from_secs(6));
    cluster.put(late, "a", "2").unwrap();
}

#[test]
fn a_new_member_does_not_publish_before_its_snapshot_arrives() {
    let (mut cluster, leader, _) = TestCluster::settled(3, |_| {});
    cluster.faults.failed_snapshots = usize::MAX;
    let learner = cluster.add_learner(leader);
    cluster.introduce();
    cluster.run(Duration::from_secs(3));
    cluster.faults.failed_snapshots = 0;
    cluster.run(Duration::from_secs(3));
    assert!(cluster.members[&learner].node.status().published);
}

const FOUNDER_WAIT: Duration = Duration::from_millis(500);

/// Returns a cluster that grew from one member to three, and that member, which has just restarted without its data.
fn grown_with_wiped_founder(configure: fn(&mut Config)) -> (TestCluster, MemberId) {
    let mut cluster = TestCluster::new(1, configure);
    cluster.run(Duration::from_secs(1));
    let founder = cluster.ids()[0];
    for port in [1, 2] {
        let peer_urls = vec![format!("http://127.0.0.1:{port}")];
        let add = Request::MemberAdd { peer_urls, is_learner: false, unix_seconds: 1 };
        let ResponseBody::MemberAdd { member, .. } = cluster.call(founder, add).unwrap() else { panic!() };
        cluster.start(member.id, MemLog::default(), Arc::new(MemBackend::new()));
        cluster.run(Duration::from_secs(6));
    }
    cluster.put(founder, "a", "old").unwrap();
    cluster.members.remove(&founder);
    cluster.run(Duration::from_secs(5));
    start_empty(&mut cluster, founder, true);
    cluster.events.clear();
    (cluster, founder)
}

#[test]
fn a_wiped_founder_stops_before_it_elects_itself() {
    let (mut cluster, founder) = grown_with_wiped_founder(|config| config.founder_wait = Some(FOUNDER_WAIT));
    assert_ne!(cluster.members[&founder].node.status().role, Role::Leader);
    cluster.run(FOUNDER_WAIT);
    assert!(!cluster.members.contains_key(&founder));
    assert!(is_refused(&cluster, founder));
}

#[test]
fn a_wiped_founder_that_has_led_and_restarted_stops_when_it_meets_a_peer() {
    let (mut cluster, founder) = grown_with_wiped_founder(|config| config.founder_wait = Some(FOUNDER_WAIT));
    cluster.faults.isolated = [founder].into();
    cluster.run(2 * FOUNDER_WAIT);
    cluster.put(founder, "a", "new").unwrap();
    cluster.restart(founder);
    cluster.faults.isolated.clear();
    cluster.run(Duration::from_secs(1));
    assert!(!cluster.members.contains_key(&founder));
    assert_eq!(cluster.value(cluster.leader().unwrap(), "a").as_deref(), Some("old"));
}

#[test]
fn a_founder_with_data_ignores_a_stranger_while_that_is_stranded() {
    for has_data in [false, true] {
        let mut cluster = TestCluster::new(1, |config| config.founder_wait = Some(FOUNDER_WAIT));
        cluster.faults.allow_fatal_errors = true;
        cluster.run(2 * FOUNDER_WAIT);
        let founder = cluster.ids()[0];
        let stops = |cluster: &mut TestCluster, is_stranded| {
            cluster.input(founder, Input::StrangerRefused { peer: MemberId(7), history: None, is_stranded });
            is_refused(cluster, founder)
        };
        if has_data {
            cluster.put(founder, "a", "new").unwrap();
            cluster.restart(founder);
            assert!(!stops(&mut cluster, true));
            cluster.put(founder, "a", "newer").unwrap();
        }
        assert!(stops(&mut cluster, !has_data));
    }
}

#[test]
fn a_wiped_founder_that_has_led_fetches_no_state() {
    let (mut cluster, founder) = grown_with_wiped_founder(|config| config.founder_wait = Some(FOUNDER_WAIT));
    cluster.faults.isolated = [founder].into();
    cluster.run(2 * FOUNDER_WAIT);
    damage::lose_database(&mut cluster, founder);
    cluster.faults.isolated.clear();
    cluster.run(Duration::from_secs(2));
    assert!(is_refused(&cluster, founder));
}

#[test]
fn a_wiped_member_stays_blank_when_its_empty_log_is_rebuilt() {
    let (mut cluster, leader, wiped) = TestCluster::settled(3, |_| {});
    cluster.faults.isolated = [leader].into();
    start_empty(&mut cluster, wiped, true);
    let backend = Arc::new(MemBackend::new());
    let promised = Some(LogStart { index: Index(1 << 40), term: BOOTSTRAP_TERM });
    cluster.start(wiped, Recovered { promised, ..bootstrap(&cluster.membership, &*backend) }.into(), backend);
    cluster.introduce();
    cluster.run(Duration::from_secs(10));
    assert!(is_absent(&cluster, wiped));
}

#[test]
fn a_restored_member_ignores_the_old_members() {
    let (mut cluster, restored) = grown_with_wiped_founder(|_| {});
    cluster.run(Duration::from_secs(1));
    cluster.put(restored, "a", "new").unwrap();
    cluster.run(Duration::from_secs(5));
    for id in cluster.ids() {
        assert_eq!(cluster.value(id, "a").as_deref(), Some(if id == restored { "new" } else { "old" }));
    }
    assert!(cluster.events.iter().any(|(_, event)| matches!(event, NodeEvent::StrangerIgnored { .. })));
}

#[test]
fn a_founder_does_not_stop_for_a_member_that_its_log_adds() {
    let mut cluster = TestCluster::new(1, |config| config.founder_wait = Some(FOUNDER_WAIT));
    cluster.run(Duration::from_secs(1));
    let founder = cluster.ids()[0];
    let learner = cluster.add_learner(founder);
    let log = cluster.members.remove(&founder).unwrap().log;
    let config =
        Config { founder_wait: Some(FOUNDER_WAIT), ..Config::new(founder, cluster.membership.id(), 9, 1) };
    let mut node = Node::start(config, log.recovered(), cluster.initial_backend(), cluster.now).unwrap();
    let status = node.status();
    assert!(status.knows_all_members && status.members.len() == 1, "the addition is not applied yet");
    node.handle(cluster.now, Input::StrangerRefused { peer: learner, history: None, is_stranded: false });
    assert!(!node.outbox.has_failed());
}

#[test]
fn the_only_voter_stops_for_a_stranger_of_its_history_unless_an_older_release_may_have_forced_it() {
    for runs_older_release in [false, true] {
        let (mut cluster, leader) = TestCluster::single(|_| {});
        cluster.faults.allow_fatal_errors = true;
        let learner = cluster.add_learner(leader);
        cluster.members.remove(&learner);
        cluster.run(Duration::from_secs(3));
        if runs_older_release {
            let Driver { log, backend, .. } = cluster.members.remove(&leader).unwrap();
            let config =
                Config { has_identities: false, ..Config::new(leader, cluster.membership.id(), 99, 1) };
            cluster
                .members
                .insert(leader, Driver::start(config, log.recovered(), log, backend, cluster.now).unwrap());
        }
        cluster.run(Duration::from_secs(3));
        cluster.call(leader, Request::MemberRemove { id: learner }).unwrap();
        cluster.run(Duration::from_secs(3));
        cluster.restart(leader);
        cluster.run(Duration::from_secs(3));
        let history = cluster.members[&leader].node.status().identity.history;
        cluster.input(leader, Input::StrangerRefused { peer: MemberId(7), history, is_stranded: true });
        assert!(!is_refused(&cluster, leader), "the stranger may have been abandoned");
        cluster.input(leader, Input::StrangerRefused { peer: MemberId(7), history, is_stranded: false });
        assert_eq!(is_refused(&cluster, leader), !runs_older_release);
    }
}

#[test]
fn a_host_of_another_history_does_not_cut_off_the_member_whose_id_it_has() {
    let (mut cluster, leader, follower) = TestCluster::settled(3, |_| {});
    let history = Some(crate::identity::HistoryId(7));
    for is_silent in [false, true] {
        cluster.input(leader, Input::StrangerRefused { peer: follower, history, is_stranded: true });
        assert_eq!(cluster.member(leader).node.status().foreign_peers == [follower], is_silent);
        cluster.faults.isolated = [follower].into();
        cluster.run(Duration::from_secs(2));
    }
}

/// An older release has applied the first cluster version without naming the history. A founder that applies this entry
/// after the upgrade derives a name from it, so the leader must not have chosen another name.
#[test]
fn a_founder_that_first_runs_after_an_upgrade_joins_the_same_history() {
    let mut cluster = TestCluster::stopped(3, |config| config.flush_entries_max = 1);
    let ids = Vec::from_iter(cluster.membership.members().map(|member| member.id));
    let start = |cluster: &mut TestCluster, id, has_identities| {
        let backend = Arc::new(MemBackend::new());
        let recovered = bootstrap(&cluster.membership, &*backend);
        let adjust = |config: &mut Config| config.has_identities = has_identities;
        cluster.try_start_with(id, recovered.clone(), recovered.into(), backend, adjust).unwrap();
    };
    let names = |cluster: &mut TestCluster| {
        cluster.introduce();
        cluster.run(Duration::from_secs(6));
        Vec::from_iter(cluster.members.values().map(|member| member.node.replica.state.lineage().history()))
    };
    ids[1..].iter().for_each(|id| start(&mut cluster, *id, false));
    cluster.run(Duration::from_secs(20));
    ids[1..].iter().for_each(|id| cluster.restart(*id));
    assert_eq!(names(&mut cluster), [None, None]);
    start(&mut cluster, ids[0], true);
    let names = names(&mut cluster);
    assert!(names[0].is_some() && names == [names[0]; 3], "{names:?}");
}
