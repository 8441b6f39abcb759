//! A blocking gRPC client for one member, which logs in whenever the member requires it.
//!
//! Elections and timeouts are normal on a loaded host, so [`Client::call`] repeats a request until the member
//! accepts or rejects it. A write may therefore be applied twice; the expected state is read from etcd, never
//! predicted.

use std::cell::RefCell;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use cairn_client::proto::etcdserverpb as pb;
use cairn_client::proto::mvccpb::Event;
use cairn_e2e::comparison::{self, Message};
use cairn_harness::{Deadline, grpc};
use pb::maintenance_client::MaintenanceClient;
use prost::{Message as _, Name as _};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::{Code, Status};

use crate::migration::site::ROOT;

const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(200);

pub(super) static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| Runtime::new().unwrap());

/// Repeats an attempt until it succeeds. Panics with the last error after a minute.
pub(super) fn retry<T>(what: &str, mut attempt: impl FnMut() -> Result<T, String>) -> T {
    let (start, mut pause) = (Instant::now(), Duration::from_millis(20));
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(error) => assert!(start.elapsed() < RETRY_TIMEOUT, "timeout: {what}: {error}"),
        }
        std::thread::sleep(pause);
        pause = RETRY_PAUSE_MAX.min(pause * 2);
    }
}

pub(crate) struct Client {
    url: String,
    connection: comparison::Client,
    login: pb::AuthenticateRequest,
    token: RefCell<String>,
}

impl Client {
    /// Creates a client that acts as `root` and connects on its first request.
    pub(crate) fn new(url: String) -> Self {
        let _runtime = RUNTIME.enter();
        let connection = comparison::Client::new(&url, ATTEMPT_TIMEOUT);
        let (name, password) = ROOT.split_once(':').unwrap();
        let login = pb::AuthenticateRequest { name: name.into(), password: password.into() };
        Self { url, connection, login, token: RefCell::default() }
    }

    pub(crate) fn as_user(&self, login: pb::AuthenticateRequest) -> Self {
        Self { url: self.url.clone(), connection: self.connection.clone(), login, token: RefCell::default() }
    }

    /// Sends a request that the member must accept.
    pub(crate) fn must<R: Rpc>(&self, request: R) -> R::Response {
        let response = self.call(request.clone());
        response.unwrap_or_else(|error| panic!("{} refused {}: {error}", self.url, request.describe()))
    }

    /// Returns the response, or the message with which the member rejected the request.
    pub(crate) fn call<R: Rpc>(&self, request: R) -> Result<R::Response, String> {
        RUNTIME.block_on(self.call_async(request)).map_err(|status| status.message().to_owned())
    }

    pub(super) async fn call_async<R: Rpc>(&self, request: R) -> Result<R::Response, Status> {
        let deadline = Deadline::after(RETRY_TIMEOUT);
        loop {
            match self.attempt_async(request.clone()).await {
                Err(status) if is_transient(&status) => {
                    let what = format!("{:.300} at {}: {status}", request.describe(), self.url);
                    deadline.pause_async(what).await.unwrap();
                }
                result => return result,
            }
        }
    }

    /// Makes one attempt, and logs in if the member requires it.
    pub(crate) fn attempt<R: Rpc>(&self, request: R) -> Result<R::Response, Status> {
        RUNTIME.block_on(self.attempt_async(request))
    }

    /// Sends puts concurrently to a member without a quorum, and abandons them.
    pub(super) fn abandon(&self, puts: Vec<pb::PutRequest>) {
        RUNTIME.block_on(async {
            let sent: JoinSet<_> = puts.into_iter().map(|put| put.send(self.with_token())).collect();
            let _ = timeout(Duration::from_millis(300), sent.join_all()).await;
        });
    }

    async fn attempt_async<R: Rpc>(&self, request: R) -> Result<R::Response, Status> {
        match self.send(request.clone()).await {
            Err(status) if needs_login(&status) => self.token.take(),
            result => return result,
        };
        match self.send(self.login.clone()).await {
            Ok(response) => *self.token.borrow_mut() = response.token,
            Err(status) if status.message().contains("not enabled") => {}
            Err(status) => return Err(status),
        }
        self.send(request).await
    }

