//! Limits and holds. `sim/src/tenants` checks the figures under faults.

use super::*;
use crate::api::{
    AuthOp, AuthRequest, DeleteRangeRequest, Hold, LimitsChange, PrefixOp, PrefixRequest, PrefixUse, Secret,
};

/// What a put of `t/NN` with an empty value costs.
const COST: u64 = 256 + 4;

fn change(op: PrefixOp) -> Request {
    Request::Prefix(PrefixRequest::Change(op))
}

fn limit(prefix: &'static str, change: LimitsChange) -> Request {
    self::change(PrefixOp::Limit { prefix: prefix.into(), change })
}

fn rate(bytes: u64) -> LimitsChange {
    LimitsChange { write_bytes_per_second: Some(bytes), ..LimitsChange::default() }
}

fn hold(id: u64) -> Request {
    change(PrefixOp::Hold(Hold { prefix: "t/".into(), id, target: 1 }))
}

fn release(id: u64) -> Request {
    change(PrefixOp::Release { prefix: "t/".into(), id: Some(id) })
}

fn revert(id: u64, key: &'static str) -> Request {
    let success =
        vec![RequestOp::Put(PutRequest { key: key.into(), value: "old".into(), ..PutRequest::default() })];
    change(PrefixOp::Write { prefix: "t/".into(), id, txn: TxnRequest { success, ..TxnRequest::default() } })
}

/// Returns a cluster that has had its leader for longer than the request timeout.
fn start(configure: fn(&mut Config)) -> (TestCluster, MemberId, MemberId) {
    let (mut cluster, leader, follower) = TestCluster::settled(3, configure);
    cluster.announce_features();
    cluster.run(Duration::from_secs(4));
    (cluster, leader, follower)
}

fn usage(cluster: &mut TestCluster, at: MemberId) -> PrefixUse {
    cluster.run(Duration::from_millis(200));
    let Ok(ResponseBody::Prefixes(mut found)) = cluster.call(at, Request::Prefix(PrefixRequest::List)) else {
        panic!()
    };
    found.limited.remove(0)
}

#[test]
fn rewriting_one_key_fills_its_prefix_until_a_compaction() {
    let (mut cluster, leader, follower) = start(|_| {});
    cluster.put(leader, "t/00", "").unwrap();
    cluster.put(leader, "t/00", "").unwrap();
    cluster
        .call(follower, limit("t/", LimitsChange { bytes: Some(3 * COST), ..LimitsChange::default() }))
        .unwrap();
    let found = usage(&mut cluster, follower);
    assert_eq!((found.keys, found.live_bytes, found.history_bytes, found.is_counted), (1, COST, COST, true));
    cluster.put(follower, "t/00", "").unwrap();

    let last = cluster.member(leader).node.status().last;
    assert_eq!(cluster.put(follower, "t/00", ""), Err(Error::NoSpace));
    let status = cluster.member(leader).node.status();
    assert_eq!((status.last, status.alarms), (last, Vec::new()), "the refusal needs no entry and no alarm");
    cluster.put(follower, "u", "other").unwrap();
    cluster
        .call(follower, Request::DeleteRange(DeleteRangeRequest { key: "t/00".into(), ..Default::default() }))
        .unwrap();
    assert_eq!(cluster.put(follower, "t/00", ""), Err(Error::NoSpace), "the deleted key is history");

    let revision = cluster.member(leader).node.status().revision;
    cluster.call(leader, Request::Compact { revision, physical: false }).unwrap();
    cluster.put(follower, "t/00", "").unwrap();
}

#[test]
fn a_wrong_command_changes_nothing_and_leaves_the_feature_unused() {
    let (mut cluster, leader, _) = start(|_| {});
    let long = PrefixOp::Limit { prefix: vec![b'x'; 1025].into(), change: rate(1) };
    let cases = [
        (limit("", rate(1)), Error::PrefixInvalid),
        (change(long), Error::PrefixInvalid),
        (change(PrefixOp::Unlimit { prefix: "t/".into() }), Error::PrefixNotLimited),
        (change(PrefixOp::Count(Default::default())), Error::PermissionDenied),
        (release(1), Error::PrefixNotHeld),
        (revert(1, "u"), Error::OutsideHold),
    ];
    cases.into_iter().for_each(|(request, error)| assert_eq!(cluster.call(leader, request), Err(error)));
    assert!(!cluster.member(leader).node.feature_enabled(Feature::Prefixes));
    cluster.call(leader, limit("t/x/", rate(1))).unwrap();
    for prefix in ["t/", "t/x/y"] {
        assert_eq!(cluster.call(leader, limit(prefix, rate(1))), Err(Error::PrefixOverlaps));
    }
}

