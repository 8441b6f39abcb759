//! Tests of contended locks and elections, and of their cleanup.

use cairn_client::proto::v3electionpb as el;
use cairn_client::proto::v3lockpb as lk;
use cairn_core::node::condition::{Refer, Referral};
use cairn_core::referral::NOT_SENT;
use el::election_client::ElectionClient;
use lk::lock_client::LockClient;
use tonic::Code;

use super::referrals::{from_go, with_alternative};
use super::*;

fn lock(lease: i64) -> lk::LockRequest {
    lk::LockRequest { name: "l".into(), lease }
}

fn campaign(lease: i64, value: &str) -> el::CampaignRequest {
    el::CampaignRequest { name: "e".into(), lease, value: value.to_owned().into() }
}

fn unknown<T: std::fmt::Debug>(result: Result<T, tonic::Status>) -> String {
    let status = result.unwrap_err();
    assert_eq!(status.code(), Code::Unknown);
    status.message().to_owned()
}

async fn with_leases() -> Served {
    let served = serve().await;
    served.member.state.lock().unwrap().leases.extend([77, 78]);
    served
}

#[tokio::test]
async fn the_second_contender_holds_the_lock_after_the_first() {
    let served = with_leases().await;
    let mut client = LockClient::new(served.channel.clone());
    let first = client.lock(lock(77)).await.unwrap().into_inner();
    assert_eq!(first.key.as_ref(), b"l/4d");
    assert_eq!(first.header.unwrap().revision, 2);
    // The same lease already holds the lock.
    assert_eq!(client.lock(lock(77)).await.unwrap().into_inner().key, first.key);

    let mut other = client.clone();
    let second = tokio::spawn(async move { other.lock(lock(78)).await });
    served.member.until(|state| !state.watchers.is_empty()).await;
    assert!(!second.is_finished());
    client.unlock(lk::UnlockRequest { key: first.key }).await.unwrap();
    assert_eq!(second.await.unwrap().unwrap().into_inner().key.as_ref(), b"l/4e");
    assert_eq!(served.member.keys(), ["l/4e"]);
    served.member.until(|state| state.streams.is_empty()).await;
}

#[tokio::test]
async fn a_disconnected_contender_leaves_the_queue() {
    let served = with_leases().await;
    let mut client = LockClient::new(served.channel.clone());
    client.lock(lock(77)).await.unwrap();
    for lease in [78, 0] {
        let mut other = client.clone();
        let waiting = tokio::spawn(async move { other.lock(lock(lease)).await });
        served.member.until(|state| state.keys.len() == 2 && !state.watchers.is_empty()).await;
        waiting.abort();
        served.member.until(|state| state.keys.len() == 1 && state.watchers.is_empty()).await;
    }
    // The lease that the server granted was revoked, but the clients' own leases were not.
    assert_eq!(served.member.keys(), ["l/4d"]);
    served.member.until(|state| state.leases.iter().eq(&[77, 78])).await;
}

type Waiter = tokio::task::JoinHandle<Result<tonic::Response<lk::LockResponse>, tonic::Status>>;

/// Starts a call with lease 78 behind a holder, and returns when the call waits.
async fn start_waiter(served: &Served) -> Waiter {
    start_waiting(served, with_alternative(lock(78))).await
}

async fn start_waiting(served: &Served, request: tonic::Request<lk::LockRequest>) -> Waiter {
    served.member.put("l/4d", "");
    let watchers = served.member.state.lock().unwrap().watchers.len();
    let mut client = LockClient::new(served.channel.clone());
    let waiter = tokio::spawn(async move { client.lock(request).await });
    served.member.until(|state| state.watchers.len() > watchers).await;
    waiter
}

/// Cancels a call, and waits for its cleanup.
async fn abandon(served: &Served, waiter: Waiter) {
    let requests = served.member.state.lock().unwrap().requests.len();
    waiter.abort();
    served.member.until(|state| state.requests.len() > requests).await;
}

