//! The downgrade job: its errors, the operations that it blocks, and its end once an older version has run.

use super::*;
use crate::api::DowngradeAction::{self, Cancel, Enable, Validate};
use crate::backend::Table;

fn downgrade(action: DowngradeAction, version: &str) -> Request {
    Request::Downgrade { action, version: version.to_owned() }
}

fn version(version: &str) -> Result<ResponseBody, Error> {
    Ok(ResponseBody::Downgrade { version: version.to_owned() })
}

#[test]
fn downgrade_requests_fail_with_the_same_errors_as_in_etcd() {
    let mut cluster = TestCluster::new(3, |_| {});
    cluster.run(Duration::from_secs(3));
    let at = cluster.follower();
    for (action, target, expected) in [
        (Validate, "x", Err(Error::DowngradeVersionFormat)),
        (Enable, "3", Err(Error::DowngradeVersionFormat)),
        (Validate, "3.5", Err(Error::DowngradeInvalidTarget)),
        (Enable, "3.7.0", Err(Error::DowngradeInvalidTarget)),
        (Cancel, "", Err(Error::NoDowngrade)),
        (Validate, "3.6", version("3.7")),
        (Enable, "3.6.1-rc.0", version("3.7")),
        (Validate, "3.6", Err(Error::DowngradeInProgress)),
        (Enable, "3.6", Err(Error::DowngradeInProgress)),
        (Cancel, "", version("3.6")),
        (Cancel, "", Err(Error::NoDowngrade)),
        (Enable, "3.6.0", version("3.7")),
    ] {
        assert_eq!(cluster.call(at, downgrade(action, target)), expected, "{action:?} {target}");
    }
    cluster.run(Duration::from_secs(1));
    for member in cluster.members.values() {
        assert_eq!(member.node.status().cluster_version.as_deref(), Some("3.6.0"));
        assert!(member.log.entries.iter().all(|entry| entry.data.first().is_none_or(|format| *format == 1)));
    }
}

#[test]
fn a_cluster_without_a_version_rejects_downgrade_requests() {
    let mut cluster = TestCluster::new(3, |_| {});
    let id = *cluster.members.keys().next().unwrap();
    for action in [Enable, Cancel] {
        assert_eq!(cluster.call(id, downgrade(action, "3.6")), Err(Error::DowngradeWithoutVersion));
    }
    cluster.run(Duration::from_secs(3));
    assert_eq!(cluster.members[&id].node.status().cluster_version.as_deref(), Some("3.7.0"));
}

#[test]
fn a_member_has_the_cluster_version_before_it_is_ready() {
    for size in [1, 3] {
        let mut cluster = TestCluster::new(size, |_| {});
        cluster.run(Duration::from_secs(3));
        for id in cluster.ids() {
            let is_version = cluster.events.iter().filter_map(|(at, event)| match event {
                NodeEvent::ClusterVersionSet { .. } if *at == id => Some(true),
                NodeEvent::Published { .. } if *at == id => Some(false),
                _ => None,
            });
            assert_eq!(is_version.collect::<Vec<_>>(), [true, false]);
        }
    }
}

#[test]
fn a_downgrade_and_new_features_exclude_each_other() {
    let mut cluster = TestCluster::new(1, |_| {});
    cluster.run(Duration::from_secs(2));
    let id = cluster.leader().unwrap();
    cluster.call(id, downgrade(Enable, "3.6")).unwrap();
    cluster.run(Duration::from_secs(1));
    cluster.restart(id);
    cluster.run(Duration::from_secs(2));
    let refused = cluster.call(id, Request::EnableFeature(Feature::Auth)).unwrap_err();
    assert!(refused.to_string().contains("while a downgrade to 3.6.0 is in progress"), "{refused}");
    cluster.call(id, downgrade(Cancel, "")).unwrap();
    assert_eq!(cluster.call(id, Request::EnableFeature(Feature::Auth)), Ok(ResponseBody::Done));
    let refused = cluster.call(id, downgrade(Validate, "3.6")).unwrap_err();
    assert!(refused.to_string().contains("uses \"auth\""), "{refused}");
}

#[test]
fn a_downgrade_ends_when_an_older_version_has_run() {
    let mut cluster = TestCluster::new(1, |_| {});
    cluster.run(Duration::from_secs(2));
    let id = cluster.leader().unwrap();
    cluster.call(id, downgrade(Enable, "3.6")).unwrap();
    cluster.run(Duration::from_secs(1));
    let job = |cluster: &TestCluster| {
        cluster.members[&id].backend.view().unwrap().get(Table::Meta, b"downgrade").unwrap().unwrap()
    };
    let stored = job(&cluster);
    cluster.put(id, "k", "v").unwrap();
    cluster.run(Duration::from_secs(1));
    assert_ne!(job(&cluster), stored, "each flush rewrites the row");
    // An older version flushes without updating the row.
    let row = (Table::Meta, Bytes::from_static(b"downgrade"), Some(stored));
    cluster.members[&id].backend.commit(&Batch { changes: vec![row] }).unwrap();
    cluster.restart(id);
    cluster.run(Duration::from_secs(2));
    assert_eq!(cluster.members[&id].node.status().cluster_version.as_deref(), Some("3.7.0"));
    assert_eq!(cluster.call(id, downgrade(Cancel, "")), Err(Error::NoDowngrade));
}
