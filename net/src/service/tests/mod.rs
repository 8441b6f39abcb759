//! Tests of the services over a real connection, with a fake member behind the handle.

mod member;
mod recipes;
mod records;
mod referrals;
mod streams;
mod unary;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::api::{RangeRequest, RangeResponse};
use cairn_core::error::Error;
use cairn_core::mvcc::StoreView;
use cairn_core::types::{KeyValue, MemberId, Term};
use tokio::sync::watch;
use tonic::transport::{Channel, Endpoint};

use self::member::FakeMember;
use self::records::Recorder;
use super::ServerInfo;
use crate::admit::auth::{AuthOptions, Authenticator};
use crate::api::Api;
use crate::dispatch::handle::MemberStatus;
use crate::listener::{Listener, ListenerOptions, Serving, SocketOptions};
use crate::respond::Reports;
use crate::respond::budget::Budget;
use crate::respond::views::{Export, Views};
use crate::routes::Grpc;

const MAX_REQUEST_BYTES: usize = 4096;
/// A multiple of 512, because etcd's client would otherwise not find the trailing digest.
const SNAPSHOT_BYTES: usize = 102_400;

/// A served fake member, with a client channel and the controls for the test.
struct Served {
    channel: Channel,
    member: Arc<FakeMember>,
    status: watch::Sender<MemberStatus>,
    serving: watch::Sender<bool>,
    calls: Arc<Recorder>,
    address: SocketAddr,
    _listening: Serving,
}

/// Reads the fake member's keys; the view itself lacks them.
struct FakeViews(Arc<FakeMember>);

impl Views for FakeViews {
    fn range(&self, _: &StoreView, request: &RangeRequest) -> Result<RangeResponse, Error> {
        Ok(self.0.read(request))
    }

    fn slice(
        &self,
        _: &StoreView,
        request: &RangeRequest,
        rows_max: usize,
        bytes_max: usize,
    ) -> Result<Vec<KeyValue>, Error> {
        let mut rows = self.0.read(&RangeRequest { limit: 0, ..request.clone() }).kvs;
        rows.truncate(rows_max.min(bytes_max / 300));
        Ok(rows)
    }

    fn export(&self, _: StoreView) -> std::io::Result<Export> {
        Ok((SNAPSHOT_BYTES as u64, Box::new(std::io::Cursor::new(snapshot()))))
    }
}

fn snapshot() -> Vec<u8> {
    (0..SNAPSHOT_BYTES).map(|at| (at % 251) as u8).collect()
}

fn healthy() -> MemberStatus {
    MemberStatus {
        cluster_id: 11,
        member_id: MemberId(22),
        leader: MemberId(22),
        term: Term(3),
        cluster_version: "3.7.0".into(),
        ..MemberStatus::default()
    }
}

/// The services of a healthy fake member, with the controls for the test.
struct Services {
    grpc: Grpc,
    member: Arc<FakeMember>,
    status: watch::Sender<MemberStatus>,
    serving: watch::Sender<bool>,
    calls: Arc<Recorder>,
}

fn member() -> Services {
    let (status, watch_status) = watch::channel(healthy());
    let (serving, watch_serving) = watch::channel(true);
    let member = Arc::new(FakeMember::default());
    let calls = Arc::new(Recorder::default());
    let handle = member.handle(watch_status);
    let info = ServerInfo {
        api_version: "3.7.1".into(),
        storage_version: "3.7.0".into(),
        max_request_bytes: MAX_REQUEST_BYTES,
        election_timeout: Duration::from_millis(5),
        budget: Budget::new(1 << 20),
        views: Arc::new(FakeViews(member.clone())),
        serving: watch_serving,
        auth: Arc::new(Authenticator::new(AuthOptions { bcrypt_cost: 4, ..AuthOptions::default() })),
        reports: Reports {
            metrics: calls.clone(),
            slow_after: Duration::ZERO,
            log: calls.clone(),
            tracer: None,
        },
    };
    let admission = crate::admit::Admission::new(handle, info.auth.clone(), None, None);
    let grpc = Grpc::Api(Api::new(admission, info));
    Services { grpc, member, status, serving, calls }
}

async fn serve() -> Served {
    let Services { grpc, member, status, serving, calls } = member();
    let listener = Listener::bind("http://127.0.0.1:0", &SocketOptions::default()).unwrap();
    let address = listener.local_addr().unwrap();
    let _listening = listener.serve(axum::Router::new(), grpc, ListenerOptions::for_test()).unwrap();
    let channel = Endpoint::from_shared(format!("http://{address}")).unwrap().connect().await.unwrap();
    Served { channel, member, status, serving, calls, address, _listening }
}

/// Wraps `message` in a request that requires a leader.
fn requiring_leader<T>(message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.metadata_mut().insert("hasleader", "true".parse().unwrap());
    request
}