#[tokio::test]
async fn a_repeated_call_takes_over_the_place_and_the_cleanup() {
    let served = with_leases().await;
    let first = start_waiter(&served).await;
    let second = start_waiter(&served).await;
    abandon(&served, first).await;
    assert_eq!(served.member.state.lock().unwrap().keys[b"l/4e".as_slice()].create_revision, 3);
    abandon(&served, second).await;
    assert_eq!(served.member.keys(), ["l/4d"]);
}

fn refer(served: &Served, refer: Option<Refer>) {
    served.status.send_modify(|status| {
        status.referral = refer.map(|refer| Referral { refer, mode: "cut_off", stops_etcd: false })
    });
}

#[track_caller]
fn assert_referred<T: std::fmt::Debug>(result: Result<T, tonic::Status>) {
    let status = result.unwrap_err();
    assert_eq!((status.code(), status.message()), (Code::Unavailable, NOT_SENT));
}

#[tokio::test]
async fn a_referred_waiter_keeps_its_place_only_if_it_returns() {
    for returns in [true, false] {
        let served = with_leases().await;
        let waiter = start_waiter(&served).await;
        refer(&served, Some(Refer::Quorum));
        assert_referred(waiter.await.unwrap());
        refer(&served, None);
        if returns {
            let _waiter = start_waiter(&served).await;
            assert_eq!(served.member.state.lock().unwrap().keys[b"l/4e".as_slice()].create_revision, 3);
        } else {
            served.member.until(|state| state.keys.len() == 1).await;
        }
    }
}

#[tokio::test]
async fn a_referred_waiter_that_does_not_return_does_not_take_the_lock() {
    let served = with_leases().await;
    let waiter = start_waiter(&served).await;
    refer(&served, Some(Refer::Quorum));
    assert_referred(waiter.await.unwrap());
    served.member.delete("l/4d");
    refer(&served, None);
    served.member.until(|state| state.keys.is_empty()).await;
}

#[tokio::test]
async fn a_cleanup_spares_a_lock_that_etcd_may_have_granted() {
    for (is_in_transition, keys) in [(false, &[][..]), (true, &["l/4e"])] {
        let served = with_leases().await;
        served.status.send_modify(|status| status.is_in_transition = is_in_transition);
        let waiter = start_waiter(&served).await;
        // The call misses the release, as at a paused member.
        served.member.state.lock().unwrap().watchers.clear();
        served.member.delete("l/4d");
        abandon(&served, waiter).await;
        assert_eq!(served.member.keys(), keys);
    }
}

#[tokio::test]
async fn a_waiter_without_another_endpoint_outlasts_a_fault() {
    for request in [tonic::Request::new, from_go] {
        let served = with_leases().await;
        let waiter = start_waiting(&served, request(lock(78))).await;
        refer(&served, Some(Refer::Everything));
        // This call takes a whole hold.
        assert_referred(LockClient::new(served.channel.clone()).lock(from_go(lock(77))).await);
        refer(&served, None);
        served.member.delete("l/4d");
        assert_eq!(waiter.await.unwrap().unwrap().get_ref().key, "l/4e");
    }
}

#[tokio::test]
async fn a_cleanup_is_not_referred() {
    let served = with_leases().await;
    let waiter = start_waiting(&served, from_go(lock(78))).await;
    refer(&served, Some(Refer::Quorum));
    abandon(&served, waiter).await;
    assert_eq!(served.member.keys(), ["l/4d"]);
}

