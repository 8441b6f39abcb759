//! `/v2/stats`: statistics of the member, of a leader's followers, and of the store.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

use axum::extract::State;
use axum::response::Response;
use cairn_core::api::{V2Request, V2Result};
use cairn_core::go::format_duration;
use cairn_core::types::MemberId;
use http::{Method, StatusCode};
use serde::Serialize;

use super::{V2Http, json, message};
use crate::clock;
use crate::http_response::{JSON, reject_method, respond};

/// Returns the current statistics of peer messages.
pub(super) type Messages = Arc<dyn Fn() -> MessageStats + Send + Sync>;

/// Statistics of this member's peer messages since it started.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct MessageStats {
    /// Raft appends received from the leader.
    pub appends_received: u64,
    /// Raft appends sent to followers.
    pub appends_sent: u64,
    /// The statistics for each other member.
    pub followers: BTreeMap<MemberId, FollowerStats>,
}

/// Round-trip times to a member in milliseconds, and the numbers of failed and delivered messages.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
#[allow(missing_docs)]
pub struct FollowerStats {
    pub current: f64,
    pub average: f64,
    pub standard_deviation: f64,
    pub minimum: f64,
    pub maximum: f64,
    pub fail: u64,
    pub success: u64,
}

/// Counters of the key reads that this member served.
#[derive(Debug, Default)]
pub(super) struct Gets {
    success: AtomicU64,
    fail: AtomicU64,
}

impl Gets {
    pub(super) fn count(&self, success: bool) {
        let count = if success { &self.success } else { &self.fail };
        count.fetch_add(1, Ordering::Relaxed);
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct SelfPage<'a> {
    name: &'a str,
    id: String,
    state: &'a str,
    start_time: String,
    leader_info: LeaderInfo,
    recv_append_request_cnt: u64,
    send_append_request_cnt: u64,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct LeaderInfo {
    leader: String,
    uptime: String,
    start_time: String,
}

#[derive(Serialize)]
struct LeaderPage {
    leader: String,
    followers: BTreeMap<String, FollowerPage>,
}

#[derive(Serialize)]
struct FollowerPage {
    latency: Latency,
    counts: Counts,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Latency {
    current: f64,
    average: f64,
    standard_deviation: f64,
    minimum: f64,
    maximum: f64,
}

#[derive(Serialize)]
struct Counts {
    fail: u64,
    success: u64,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct StorePage {
    gets_success: u64,
    gets_fail: u64,
    sets_success: u64,
    sets_fail: u64,
    delete_success: u64,
    delete_fail: u64,
    update_success: u64,
    update_fail: u64,
    create_success: u64,
    create_fail: u64,
    compare_and_swap_success: u64,
    compare_and_swap_fail: u64,
    compare_and_delete_success: u64,
    compare_and_delete_fail: u64,
    expire_count: u64,
    watchers: u64,
}

fn page(body: &impl Serialize) -> Response {
    respond(
        StatusCode::OK,
        JSON,
        serde_json::to_string(body).expect("numbers and strings always serialize to JSON"),
    )
}

fn timestamp(time: SystemTime) -> String {
    json::timestamp(clock::unix_nanos(time))
}

/// Handles `/v2/stats/self`.
pub(super) async fn member(State(state): State<Arc<V2Http>>, method: Method) -> Response {
    if let Some(refusal) = reject_method(&method, "GET") {
        return refusal;
    }
    let status = state.admission.status().borrow().clone();
    let leads = status.leader == status.member_id;
    let own = status.members.iter().find(|member| member.id == status.member_id);
    let since = status.leader_since.unwrap_or(state.started);
    let messages = (state.messages)();
    page(&SelfPage {
        name: own.map_or("", |member| member.name.as_str()),
        id: format!("{:x}", status.member_id),
        state: if leads { "StateLeader" } else { "StateFollower" },
        start_time: timestamp(state.started),
        leader_info: LeaderInfo {
            leader: if status.leader.is_none() { String::new() } else { format!("{:x}", status.leader) },
            uptime: format_duration(since.elapsed().unwrap_or_default()),
            start_time: timestamp(since),
        },
        recv_append_request_cnt: messages.appends_received,
        send_append_request_cnt: messages.appends_sent,
    })
}

/// Handles `/v2/stats/leader`.
pub(super) async fn leader(State(state): State<Arc<V2Http>>, method: Method) -> Response {
    if let Some(refusal) = reject_method(&method, "GET") {
        return refusal;
    }
    let status = state.admission.status().borrow().clone();
    if status.leader != status.member_id {
        return message(StatusCode::FORBIDDEN, "not current leader");
    }
    let follower = |(id, stats): (MemberId, FollowerStats)| {
        let FollowerStats { current, average, standard_deviation, minimum, maximum, fail, success } = stats;
        let latency = Latency { current, average, standard_deviation, minimum, maximum };
        (format!("{id:x}"), FollowerPage { latency, counts: Counts { fail, success } })
    };
    let followers = (state.messages)().followers.into_iter().map(follower).collect();
    page(&LeaderPage { leader: format!("{:x}", status.member_id), followers })
}

/// Handles `/v2/stats/store`. Changes are counted since the cluster was created, and reads since this member
/// started.
pub(super) async fn store(State(state): State<Arc<V2Http>>, method: Method) -> Response {
    if let Some(refusal) = reject_method(&method, "GET") {
        return refusal;
    }
    let (changes, watchers) = match state.read_own(V2Request::Stats).await.map(|reply| reply.result) {
        Ok(V2Result::Stats { changes, watchers }) => (changes, watchers),
        Ok(other) => unreachable!("unexpected result of a request for statistics: {other:?}"),
        Err(error) => return message(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string()),
    };
    page(&StorePage {
        gets_success: state.gets.success.load(Ordering::Relaxed),
        gets_fail: state.gets.fail.load(Ordering::Relaxed),
        sets_success: changes.sets_success,
        sets_fail: changes.sets_fail,
        delete_success: changes.delete_success,
        delete_fail: changes.delete_fail,
        update_success: changes.update_success,
        update_fail: changes.update_fail,
        create_success: changes.create_success,
        create_fail: changes.create_fail,
        compare_and_swap_success: changes.compare_and_swap_success,
        compare_and_swap_fail: changes.compare_and_swap_fail,
        compare_and_delete_success: changes.compare_and_delete_success,
        compare_and_delete_fail: changes.compare_and_delete_fail,
        expire_count: changes.expire_count,
        // The auth cache's own long poll is not a client's watcher.
        watchers: watchers.saturating_sub(state.auth.own_watchers()),
    })
}
