//! What clients see of a member that refers requests.

use std::time::Duration;

use cairn_client::proto::etcdserverpb::kv_client::KvClient;
use cairn_client::proto::etcdserverpb::watch_client::WatchClient;
use cairn_client::proto::etcdserverpb::{PutRequest, RangeRequest};
use cairn_client::proto::health::HealthCheckRequest;
use cairn_client::proto::health::health_check_response::ServingStatus;
use cairn_client::proto::health::health_client::HealthClient;
use cairn_core::node::condition::{Refer, Referral};
use cairn_core::referral::{HEADER, NOT_SENT};
use tonic::{Code, Request, Status};

use super::*;

fn refer(served: &Served, refer: Refer) {
    served.status.send_modify(|status| status.referral = Some(Referral { refer, mode: "log_hangs" }));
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
    let refused = kv.put(put()).await.unwrap_err();
    assert!(is_referral(&refused) && refused.message() == NOT_SENT, "{refused:?}");
    assert_eq!(served.member.state.lock().unwrap().requests, []);
}

#[tokio::test]
async fn a_member_serves_what_its_referral_does_not_cover() {
    let served = serve().await;
    let mut kv = KvClient::new(served.channel.clone());
    refer(&served, Refer::Movable);
    kv.put(put()).await.unwrap();
    assert!(is_referral(&kv.range(get("health", false)).await.unwrap_err()));
    refer(&served, Refer::Writes);
    kv.range(get("k", false)).await.unwrap();
    refer(&served, Refer::Renewals);
    kv.range(get("k", true)).await.unwrap();
}

#[tokio::test]
async fn a_waiting_read_and_a_watch_are_referred_but_a_submitted_write_is_not() {
    let served = serve().await;
    served.member.mute();
    let mut watch = WatchClient::new(served.channel.clone()).watch(futures::stream::pending()).await.unwrap();
    let mut kv = KvClient::new(served.channel.clone());
    let write = tokio::spawn(async move { kv.put(put()).await });
    let mut kv = KvClient::new(served.channel.clone());
    let read = tokio::spawn(async move { kv.range(get("k", false)).await });
    served.member.until(|state| state.requests.len() == 2).await;
    refer(&served, Refer::Everything);
    assert!(is_referral(&read.await.unwrap().unwrap_err()));
    assert_eq!(watch.get_mut().message().await.unwrap().unwrap().watch_id, -1, "a progress notification");
    assert!(is_referral(&watch.get_mut().message().await.unwrap_err()));
    // This drops the responder of the write.
    served.member.mute();
    assert_eq!(write.await.unwrap().unwrap_err().message(), Error::Stopped.to_string());
}

#[tokio::test]
async fn a_waiting_read_of_the_go_client_leaves_a_member_that_falls_behind() {
    let served = serve().await;
    served.member.mute();
    let mut request = Request::new(get("k", false));
    request.metadata_mut().insert("client-api-version", "3.7".parse().unwrap());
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
async fn the_health_service_follows_the_referral() {
    let served = serve().await;
    let mut health = HealthClient::new(served.channel.clone());
    let mut changes = health.watch(HealthCheckRequest::default()).await.unwrap().into_inner();
    for expected in [ServingStatus::Serving, ServingStatus::NotServing, ServingStatus::Serving] {
        match expected {
            ServingStatus::Serving => drop(served.status.send_replace(healthy())),
            _ => refer(&served, Refer::Movable),
        }
        assert_eq!(changes.message().await.unwrap().unwrap().status(), expected);
        assert_eq!(health.check(HealthCheckRequest::default()).await.unwrap().get_ref().status(), expected);
    }
}