#[tokio::test]
async fn every_method_is_referred_so_that_a_client_repeats_it() {
    let served = with_leases().await;
    let mut locks = LockClient::new(served.channel.clone());
    let mut elections = ElectionClient::new(served.channel.clone());
    let name = el::LeaderRequest { name: "e".into() };
    let leader = elections.campaign(campaign(77, "v")).await.unwrap().into_inner().leader;
    refer(&served, Some(Refer::Quorum));
    assert_referred(locks.lock(from_go(lock(77))).await);
    assert_referred(locks.unlock(from_go(lk::UnlockRequest { key: "e/4d".into() })).await);
    assert_referred(elections.campaign(from_go(campaign(78, "v"))).await);
    assert_referred(elections.leader(from_go(name)).await);
    let proclaim = el::ProclaimRequest { leader: leader.clone(), value: "w".into() };
    assert_referred(elections.proclaim(from_go(proclaim)).await);
    assert_referred(elections.resign(from_go(el::ResignRequest { leader })).await);
    assert_eq!(served.member.state.lock().unwrap().revision, 2);
}

#[tokio::test]
async fn no_late_cleanup_frees_a_held_lock() {
    for calls in 1..=2 {
        let served = with_leases().await;
        let mut stalled = Vec::new();
        for _ in 0..calls {
            stalled.push(start_waiter(&served).await);
        }
        // These calls miss the release, as at a paused member.
        served.member.state.lock().unwrap().watchers.clear();
        served.member.delete("l/4d");
        LockClient::new(served.channel.clone()).lock(lock(78)).await.unwrap();
        for waiter in stalled {
            abandon(&served, waiter).await;
        }
        assert_eq!(served.member.keys(), ["l/4e"]);
    }
}

#[tokio::test]
async fn a_queue_that_empties_after_the_entry_is_not_taken_for_an_empty_queue() {
    let lock_while_deleting = async |keys| {
        let served = with_leases().await;
        served.member.put("l/4d", "");
        served.member.state.lock().unwrap().vanishing = keys;
        LockClient::new(served.channel.clone()).lock(lock(78)).await
    };
    let held = lock_while_deleting(vec!["l/4d"]).await.unwrap().into_inner();
    assert_eq!(held.header.unwrap().revision, 4, "the revision of the release");
    assert_eq!(unknown(lock_while_deleting(vec!["l/4e", "l/4d"]).await), "mutex: session is expired");
}

#[tokio::test]
async fn a_contender_whose_user_loses_access_leaves_the_queue() {
    for (lease, denial) in [(78, Error::AuthOldRevision), (0, Error::PermissionDenied)] {
        let served = with_leases().await;
        let mut client = LockClient::new(served.channel.clone());
        client.lock(lock(77)).await.unwrap();
        let waiting = tokio::spawn(async move { client.lock(lock(lease)).await });
        served.member.until(|state| !state.watchers.is_empty()).await;
        served.member.state.lock().unwrap().denial = Some(denial.clone());
        served.member.delete("l/4d");
        assert_eq!(unknown(waiting.await.unwrap()), denial.to_string());
        served.member.until(|state| state.keys.is_empty() && state.leases.iter().eq(&[77, 78])).await;
    }
}

#[tokio::test]
async fn a_contender_whose_lease_expires_does_not_get_the_lock() {
    let served = with_leases().await;
    let mut client = LockClient::new(served.channel.clone());
    let first = client.lock(lock(77)).await.unwrap().into_inner();
    let mut other = client.clone();
    let second = tokio::spawn(async move { other.lock(lock(78)).await });
    served.member.until(|state| !state.watchers.is_empty()).await;
    served.member.delete("l/4e");
    client.unlock(lk::UnlockRequest { key: first.key }).await.unwrap();
    assert_eq!(unknown(second.await.unwrap()), "mutex: session is expired");
    assert_eq!(unknown(client.lock(lock(5)).await), "etcdserver: requested lease not found");
    let unlock = client.unlock(lk::UnlockRequest::default()).await;
    assert_eq!(unknown(unlock), "etcdserver: key is not provided");
}

#[tokio::test]
async fn a_lock_without_a_lease_is_given_one() {
    let served = serve().await;
    let mut client = LockClient::new(served.channel.clone());
    let held = client.lock(lock(0)).await.unwrap().into_inner();
    assert_eq!(held.key.as_ref(), b"l/7000");
    assert!(served.member.state.lock().unwrap().leases.contains(&0x7000));
}

