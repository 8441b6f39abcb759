//! The first election of a cluster of several members.

use super::amnesia::{is_absent, start_empty};
use super::*;
use crate::identity::HistoryId;
use crate::node::condition::{Database, Step};

fn strict(config: &mut Config) {
    config.allows_missing_founders = false;
}

/// Returns a new cluster in which the returned member has not started.
fn without_one(configure: fn(&mut Config)) -> (TestCluster, MemberId) {
    let mut cluster = TestCluster::new(3, configure);
    let missing = cluster.ids()[0];
    cluster.members.remove(&missing);
    cluster.introduce();
    cluster.run(Duration::from_secs(10));
    (cluster, missing)
}

#[test]
fn empty_members_name_the_missing_one_and_wait_for_it() {
    let (mut cluster, missing) = without_one(strict);
    assert_eq!(cluster.leader(), None);
    let names = vec![cluster.membership.member(missing).unwrap().name.clone()];
    for id in cluster.ids() {
        assert_eq!(cluster.member(id).node.condition().step, Step::Founding);
        assert!(cluster.events.contains(&(id, NodeEvent::FoundersAwaited { names: names.clone() })));
    }
    start_empty(&mut cluster, missing, true);
    cluster.run(Duration::from_secs(2));
    cluster.put(missing, "a", "1").unwrap();
}

#[test]
fn one_member_with_the_flag_founds_without_the_missing_one() {
    let (mut cluster, _) = without_one(strict);
    let id = cluster.ids()[0];
    let Driver { log, backend, .. } = cluster.members.remove(&id).unwrap();
    let allow = |config: &mut Config| config.allows_missing_founders = true;
    cluster.try_start_with(id, log.recovered(), log, backend, allow).unwrap();
    cluster.introduce();
    cluster.run(Duration::from_secs(3));
    cluster.put(id, "a", "1").unwrap();
}

#[test]
fn a_wiped_quorum_founds_nothing_before_or_after_the_survivor_appears() {
    let mut cluster = TestCluster::new(3, strict);
    cluster.introduce();
    cluster.run(Duration::from_secs(5));
    let survivor = cluster.leader().unwrap();
    cluster.put(survivor, "a", "1").unwrap();
    cluster.faults.isolated = [survivor].into();
    let wiped = cluster.others(survivor);
    wiped.iter().for_each(|id| start_empty(&mut cluster, *id, true));
    cluster.run(Duration::from_secs(10));
    assert_eq!(cluster.leader(), None);
    cluster.faults.isolated.clear();
    cluster.run(Duration::from_secs(10));
    assert_eq!(cluster.leader(), None);
    assert!(wiped.iter().all(|id| is_absent(&cluster, *id)));
}

#[test]
fn a_cluster_that_began_empty_serves_no_data_beside_older_data_until_the_alarm_ends() {
    let (mut cluster, missing) = without_one(|_| {});
    let leader = cluster.leader().unwrap();
    cluster.put(leader, "a", "1").unwrap();
    let alarm = |action, member_id| {
        Request::Alarm(AlarmRequest { action, member_id, alarm: Some(AlarmKind::Corrupt) })
    };
    cluster.call(leader, alarm(AlarmAction::Activate, leader)).unwrap();
    assert_eq!(cluster.value(leader, "a").as_deref(), Some("1"), "an ordinary alarm stops only writes");

    cluster.input(leader, Input::RefusedAsStranger { peer: missing, history: HistoryId(7), has_data: true });
    cluster.run(Duration::from_secs(1));
    let local =
        Request::Range(RangeRequest { key: "a".into(), serializable: true, ..RangeRequest::default() });
    for id in cluster.ids() {
        assert_eq!(cluster.member(id).node.condition().database, Database::BeganEmpty);
        let users = Request::Auth(crate::api::AuthRequest::UserList);
        for request in [get("a"), local.clone(), Request::Snapshot, Request::LeaseKeepAlive { id: 1 }, users]
        {
            assert_eq!(cluster.call(id, request), Err(Error::Corrupt));
        }
    }
    cluster.call(leader, alarm(AlarmAction::Deactivate, missing)).unwrap();
    assert_eq!(cluster.value(leader, "a").as_deref(), Some("1"));
}
