//! The standard health service. It knows one service, the whole server, under the empty name.
//!
//! On a sick member, `Check` waits and fails like a probe, whereas `Watch` keeps its clients.

use std::future::ready;

use cairn_client::proto::health::health_check_response::ServingStatus;
use cairn_client::proto::health::health_server::Health;
use cairn_client::proto::health::{
    HealthCheckRequest, HealthCheckResponse, HealthListRequest, HealthListResponse,
};
use cairn_core::referral::ALTERNATIVE_HEADER;
use futures::StreamExt;
use tokio::sync::watch;
use tokio_stream::wrappers::WatchStream;
use tonic::{Response, Status};

use super::Outgoing;
use crate::handle::MemberStatus;

/// Implements `grpc.health.v1.Health`.
#[derive(Debug)]
pub(super) struct HealthService(pub(super) watch::Receiver<bool>, pub(super) watch::Receiver<MemberStatus>);

impl HealthService {
    /// As in etcd, a member reports `SERVING` even without a quorum.
    fn is_serving(&self) -> bool {
        *self.0.borrow() && !self.1.borrow().verdict().stops_etcd()
    }
}

fn response(serving: bool) -> HealthCheckResponse {
    let status = if serving { ServingStatus::Serving } else { ServingStatus::NotServing };
    HealthCheckResponse { status: status.into() }
}

#[tonic::async_trait]
impl Health for HealthService {
    async fn check(
        &self,
        request: tonic::Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        if !request.get_ref().service.is_empty() {
            return Err(Status::not_found("unknown service"));
        }
        // A rollout must not count a member whose reads succeed only at a peer. Like the probes, the check outlasts a short fault.
        let relies_on_peer = |status: &MemberStatus| status.passes_on() && status.verdict().fault().is_some();
        let mut status = self.1.clone();
        let is_decided = |status: &MemberStatus| !relies_on_peer(status) || status.verdict().stops_etcd();
        // Cairn's pods do not wait, and also ask about faults in which the member serves by itself.
        let is_unfit = if request.metadata().contains_key(ALTERNATIVE_HEADER) {
            status.borrow().verdict().unreadiness().is_some()
        } else {
            tokio::time::timeout(cairn_client::referral::TIMEOUT, status.wait_for(is_decided)).await.is_err()
        };
        Ok(Response::new(response(self.is_serving() && !is_unfit)))
    }

    async fn list(
        &self,
        _: tonic::Request<HealthListRequest>,
    ) -> Result<Response<HealthListResponse>, Status> {
        Ok(Response::new(HealthListResponse {
            statuses: [(String::new(), response(self.is_serving()))].into(),
        }))
    }

    type WatchStream = Outgoing<HealthCheckResponse>;

    async fn watch(
        &self,
        request: tonic::Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        if !request.get_ref().service.is_empty() {
            // The protocol allows the service to be registered later, so the stream stays open.
            let unknown = HealthCheckResponse { status: ServingStatus::ServiceUnknown.into() };
            let mut serving = self.0.clone();
            let stopping = async move { serving.wait_for(|serving| !serving).await.is_ok() };
            let stream = futures::stream::iter([Ok(unknown)]).chain(futures::stream::pending());
            let stream = stream.take_until(Box::pin(stopping));
            return Ok(Response::new(Box::pin(stream)));
        }
        // A stopping member never serves again, so NOT_SERVING is the last response.
        let mut serving = self.0.clone();
        let stopping = async move { serving.wait_for(|serving| !serving).await.is_ok() };
        let mut last = None;
        let responses = WatchStream::new(self.1.clone())
            .take_while(|status| ready(status.stop_reason.is_none()))
            // gRPC's clients watch this service, and use no endpoint that does not serve.
            .map(|status| status.passes_on() || !status.verdict().stops_etcd())
            .take_until(Box::pin(stopping))
            .chain(futures::stream::iter([false]))
            .filter(move |serving| ready(last.replace(*serving) != Some(*serving)))
            .map(|serving| Ok(response(serving)));
        Ok(Response::new(Box::pin(responses)))
    }
}
