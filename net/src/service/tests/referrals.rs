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

/// Marks a request as one of etcd's Go client. Its deadline gives a hold of one second.
pub(super) fn from_go<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("client-api-version", "3.7".parse().unwrap());
    request.set_timeout(Duration::from_secs(32));
    request
}

/// Marks a request as one of the Go client, behind a proxy that has another endpoint.
pub(super) fn with_alternative<T>(message: T) -> Request<T> {
    let mut request = from_go(message);
    request.metadata_mut().insert(ALTERNATIVE_HEADER, "true".parse().unwrap());
    request
}

/// Opens a stream with these headers, and creates a watcher of the key `k`.
async fn watch(served: &Served, headers: &[&'static str]) -> Streaming<WatchResponse> {
    let create = WatchCreateRequest { key: "k".into(), ..WatchCreateRequest::default() };
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut request = Request::new(futures::stream::iter([create]));
    for name in headers {
        request.metadata_mut().insert(*name, "true".parse().unwrap());
    }
    let mut responses = WatchClient::new(served.channel.clone()).watch(request).await.unwrap().into_inner();
    assert!(responses.message().await.unwrap().unwrap().created);
    responses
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

#[tokio::test]
async fn a_referred_request_never_reaches_the_node() {
    let served = serve().await;
    let mut kv = KvClient::new(served.channel.clone());
    refer(&served, Refer::Quorum);
    let start = Instant::now();
    let refused = kv.put(from_go(put())).await.unwrap_err();
    assert!(start.elapsed() >= Duration::from_millis(900), "the client's attempts would end too early");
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
    kv.range(get("k", true)).await.unwrap();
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
async fn a_held_write_is_served_once_the_member_recovers() {
    let served = serve().await;
    // This fault causes no reconnection.
    served.status.send_modify(|status| status.referral = Some(Referral::NO_QUORUM));
    let (mut kv, mut untimed) = (KvClient::new(served.channel.clone()), from_go(put()));
    untimed.metadata_mut().remove("grpc-timeout");
    let write = tokio::spawn(async move { kv.put(untimed).await });
    // A call without a deadline is held for much longer than this one.
    let referred = KvClient::new(served.channel.clone()).put(from_go(put())).await.unwrap_err();
    assert_eq!(referred.message(), NOT_SENT);
    assert_eq!(served.member.state.lock().unwrap().requests, []);
    served.status.send_modify(|status| status.referral = None);
    write.await.unwrap().unwrap();
}

#[tokio::test]
async fn a_new_watch_of_the_go_client_opens_before_it_is_referred() {
    let served = serve().await;
    refer(&served, Refer::Quorum);
    let mut watch = watch(&served, &["client-api-version"]).await;
    assert!(is_referral(&watch.message().await.unwrap_err()));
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
async fn a_member_that_may_still_serve_refers_nobody() {
    let served = serve().await;
    refer(&served, Refer::PassOnly);
    for request in [from_go, with_alternative] {
        KvClient::new(served.channel.clone()).put(request(put())).await.unwrap();
    }
}

#[tokio::test]
async fn a_call_that_requires_a_leader_learns_that_there_is_none_unless_it_has_an_alternative() {
    let served = serve().await;
    served.status.send_modify(|status| status.leader = MemberId::NONE);
    refer(&served, Refer::Quorum);
    for (request, message) in [(with_alternative(put()), NOT_SENT), (from_go(put()), "etcdserver: no leader")]
    {
        let (metadata, _, put) = request.into_parts();
        let mut request = requiring_leader(put);
        request.metadata_mut().as_mut().extend(metadata.into_headers());
        assert_eq!(KvClient::new(served.channel.clone()).put(request).await.unwrap_err().message(), message);
    }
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