#[test]
fn a_member_of_the_last_release_prevents_the_first_limit() {
    let (mut cluster, leader, follower) = start(|_| {});
    let features = Feature::ALL.into_iter().filter(|feature| *feature != Feature::Prefixes).collect();
    cluster.input(leader, Input::PeerAnnounced { peer: follower, features });
    assert!(matches!(cluster.call(leader, limit("t/", rate(1))), Err(Error::NotSupported(_))));
}

#[test]
fn a_rate_delays_before_it_refuses() {
    let (mut cluster, leader, follower) = start(|_| {});
    cluster.call(leader, limit("t/", rate(10 * COST))).unwrap();
    cluster.run(Duration::from_millis(200));
    let ids: Vec<u64> =
        (0..60).map(|number| cluster.send(follower, put(&format!("t/{number:02}"), ""))).collect();
    let outcomes = |cluster: &TestCluster, is_ok| {
        ids.iter().filter(|id| cluster.replies.get(id).is_some_and(|it| it.is_ok() == is_ok)).count()
    };
    // One second's worth passes at once, and those of the next 3.5 s wait.
    assert_eq!((outcomes(&cluster, true), outcomes(&cluster, false)), (10, 15));
    assert_eq!(cluster.take_reply(ids[59]), Some(Err(Error::TooManyRequests)));
    let other = cluster.send(follower, put("u", ""));
    assert!(matches!(cluster.take_reply(other), Some(Ok(_))), "another prefix does not wait");
    cluster.run(Duration::from_secs(2));
    assert_eq!(outcomes(&cluster, true), 30);
    cluster.run(Duration::from_secs(2));
    assert!(ids[..45].iter().map(|id| cluster.replies[id].as_ref().unwrap().header.revision).is_sorted());
}

#[test]
fn a_put_that_the_rate_cannot_pay_for_is_refused_and_blocks_nothing() {
    let (mut cluster, leader, _) = start(|_| {});
    let value = "v".repeat(5000);
    cluster.put(leader, "t/00", &value).unwrap();
    cluster.call(leader, limit("t/", rate(1000))).unwrap();
    let touch = Request::Put(PutRequest { key: "t/00".into(), ignore_value: true, ..PutRequest::default() });
    for request in [put("t/01", &value), touch] {
        assert_eq!(cluster.call(leader, request), Err(Error::TooManyRequests));
    }
    let before = cluster.now;
    cluster.put(leader, "t/01", "").unwrap();
    assert_eq!(cluster.now, before);
}

#[test]
fn of_a_members_own_reads_only_the_health_check_passes_a_hold() {
    let (mut cluster, leader, _) = start(|_| {});
    cluster.call(leader, hold(1)).unwrap();
    let list = RangeRequest { key: "t/".into(), range_end: "t0".into(), ..RangeRequest::default() };
    assert_eq!(cluster.call_as(leader, &Caller::Internal, Request::Range(list)), Err(Error::PrefixHeld));
    cluster.call_as(leader, &Caller::Internal, get("t/health")).unwrap();
}

#[test]
fn all_members_share_one_rate() {
    let (mut cluster, leader, _) = start(|_| {});
    cluster.call(leader, limit("t/", rate(10 * COST))).unwrap();
    let mut flood = |seconds| {
        for _ in 0..10 * seconds {
            for id in cluster.ids() {
                cluster.send(id, put("t/00", ""));
            }
            cluster.step(Duration::from_millis(100));
        }
        cluster.member(leader).node.status().revision
    };
    // At first, each member admits a burst before it has applied those of the others.
    let before = flood(20);
    let written = flood(60) - before;
    assert!((570..=630).contains(&written), "{written} puts in a minute, at ten a second");
}

