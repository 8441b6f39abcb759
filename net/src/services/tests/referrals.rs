//! What clients see of a member that refers requests.

use std::time::{Duration, Instant};

use cairn_client::proto::etcdserverpb::kv_client::KvClient;
use cairn_client::proto::etcdserverpb::watch_client::WatchClient;
use cairn_client::proto::etcdserverpb::watch_request::RequestUnion;
use cairn_client::proto::etcdserverpb::{
    PutRequest, RangeRequest, WatchCreateRequest, WatchRequest, WatchResponse,
};
use cairn_client::proto::health::HealthCheckRequest;
use cairn_client::proto::health::health_check_response::ServingStatus;
use cairn_client::proto::health::health_client::HealthClient;
use cairn_core::node::condition::{Disk, Refer, Referral};
use cairn_core::referral::{ACCEPT_HEADER, ALTERNATIVE_HEADER, HEADER, NOT_SENT};
use tonic::{Code, Request, Status, Streaming};

use super::*;
use crate::fair::Source;

fn refer(served: &Served, refer: Refer) {
    let referral = Referral { refer, mode: "log_hangs", stops_etcd: false };
    served.status.send_modify(|status| status.referral = Some(referral));
}

fn exhaust_disk(served: &Served) {
    served.status.send_modify(|status| {
        status.condition.disk = Disk::Exhausted;
        status.referral = status.condition.referral();
    });
}

/// Marks a request as one of etcd's Go client.
pub(super) fn from_go<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("client-api-version", "3.7".parse().unwrap());
    request
}