    async fn send<R: Rpc>(&self, request: R) -> Result<R::Response, Status> {
        let response = timeout(ATTEMPT_TIMEOUT, request.send(self.with_token())).await;
        response.unwrap_or_else(|_| Err(Status::deadline_exceeded("no response")))
    }

    fn with_token(&self) -> comparison::Client {
        self.connection.with_token(&self.token.borrow())
    }
}

fn needs_login(status: &Status) -> bool {
    let texts =
        ["user name is empty", "invalid auth token", "revision of auth store is old", "in header is old"];
    texts.iter().any(|text| status.message().contains(text))
}

fn is_transient(status: &Status) -> bool {
    let texts = ["transport error", "proposal dropped", "deadline exceeded", "not a primary lessor"];
    matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled)
        || texts.iter().any(|text| status.message().contains(text))
        || needs_login(status)
}

/// A request type together with its gRPC method.
pub(crate) trait Rpc: Clone + std::fmt::Debug {
    type Response;

    async fn send(self, client: comparison::Client) -> Result<Self::Response, Status>;

    fn describe(&self) -> String {
        format!("{self:?}")
    }
}

impl Rpc for Message {
    type Response = Self;

    async fn send(self, client: comparison::Client) -> Result<Self, Status> {
        client.send(&self).await
    }

    fn describe(&self) -> String {
        format!("{} {self}", self.descriptor.name())
    }
}

macro_rules! unary {
    ($($request:ident -> $response:ident;)*) => {$(
        impl Rpc for pb::$request {
            type Response = pb::$response;

            async fn send(self, client: comparison::Client) -> Result<pb::$response, Status> {
                client.send_encoded(Self::NAME, self.encode_to_vec()).await
            }
        }
    )*};
}

unary! {
    RangeRequest -> RangeResponse;
    PutRequest -> PutResponse;
    DeleteRangeRequest -> DeleteRangeResponse;
    LeaseGrantRequest -> LeaseGrantResponse;
    LeaseRevokeRequest -> LeaseRevokeResponse;
    LeaseLeasesRequest -> LeaseLeasesResponse;
    LeaseTimeToLiveRequest -> LeaseTimeToLiveResponse;
    MemberAddRequest -> MemberAddResponse;
    MemberRemoveRequest -> MemberRemoveResponse;
    MemberUpdateRequest -> MemberUpdateResponse;
    MemberPromoteRequest -> MemberPromoteResponse;
    MemberListRequest -> MemberListResponse;
    StatusRequest -> StatusResponse;
    AlarmRequest -> AlarmResponse;
    HashKvRequest -> HashKvResponse;
    DefragmentRequest -> DefragmentResponse;
    MoveLeaderRequest -> MoveLeaderResponse;
    AuthenticateRequest -> AuthenticateResponse;
    AuthUserListRequest -> AuthUserListResponse;
}

impl Rpc for pb::SnapshotRequest {
    type Response = Vec<u8>;

    async fn send(self, client: comparison::Client) -> Result<Vec<u8>, Status> {
        let request = grpc::with_token(self, &client.token);
        let mut stream = MaintenanceClient::new(client.channel).snapshot(request).await?.into_inner();
        let mut file = Vec::new();
        while let Some(part) = stream.message().await? {
            file.extend_from_slice(&part.blob);
        }
        Ok(file)
    }
}

/// Requests the events of all keys between two revisions, inclusive.
#[derive(Clone, Copy, Debug)]
pub(super) struct History {
    pub(super) first: i64,
    pub(super) last: i64,
}

impl Rpc for History {
    type Response = Vec<Event>;

    async fn send(self, client: comparison::Client) -> Result<Vec<Event>, Status> {
        let Self { first, last } = self;
        let (key, range_end) = ("\0".into(), "\0".into());
        let create = pb::WatchCreateRequest { key, range_end, start_revision: first, ..Default::default() };
        let (created, mut stream) = grpc::watch(&client.channel, create, &client.token).await?;
        if created.canceled {
            return Err(Status::aborted(format!("the watch was refused: {created:?}")));
        }
        let mut events: Vec<Event> = Vec::new();
        while events.last().map_or(first - 1, |event| event.kv.as_ref().unwrap().mod_revision) < last {
            match stream.message().await? {
                Some(response) if !response.canceled => events.extend(response.events),
                end => return Err(Status::aborted(format!("the watch ended: {end:?}"))),
            }
        }
        Ok(events)
    }
}
