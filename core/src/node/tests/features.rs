//! Enabling a feature, and how older versions react to it.

use super::*;
use crate::backend::Table;

/// Treats the features as if the previous release lacked them.
fn as_new(config: &mut Config) {
    config.common_features.clear();
}

fn enable() -> Request {
    Request::EnableFeature(Feature::V2)
}

fn announce(cluster: &mut TestCluster, to: MemberId, from: MemberId, features: &[Feature]) {
    let features = features.iter().copied().collect();
    cluster.input(to, Input::PeerAnnounced { peer: from, features });
}

fn uses(cluster: &TestCluster, id: MemberId) -> bool {
    cluster.members[&id].node.feature_enabled(Feature::V2)
}

fn format_of_last_entry(cluster: &TestCluster, id: MemberId) -> u8 {
    cluster.members[&id].log.entries.iter().rfind(|entry| !entry.data.is_empty()).unwrap().data[0]
}

#[test]
fn a_feature_is_used_only_when_every_connected_member_has_announced_it() {
    let mut cluster = TestCluster::new(3, as_new);
    cluster.run(Duration::from_secs(3));
    let leader = cluster.leader().unwrap();
    let others = cluster.others(leader);
    announce(&mut cluster, leader, others[0], &[Feature::V2]);
    cluster.input(leader, Input::PeerConnected { peer: others[1] });
    let refused = cluster.call(leader, enable()).unwrap_err();
    let name = cluster.membership.member(others[1]).unwrap().name.clone();
    assert_eq!(refused.code(), crate::error::Code::FailedPrecondition);
    assert!(refused.to_string().contains(&format!("none from {:x} ({name}):", others[1])), "{refused}");
    assert!(!uses(&cluster, leader));
    assert_eq!(format_of_last_entry(&cluster, leader), 1);

    // A downgraded member announces its smaller feature set when it reconnects.
    announce(&mut cluster, leader, others[1], &[Feature::V2]);
    announce(&mut cluster, leader, others[1], &[]);
    assert!(cluster.call(leader, enable()).is_err());

    announce(&mut cluster, leader, others[1], &Feature::ALL);
    assert_eq!(cluster.call(leader, enable()), Ok(ResponseBody::Done));
    cluster.run(Duration::from_secs(1));
    for id in cluster.ids() {
        assert!(uses(&cluster, id));
        assert_eq!(format_of_last_entry(&cluster, id), 2);
        cluster.restart(id);
        assert!(uses(&cluster, id), "after a restart");
    }
    // An enabled feature needs no new announcements.
    cluster.run(Duration::from_secs(3));
    let leader = cluster.leader().unwrap();
    assert_eq!(cluster.call(leader, enable()), Ok(ResponseBody::Done));
}

#[test]
fn only_a_common_feature_is_enabled_beside_a_silent_member() {
    for (configure, succeeds) in [((|_| {}) as fn(&mut Config), true), (as_new, false)] {
        let (mut cluster, leader, _) = TestCluster::settled(3, configure);
        let others = cluster.others(leader);
        announce(&mut cluster, leader, others[0], &Feature::ALL);
        cluster.members.remove(&others[1]);
        cluster.input(leader, Input::PeerUnreachable { peer: others[1] });
        assert_eq!(cluster.call(leader, enable()).is_ok(), succeeds);
    }
}

#[test]
fn the_first_use_waits_for_members_that_are_about_to_connect() {
    let mut cluster = TestCluster::new(3, as_new);
    cluster.run(Duration::from_secs(3));
    let follower = cluster.follower();
    let id = cluster.send(follower, enable());
    assert!(!cluster.replies.contains_key(&id));
    let others = cluster.others(follower);
    for other in others {
        announce(&mut cluster, follower, other, &Feature::ALL);
    }
    cluster.run(Duration::from_millis(100));
    assert_eq!(cluster.take_reply(id), Some(Ok(ResponseBody::Done)));
}

#[test]
fn a_snapshot_carries_the_features_in_use() {
    let mut cluster = TestCluster::new(3, |config| {
        config.catchup_entries = 1;
        config.snapshot_count = 1;
    });
    cluster.run(Duration::from_secs(3));
    let (leader, behind) = (cluster.leader().unwrap(), cluster.follower());
    for other in cluster.others(leader) {
        announce(&mut cluster, leader, other, &Feature::ALL);
    }
    cluster.faults.isolated.insert(behind);
    assert_eq!(cluster.call(leader, enable()), Ok(ResponseBody::Done));
    for number in 0..200 {
        cluster.put(leader, "k", &number.to_string()).unwrap();
    }
    cluster.faults.isolated.clear();
    cluster.run(Duration::from_secs(5));
    assert!(cluster.installed_snapshot(behind));
    assert!(uses(&cluster, behind));
}

#[test]
fn a_database_with_an_unknown_feature_is_not_opened() {
    let mut cluster = TestCluster::new(1, |_| {});
    cluster.run(Duration::from_secs(2));
    let id = cluster.leader().unwrap();
    let Driver { log, backend, .. } = cluster.members.remove(&id).unwrap();
    let row = (Table::Features, Bytes::from_static(b"later"), Some(Bytes::new()));
    backend.commit(&Batch { changes: vec![row] }).unwrap();
    let config = Config::new(id, cluster.membership.id(), 9, 7);
    let refused = Node::start(config, log.recovered(), backend, cluster.now).unwrap_err();
    assert!(refused.message.contains("uses the feature \"later\""), "{refused}");
}

#[test]
fn an_older_version_stops_before_it_applies_an_unsupported_entry() {
    let mut cluster = TestCluster::new(1, |_| {});
    cluster.run(Duration::from_secs(2));
    let id = cluster.leader().unwrap();
    assert_eq!(cluster.call(id, enable()), Ok(ResponseBody::Done));
    let Driver { log, .. } = cluster.members.remove(&id).unwrap();
    let backend = cluster.initial_backend();
    let mut config = Config::new(id, cluster.membership.id(), 9, 7);
    config.features = BTreeSet::new();
    let mut member = Driver::start(config, log.recovered(), log, backend, cluster.now).unwrap();
    let fatal = loop {
        if let Output::Fatal(fatal) = member.poll(cluster.now).expect("the member stops") {
            break fatal;
        }
    };
    assert!(fatal.message.contains("uses the feature \"v2\""), "{fatal}");
}

/// Simulator seed 116: a member that had just joined knew no other members, so it found none that lacked the
/// feature.
#[test]
fn a_member_that_knows_no_peers_yet_cannot_enable_a_feature() {
    let mut cluster = TestCluster::new(1, as_new);
    cluster.run(Duration::from_secs(6));
    let first = cluster.leader().unwrap();
    let learner = cluster.add_learner(first);
    let id = cluster.submit(learner, enable());
    cluster.run(Duration::from_secs(2));
    assert!(cluster.take_reply(id).expect("the request timed out").is_err());
    assert!(!uses(&cluster, first));
}