#[tokio::test]
async fn a_leader_is_elected_proclaims_and_resigns() {
    let served = with_leases().await;
    let mut client = ElectionClient::new(served.channel.clone());
    let name = el::LeaderRequest { name: "e".into() };
    assert_eq!(unknown(client.leader(name.clone()).await), "election: no leader");

    let won = client.campaign(campaign(77, "v1")).await.unwrap().into_inner();
    let key = won.leader.unwrap();
    assert_eq!((key.name.as_ref(), key.key.as_ref()), (b"e".as_slice(), b"e/4d".as_slice()));
    assert_eq!((key.rev, key.lease, won.header.unwrap().revision), (2, 77, 2));
    // Campaigning again proclaims the new value under the same key.
    let again = client.campaign(campaign(77, "v2")).await.unwrap().into_inner();
    assert_eq!(again.leader.as_ref(), Some(&key));
    let leader = client.leader(name.clone()).await.unwrap().into_inner().kv.unwrap();
    assert_eq!((leader.value.as_ref(), leader.create_revision, leader.lease), (b"v2".as_slice(), 2, 77));

    let stale = el::LeaderKey { rev: 1, ..key.clone() };
    let proclaim = |leader| el::ProclaimRequest { leader, value: "v3".into() };
    assert_eq!(unknown(client.proclaim(proclaim(Some(stale.clone()))).await), "election: not leader");
    let missing = "\"leader\" field must be provided";
    assert_eq!(unknown(client.proclaim(proclaim(None)).await), missing);
    assert_eq!(unknown(client.resign(el::ResignRequest { leader: None }).await), missing);
    client.proclaim(proclaim(Some(key.clone()))).await.unwrap();

    // A key without a lease must get a new lease, so that it can expire. A rejection must not leak that
    // lease.
    let nameless = |rev| Some(el::LeaderKey { lease: 0, rev, ..key.clone() });
    assert_eq!(unknown(client.proclaim(proclaim(nameless(1))).await), "election: not leader");
    assert!(served.member.state.lock().unwrap().leases.iter().eq(&[77, 78]));
    client.proclaim(proclaim(nameless(2))).await.unwrap();
    let lease = client.leader(name).await.unwrap().into_inner().kv.unwrap().lease;
    assert!(![0, 77, 78].contains(&lease) && served.member.state.lock().unwrap().leases.contains(&lease));

    client.resign(el::ResignRequest { leader: Some(stale) }).await.unwrap();
    assert_eq!(served.member.keys(), ["e/4d"]);
    client.resign(el::ResignRequest { leader: Some(key) }).await.unwrap();
    assert!(served.member.keys().is_empty());
}

#[tokio::test]
async fn an_observer_sees_every_leader_and_every_proclamation() {
    let served = with_leases().await;
    let mut client = ElectionClient::new(served.channel.clone());
    let mut changes = client.observe(el::LeaderRequest { name: "e".into() }).await.unwrap().into_inner();
    let first = client.campaign(campaign(77, "one")).await.unwrap().into_inner().leader;
    let proclaim = el::ProclaimRequest { leader: first.clone(), value: "two".into() };
    let mut other = client.clone();
    let second = tokio::spawn(async move { other.campaign(campaign(78, "three")).await });
    served.member.until(|state| state.keys.len() == 2).await;
    client.proclaim(proclaim).await.unwrap();
    client.resign(el::ResignRequest { leader: first }).await.unwrap();
    second.await.unwrap().unwrap();
    for value in ["one", "two", "three"] {
        let change = changes.message().await.unwrap().unwrap();
        assert_eq!(change.kv.unwrap().value, value.as_bytes());
        assert_eq!(change.header.unwrap().member_id, 22);
    }
    drop(changes);
    served.member.until(|state| state.streams.is_empty()).await;
}
