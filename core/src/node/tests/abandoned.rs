//! Writes whose client leaves before their reply.

use super::*;

#[test]
fn a_write_that_waits_for_a_leader_is_dropped() {
    let (mut cluster, leader, follower) = TestCluster::settled(3, |_| {});
    cluster.faults.isolated = [follower].into();
    cluster.run(Duration::from_secs(3));
    let [abandoned, awaited] = ["a", "b"].map(|key| cluster.send(follower, put(key, "old")));
    cluster.input(follower, Input::Abandoned { id: abandoned });
    assert_eq!(cluster.take_reply(abandoned), Some(Err(Error::Abandoned)));
    cluster.put(leader, "a", "new").unwrap();
    cluster.faults.isolated.clear();
    cluster.run(Duration::from_secs(3));
    assert!(matches!(cluster.take_reply(awaited), Some(Ok(_))));
    assert_eq!(cluster.value(follower, "a").as_deref(), Some("new"));
}

/// A follower repeats a lost message, and a deposed leader proposes its lost entries again.
#[test]
fn a_write_that_was_lost_on_its_way_is_not_repeated() {
    for at_leader in [false, true] {
        let (mut cluster, leader, follower) = TestCluster::settled(3, |_| {});
        let (at, other) = if at_leader { (leader, follower) } else { (follower, leader) };
        cluster.faults.isolated = [at].into();
        let [abandoned, awaited] = ["a", "b"].map(|key| cluster.send(at, put(key, "old")));
        cluster.input(at, Input::Abandoned { id: abandoned });
        cluster.run(Duration::from_secs(3));
        cluster.put(other, "a", "new").unwrap();
        cluster.faults.isolated.clear();
        cluster.run(Duration::from_secs(5));
        assert!(matches!(cluster.take_reply(awaited), Some(Ok(_))));
        assert!(matches!(cluster.take_reply(abandoned), Some(Err(error)) if error != Error::Abandoned));
        assert_eq!(cluster.value(at, "a").as_deref(), Some("new"));
    }
}

#[test]
fn a_write_that_has_reached_the_leader_still_reports_its_result() {
    let (mut cluster, _, follower) = TestCluster::settled(3, |_| {});
    let id = cluster.submit(follower, put("a", "1"));
    cluster.input(follower, Input::Abandoned { id });
    cluster.deliver();
    assert!(matches!(cluster.take_reply(id), Some(Ok(ResponseBody::Put(_)))));
}