#[test]
fn a_caller_without_permission_uses_no_rate_and_learns_no_prefix() {
    let (mut cluster, leader, _) = start(|_| {});
    cluster.call(leader, limit("t/", rate(COST))).unwrap();
    let user = |name: &str| AuthOp::UserAdd { name: name.to_owned(), password: Some(Secret("x".to_owned())) };
    let root = || "root".to_owned();
    for op in [
        user("root"),
        user("ann"),
        AuthOp::RoleAdd { name: root() },
        AuthOp::UserGrantRole { user: root(), role: root() },
        AuthOp::Enable,
    ] {
        cluster.call(leader, Request::Auth(AuthRequest::Change(op))).unwrap();
    }
    let [root, ann] = ["root", "ann"].map(|name| Caller::user(name, u64::MAX));
    for request in [limit("t/", rate(0)), hold(1)].into_iter().chain(vec![put("t/00", ""); 10]) {
        assert_eq!(cluster.call_as(leader, &ann, request), Err(Error::PermissionDenied));
    }
    assert_eq!(
        cluster.call_as(leader, &ann, Request::Prefix(PrefixRequest::List)),
        Ok(ResponseBody::Prefixes(Default::default()))
    );
    let before = cluster.now;
    cluster.call_as(leader, &root, put("t/00", "")).unwrap();
    assert_eq!(cluster.now, before);
}

#[test]
fn requests_and_watchers_wait_for_the_end_of_a_revert() {
    let (mut cluster, leader, follower) = start(|_| {});
    cluster.call(leader, limit("t/", LimitsChange { bytes: Some(1), ..LimitsChange::default() })).unwrap();
    cluster.input(follower, Input::WatchOpen { stream: 1 });
    let request =
        WatchCreateRequest { key: "t/".into(), range_end: "t0".into(), ..WatchCreateRequest::default() };
    cluster.input(follower, Input::WatchCreate { stream: 1, caller: Caller::Anonymous, request });
    cluster.call(leader, hold(1)).unwrap();
    cluster.call(leader, revert(1, "t/00")).unwrap();
    assert_eq!(cluster.call(follower, get("t/00")), Err(Error::PrefixHeld));
    assert_eq!(cluster.put(follower, "t/00", ""), Err(Error::PrefixHeld));
    assert_eq!(cluster.value(follower, "a").as_deref(), Some("0"));

    cluster.call(follower, hold(2)).unwrap();
    assert_eq!(cluster.call(leader, revert(1, "t/01")), Err(Error::HoldLost));
    assert_eq!(cluster.call(leader, release(1)), Err(Error::HoldLost));
    let read = cluster.send(follower, get("t/01"));
    cluster.input(follower, Input::WatchProgress { stream: 1 });
    cluster.call(leader, revert(2, "t/01")).unwrap();
    cluster.run(Duration::from_secs(1));
    assert_eq!((cluster.take_reply(read), cluster.watch_responses.len()), (None, 1));

    cluster.call(leader, release(2)).unwrap();
    cluster.run(Duration::from_millis(20));
    assert!(matches!(cluster.take_reply(read), Some(Ok(ResponseBody::Range(range))) if range.count == 1));
    let events: Vec<usize> = cluster.watch_responses.iter().map(|response| response.events.len()).collect();
    assert_eq!(events, [0, 2, 0], "the progress follows the events");
}

#[test]
fn waiting_requests_leave_room_for_other_prefixes() {
    let (mut cluster, leader, _) = start(|config| config.requests_max = 8);
    cluster.call(leader, hold(1)).unwrap();
    let ids: Vec<u64> = (0..20).map(|_| cluster.send(leader, put("t/00", ""))).collect();
    assert_eq!(ids.iter().filter(|id| !cluster.replies.contains_key(id)).count(), 4);
    cluster.put(leader, "u", "").unwrap();
    cluster.input(leader, Input::Abandoned { id: ids[0] });
    assert_eq!(cluster.take_reply(ids[0]), Some(Err(Error::Abandoned)));
}
