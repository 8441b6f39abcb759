//! When a cluster starts to compress, and what its log then holds.

use super::*;

fn compresses(cluster: &TestCluster) -> Vec<bool> {
    cluster.members.values().map(|member| member.node.feature_enabled(Feature::Compression)).collect()
}

fn announce(cluster: &mut TestCluster) {
    for id in cluster.ids() {
        for peer in cluster.others(id) {
            cluster.input(id, Input::PeerAnnounced { peer, features: Feature::ALL.into() });
        }
    }
}

fn found(size: usize) -> TestCluster {
    TestCluster::new(size, |config| config.compresses_new_cluster = true)
}

#[test]
fn a_new_cluster_compresses_once_all_members_have_announced_the_feature() {
    let mut alone = found(1);
    alone.run(Duration::from_secs(3));
    assert_eq!(compresses(&alone), [true]);

    let mut cluster = found(3);
    cluster.run(Duration::from_secs(3));
    assert_eq!(compresses(&cluster), [false; 3]);
    announce(&mut cluster);
    cluster.run(Duration::from_secs(1));
    assert_eq!(compresses(&cluster), [true; 3]);
}

#[test]
fn a_cluster_that_had_an_older_member_waits_for_the_command() {
    let mut cluster = found(3);
    cluster.run(Duration::from_secs(3));
    let (leader, older) = (cluster.leader().unwrap(), cluster.follower());
    let features = Feature::ALL.into_iter().filter(|feature| *feature != Feature::Compression).collect();
    cluster.input(leader, Input::PeerAnnounced { peer: older, features });
    let enable = || Request::EnableFeature(Feature::Compression);
    assert!(matches!(cluster.call(leader, enable()), Err(Error::NotSupported(_))));
    for restarted in cluster.others(leader).into_iter().chain([leader]) {
        announce(&mut cluster);
        cluster.run(Duration::from_secs(3));
        cluster.restart(restarted);
    }
    announce(&mut cluster);
    cluster.run(Duration::from_secs(5));
    assert_eq!(compresses(&cluster), [false; 3]);
    cluster.call(older, enable()).unwrap();
    cluster.run(Duration::from_secs(1));
    assert_eq!(compresses(&cluster), [true; 3]);
}

#[test]
fn a_value_is_compressed_before_its_proposal_and_limited_by_its_plain_size() {
    let (mut cluster, leader, follower) = TestCluster::settled(3, |config| config.request_bytes_max = 90_000);
    announce(&mut cluster);
    cluster.call(leader, Request::EnableFeature(Feature::Compression)).unwrap();
    let (value, received) = ("v".repeat(80_000), cluster.bytes_received[&leader]);
    cluster.put(follower, "k", &value).unwrap();
    assert!(cluster.bytes_received[&leader] - received < 11_000);
    assert_eq!(cluster.put(follower, "k", &"v".repeat(90_000)).unwrap_err(), Error::RequestTooLarge);
    for id in cluster.ids() {
        assert!(cluster.members[&id].log.entries.iter().all(|entry| entry.data.len() < 11_000));
        cluster.restart(id);
        cluster.run(Duration::from_secs(3));
        assert_eq!(cluster.value(id, "k").as_ref(), Some(&value));
    }
}