/// Opens a stream with these headers, and creates a watcher of the key `k`.
async fn watch(served: &Served, headers: &[&'static str]) -> Streaming<WatchResponse> {
    try_watch(served, headers).await.unwrap()
}

async fn try_watch(served: &Served, headers: &[&'static str]) -> Result<Streaming<WatchResponse>, Status> {
    let create = WatchCreateRequest { key: "k".into(), ..WatchCreateRequest::default() };
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut request = Request::new(futures::stream::iter([create]));
    for name in headers {
        request.metadata_mut().insert(*name, "true".parse().unwrap());
    }
    let mut responses = WatchClient::new(served.channel.clone()).watch(request).await?.into_inner();
    assert!(responses.message().await?.unwrap().created);
    Ok(responses)
}

fn is_referral(status: &Status) -> bool {
    status.code() == Code::Unavailable
        && status.metadata().get(HEADER).is_some_and(|mode| mode == "log_hangs")
}

fn put() -> PutRequest {
    PutRequest { key: "k".into(), ..PutRequest::default() }
}

fn get(key: &'static str, serializable: bool) -> RangeRequest {
    RangeRequest { key: key.into(), serializable, ..RangeRequest::default() }
}

/// Repeats a put after each referral, as etcd's Go client does. Returns the number of referrals and the result.
async fn put_like_go(
    served: &Served,
    request: fn(PutRequest) -> Request<PutRequest>,
) -> (usize, Result<(), Status>) {
    for referrals in 0..100_000 {
        let mut request = request(put());
        request.metadata_mut().insert("client-api-version", "3.7".parse().unwrap());
        match KvClient::new(served.channel.clone()).put(request).await {
            Err(status) if status.message() == NOT_SENT => {}
            // Unlike Go's library, tonic does not repeat a request that crosses a GOAWAY.
            Err(status) if std::error::Error::source(&status).is_some() => {}
            result => return (referrals, result.map(drop)),
        }
    }
    panic!("the put is referred for ever");
}

#[tokio::test]
async fn a_referred_request_never_reaches_the_node() {
    let served = serve().await;
    let mut kv = KvClient::new(served.channel.clone());
    refer(&served, Refer::Reads);
    let refused = kv.put(from_go(put())).await.unwrap_err();
    assert!(is_referral(&refused) && refused.message() == NOT_SENT, "{refused:?}");
    assert_eq!(served.member.state.lock().unwrap().requests, []);
}

#[tokio::test]
async fn another_client_is_referred_only_where_etcd_would_have_exited() {
    let served = serve().await;
    refer(&served, Refer::Everything);
    KvClient::new(served.channel.clone()).put(put()).await.unwrap();

    let served = serve().await;
    let mut kv = KvClient::new(served.channel.clone());
    exhaust_disk(&served);
    kv.range(get("k", false)).await.unwrap();
    let dropped = kv.put(put()).await.unwrap_err();
    assert!(dropped.code() == Code::Unavailable && dropped.metadata().is_empty(), "{dropped:?}");

    let served = serve().await;
    exhaust_disk(&served);
    let mut request = Request::new(put());
    request.metadata_mut().insert(ACCEPT_HEADER, "true".parse().unwrap());
    let refused = KvClient::new(served.channel.clone()).put(request).await.unwrap_err();
    assert!(
        refused.code() == Code::Unavailable && refused.message().contains("no space left"),
        "{refused:?}"
    );
}

#[tokio::test]
async fn a_watch_that_cannot_be_resumed_stays_and_gets_only_its_events() {
    let served = serve().await;
    let mut watches = Vec::new();
    for headers in [&[][..], &[ALTERNATIVE_HEADER, "x-forwarded-for"], &["client-api-version"]] {
        watches.push(watch(&served, headers).await);
    }
    let mut own = watch(&served, &[ALTERNATIVE_HEADER]).await;
    served.status.send_modify(|status| status.compact_revision = 100);
    refer(&served, Refer::Everything);
    assert_eq!(own.message().await.unwrap().unwrap().watch_id, -1, "a progress notification");
    assert!(is_referral(&own.message().await.unwrap_err()));
    served.member.put("k", "v");
    for mut watch in watches {
        assert_eq!(watch.message().await.unwrap().unwrap().events.len(), 1);
    }
}

#[tokio::test]
async fn a_returning_watch_stays_at_a_member_that_recovers() {
    let served = serve().await;
    for _ in 0..100_000 {
        refer(&served, Refer::Renewals);
        let started = Instant::now();
        let Ok(mut watch) = try_watch(&served, &["client-api-version"]).await else { continue };
        served.status.send_modify(|status| status.referral = None);
        // On a slow host, the member may have referred the stream again before its recovery.
        if started.elapsed() < Source::DRAIN_AFTER {
            for value in ["1", "2"] {
                served.member.put("k", value);
                assert_eq!(watch.message().await.unwrap().unwrap().events.len(), 1);
            }
            return;
        }
    }
    panic!("the stream never opens");
}

#[tokio::test]
async fn a_call_that_returns_on_each_new_connection_stays_or_gets_the_reason() {
    let served = serve().await;
    refer(&served, Refer::Renewals);
    assert!(matches!(put_like_go(&served, Request::new).await, (7.., Ok(()))));
    exhaust_disk(&served);
    let (_, result) = put_like_go(&served, Request::new).await;
    assert_eq!(result.unwrap_err().message(), Error::NoSpace.to_string());
}

#[tokio::test]
async fn a_waiting_read_and_a_watch_are_referred_but_a_submitted_write_is_not() {
    let served = serve().await;
    let mut watch = watch(&served, &["client-api-version"]).await;
    served.member.mute();
    let mut kv = KvClient::new(served.channel.clone());
    let write = tokio::spawn(async move { kv.put(from_go(put())).await });
    let mut kv = KvClient::new(served.channel.clone());
    let read = tokio::spawn(async move { kv.range(from_go(get("k", false))).await });
    served.member.until(|state| state.requests.len() == 2).await;
    refer(&served, Refer::Everything);
    assert!(is_referral(&read.await.unwrap().unwrap_err()));
    assert!(is_referral(&watch.message().await.unwrap_err()));
    // This drops the responder of the write.
    served.member.mute();
    assert_eq!(write.await.unwrap().unwrap_err().message(), Error::Stopped.to_string());
}

#[tokio::test]
async fn a_waiting_read_of_the_go_client_leaves_a_member_that_falls_behind() {
    let served = serve().await;
    served.member.mute();
    let request = from_go(get("k", false));
    let mut kv = KvClient::new(served.channel.clone());
    let read = tokio::spawn(async move { kv.range(request).await });
    served.member.until(|state| state.requests.len() == 1).await;
    refer(&served, Refer::Movable);
    let result = tokio::time::timeout(Duration::from_secs(60), read).await.expect("the read is referred");
    assert!(is_referral(&result.unwrap().unwrap_err()));
}

#[tokio::test]
async fn a_client_without_another_endpoint_is_served_if_the_member_can_serve() {
    let served = serve().await;
    refer(&served, Refer::Movable);
    assert!(matches!(put_like_go(&served, Request::new).await, (7.., Ok(()))));
    assert!(matches!(put_like_go(&served, Request::new).await, (0, Ok(()))));
}

#[tokio::test]
async fn a_call_that_requires_a_leader_and_finds_no_other_member_learns_that_there_is_none() {
    let served = serve().await;
    served.status.send_modify(|status| status.leader = MemberId::NONE);
    refer(&served, Refer::Renewals);
    let (referrals, result) = put_like_go(&served, requiring_leader).await;
    assert!(referrals > 0);
    assert_eq!(result.unwrap_err().message(), Error::NoLeader.to_string());
}

#[tokio::test]
async fn the_health_service_fails_only_where_etcd_would_have_exited() {
    let served = serve().await;
    let mut health = HealthClient::new(served.channel.clone());
    let mut changes = health.watch(HealthCheckRequest::default()).await.unwrap().into_inner();
    for expected in [ServingStatus::Serving, ServingStatus::NotServing, ServingStatus::Serving] {
        match expected {
            ServingStatus::Serving => refer(&served, Refer::Everything),
            _ => exhaust_disk(&served),
        }
        assert_eq!(changes.message().await.unwrap().unwrap().status(), expected);
        assert_eq!(health.check(HealthCheckRequest::default()).await.unwrap().get_ref().status(), expected);
    }
}

#[tokio::test]
async fn a_member_that_has_long_been_unable_to_write_fails_linearizable_reads_and_keeps_its_watches() {
    let served = serve().await;
    let mut open = watch(&served, &[]).await;
    exhaust_disk(&served);
    served.status.send_modify(|status| status.referral.as_mut().unwrap().refer = Refer::Reads);
    let mut kv = KvClient::new(served.channel.clone());
    kv.range(from_go(get("k", true))).await.unwrap();
    let mut new = watch(&served, &[]).await;
    served.member.put("k", "v");
    for watch in [&mut open, &mut new] {
        assert_eq!(watch.message().await.unwrap().unwrap().events.len(), 1);
    }
    let mut last = Status::ok("");
    for _ in 0..10_000 {
        last = kv.range(from_go(get("k", false))).await.unwrap_err();
        if last.code() == Code::Unknown && last.message().contains("no space left on device") {
            return;
        }
    }
    panic!("the read is referred for ever: {last}");
}
