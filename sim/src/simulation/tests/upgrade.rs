//! Rolling upgrades, and messages to a removed member.

use std::time::Duration;

use cairn_core::testing::TestCluster;

use super::*;

/// The removed member may know an earlier name of the history, and would take the sender for a member of another one.
#[test]
fn a_removed_member_gets_no_messages() {
    let mut cluster = TestCluster::new(3, |_| {});
    cluster.run(Duration::from_secs(10));
    let (leader, removed) = (cluster.leader().unwrap(), cluster.follower());
    let other = cluster.ids().into_iter().find(|id| ![leader, removed].contains(id)).unwrap();
    cluster.call(leader, Request::MemberRemove { id: removed }).unwrap();
    for input in [Input::PeerIntroduced { peer: removed }, Input::PeerLost { peer: other }] {
        cluster.input(leader, input);
    }
    assert!(cluster.messages.iter().all(|(_, to, _)| *to != removed));
}

#[test]
fn routes_whose_faults_end_during_the_upgrade_pass() {
    for route in ["10/500000.0.0/500127.0.249/1104060.2.745", "608/500000.0.0/500780.0.627"] {
        simulate(Options::of_route(&route.parse().unwrap()), Simulation::run);
    }
}
