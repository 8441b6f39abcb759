//! The standard health service. It knows one service, the whole server, under the empty name.
//!
//! On a sick member, `Check` waits and fails like a probe, whereas `Watch` keeps its clients.

use std::future::ready;

use cairn_client::proto::health::health_check_response::ServingStatus;
use cairn_client::proto::health::{
    HealthCheckRequest, HealthCheckResponse, HealthListRequest, HealthListResponse,
};
use futures::StreamExt;
use tokio_stream::wrappers::WatchStream;
use tonic::Status;

use super::Member;
use crate::dispatch::handle::MemberStatus;
use crate::respond::Responses;

/// As in etcd, a member reports `SERVING` even without a quorum.
fn is_serving(member: &Member) -> bool {
    *member.info.serving.borrow() && !member.handle.with_status(|status| status.verdict().stops_etcd())
}

fn response(serving: bool) -> HealthCheckResponse {
    let status = if serving { ServingStatus::Serving } else { ServingStatus::NotServing };
    HealthCheckResponse { status: status.into() }
}

pub(super) async fn check(
    member: Member,
    request: HealthCheckRequest,
) -> Result<HealthCheckResponse, Status> {
    if !request.service.is_empty() {
        return Err(Status::not_found("unknown service"));
    }
    // A rollout must not count a member whose reads succeed only at a peer. Like the probes, the check outlasts a short fault.
    let relies_on_peer = |status: &MemberStatus| status.passes_on() && status.verdict().fault().is_some();
    let mut status = member.handle.status();
    let is_decided = |status: &MemberStatus| !relies_on_peer(status) || status.verdict().stops_etcd();
    // Cairn's pods do not wait, and also ask about faults in which the member serves by itself.
    let is_unfit = if member.options.names_alternative {
        status.borrow().verdict().unreadiness().is_some()
    } else {
        tokio::time::timeout(cairn_client::referral::TIMEOUT, status.wait_for(is_decided)).await.is_err()
    };
    Ok(response(is_serving(&member) && !is_unfit))
}

pub(super) async fn list(member: Member, _: HealthListRequest) -> Result<HealthListResponse, Status> {
    Ok(HealthListResponse { statuses: [(String::new(), response(is_serving(&member)))].into() })
}

pub(super) async fn watch(member: Member, request: HealthCheckRequest) -> Result<Responses, Status> {
    if !request.service.is_empty() {
        // The protocol allows the service to be registered later, so the stream stays open.
        let unknown = HealthCheckResponse { status: ServingStatus::ServiceUnknown.into() };
        let mut serving = member.info.serving.clone();
        let stopping = async move { serving.wait_for(|serving| !serving).await.is_ok() };
        let stream = futures::stream::iter([Ok(unknown)]).chain(futures::stream::pending());
        let stream = stream.take_until(Box::pin(stopping));
        return Ok(Responses::of_stream(stream));
    }
    // A stopping member never serves again, so NOT_SERVING is the last response.
    let mut serving = member.info.serving.clone();
    let stopping = async move { serving.wait_for(|serving| !serving).await.is_ok() };
    let mut last = None;
    let responses = WatchStream::new(member.handle.status())
        .take_while(|status| ready(status.stop_reason.is_none()))
        // gRPC's clients watch this service, and use no endpoint that does not serve.
        .map(|status| status.passes_on() || !status.verdict().stops_etcd())
        .take_until(Box::pin(stopping))
        .chain(futures::stream::iter([false]))
        .filter(move |serving| ready(last.replace(*serving) != Some(*serving)))
        .map(|serving| Ok(response(serving)));
    Ok(Responses::of_stream(responses))
}
