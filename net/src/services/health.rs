//! The standard health service. It knows one service, the whole server, under the empty name.

use cairn_client::proto::health::health_check_response::ServingStatus;
use cairn_client::proto::health::health_server::Health;
use cairn_client::proto::health::{
    HealthCheckRequest, HealthCheckResponse, HealthListRequest, HealthListResponse,
};
use futures::StreamExt;
use tokio::sync::watch;
use tokio_stream::wrappers::WatchStream;
use tonic::{Response, Status};

use super::Outgoing;
use crate::handle::MemberStatus;

/// Implements `grpc.health.v1.Health`.
#[derive(Debug)]
pub(super) struct HealthService(pub(super) watch::Receiver<bool>, pub(super) watch::Receiver<MemberStatus>);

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
        Ok(Response::new(response(*self.0.borrow())))
    }

    async fn list(
        &self,
        _: tonic::Request<HealthListRequest>,
    ) -> Result<Response<HealthListResponse>, Status> {
        Ok(Response::new(HealthListResponse {
            statuses: [(String::new(), response(*self.0.borrow()))].into(),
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
        let serving = WatchStream::new(self.0.clone()).take_while(|serving| std::future::ready(*serving));
        let mut status = self.1.clone();
        let stopped = async move { status.wait_for(|status| status.stop_reason.is_some()).await.is_ok() };
        let serving = serving.take_until(Box::pin(stopped));
        let responses = serving.chain(futures::stream::iter([false])).map(|serving| Ok(response(serving)));
        Ok(Response::new(Box::pin(responses)))
    }
}
