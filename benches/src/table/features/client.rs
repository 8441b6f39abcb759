//! The clients that perform the operations of a load.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_client::http1::{self, Reply};
use cairn_client::method::Method;
use cairn_client::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use cairn_client::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use cairn_client::proto::etcdserverpb::watch_client::WatchClient;
use cairn_client::proto::etcdserverpb::watch_request::RequestUnion;
use cairn_client::proto::etcdserverpb::{
    DeleteRangeRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, RangeRequest, RangeResponse,
    TxnRequest, TxnResponse, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use cairn_client::proto::v3electionpb::{CampaignRequest, CampaignResponse, ResignRequest};
use futures::future::try_join_all;
use http::header::CONTENT_TYPE;
use http_body_util::Full;
use prost::Message;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Status, Streaming};

use super::requests::{absent, key, list, prefix, put_op, range_op};
use super::scene::Scene;
use super::watchers::{create, only_deletions};
use crate::connection::{Connection, connect};
use crate::drive::{Plan, Worker, drive};
use crate::error::BenchError;
use crate::frames::grpc_message;
use crate::maintenance::snapshot;
use crate::session::{ConnectWorker, LeaseWorker};

/// One operation of one client.
#[derive(Clone, Copy)]
pub(super) struct Turn<'a> {
    pub(super) scene: &'a Scene,
    pub(super) number: u64,
    client: u64,
}

impl Turn<'_> {
    /// Returns this operation's key of a kind.
    pub(super) fn key(self, kind: &str) -> Bytes {
        self.scene.key(kind, self.number)
    }

    /// Returns this operation's lease.
    pub(super) fn lease(self) -> i64 {
        self.scene.leases[self.number as usize % self.scene.leases.len()]
    }

    /// Returns the lease that only this client uses.
    pub(super) fn session(self) -> i64 {
        self.scene.leases[self.client as usize % self.scene.leases.len()]
    }
}

/// Builds the request of an operation.
pub(super) type Build<T> = Arc<dyn Fn(Turn<'_>) -> T + Send + Sync>;

/// An operation.
#[derive(Clone)]
pub(super) enum Op {
    /// gRPC calls with one message each, in turn.
    Calls(Vec<(Method, Build<Vec<u8>>)>),
    /// A request over the client's own HTTP/1.1 connection.
    Http(Build<HttpRequest>),
    /// A list of a kind, in pages of this many keys.
    Pages(&'static str, i64),
    /// A renewal on the client's own stream. etcd's proxy would delay a second renewal of the same lease for a third of its TTL.
    Renewal,
    /// The renewals of all leases, sent together on one stream.
    AllRenewals,
    /// A progress request on the client's own stream, which has one watcher.
    Progress,
    /// A stream that is closed when its watcher is confirmed.
    ShortWatch,
    /// A new connection with one get.
    Connect,
    /// A lock and its release, built from transactions and watches as in etcd's clients.
    Mutex,
    /// A campaign and a resignation.
    Campaign,
    Snapshot,
}

/// A request of an HTTP API.
pub(super) struct HttpRequest {
    pub(super) method: http::Method,
    pub(super) path: String,
    pub(super) content_type: &'static str,
    pub(super) body: String,
}

impl HttpRequest {
    pub(super) fn get(path: String) -> Self {
        Self { method: http::Method::GET, path, content_type: "text/plain", body: String::new() }
    }

    pub(super) fn json(route: &str, body: String) -> Self {
        Self {
            method: http::Method::POST,
            path: format!("/v3/{route}"),
            content_type: "application/json",
            body,
        }
    }
}

/// An HTTP/1.1 connection.
pub(super) struct Http(http1::Connection<Full<Bytes>>);

impl Http {
    pub(super) async fn open(scene: &Scene, client: u64) -> Result<Self, BenchError> {
        let endpoint = scene.endpoint(client);
        let opened = http1::Connection::open(&scene.access.dialer, endpoint).await;
        opened
            .map(Self)
            .map_err(|error| BenchError::Connect { endpoint: endpoint.to_owned(), text: error.into() })
    }

    /// Returns a successful response whose body is still unread.
    pub(super) async fn send(&mut self, request: HttpRequest) -> Result<Reply, Status> {
        let HttpRequest { method, path, content_type, body } = request;
        let request = http::Request::builder().method(method).uri(&path).header(CONTENT_TYPE, content_type);
        let request = request.body(body.into()).expect("the paths of the loads are valid");
        match self.0.send(request).await.map_err(Status::unavailable)? {
            reply if reply.status() < 300 => Ok(reply),
            reply => Err(Status::unknown(format!("{path} has the status {}", reply.status()))),
        }
    }

    /// Sends a request, and discards the response's body.
    pub(super) async fn fetch(&mut self, request: HttpRequest) -> Result<(), Status> {
        let mut reply = self.send(request).await?;
        while reply.part().await.map_err(Status::unavailable)?.is_some() {}
        Ok(())
    }
}

/// A watch stream with one watcher. Dropping it closes the stream.
struct Watch {
    requests: mpsc::UnboundedSender<WatchRequest>,
    responses: Streaming<WatchResponse>,
}

impl Watch {
    async fn open(connection: &Connection, request: WatchCreateRequest) -> Result<Self, Status> {
        let (requests, outgoing) = mpsc::unbounded_channel();
        requests.send(create(request)).expect("the receiver is still in scope");
        let opened = WatchClient::new(connection.clone()).watch(UnboundedReceiverStream::new(outgoing)).await;
        let mut watch = Self { requests, responses: opened?.into_inner() };
        watch.receive().await.map(|()| watch)
    }

    async fn receive(&mut self) -> Result<(), Status> {
        match self.responses.message().await? {
            Some(response) if !response.canceled => Ok(()),
            other => Err(Status::aborted(format!("the watch has ended: {other:?}"))),
        }
    }

    async fn request_progress(&mut self) -> Result<(), Status> {
        let request =
            WatchRequest { request_union: Some(RequestUnion::ProgressRequest(WatchProgressRequest {})) };
        self.requests.send(request).map_err(|_| Status::aborted("the watch has ended"))?;
        self.receive().await
    }
}

/// An operation, with the connection or the stream that its client keeps.
enum Session {
    Calls(Vec<(Method, Build<Vec<u8>>)>),
    Http(Build<HttpRequest>, Http),
    Pages(&'static str, i64),
    Renewal(LeaseWorker),
    AllRenewals,
    Progress(Watch),
    ShortWatch(Connection),
    Connect(ConnectWorker),
    Mutex(Connection),
    Campaign,
    Snapshot(Connection),
}

struct Client {
    scene: Arc<Scene>,
    number: u64,
    session: Session,
    pause: Duration,
}

/// The clients of a load, with their connections and streams open.
#[derive(Default)]
pub(super) struct Clients(Vec<Client>);

impl Clients {
    pub(super) async fn open(
        scene: &Arc<Scene>,
        op: &Op,
        clients: usize,
        pause: Duration,
    ) -> Result<Self, BenchError> {
        // No two clients may share a session's lease.
        let clients = if scene.leases.len() > 1 { clients.min(scene.leases.len()) } else { clients };
        try_join_all((0..clients as u64).map(|number| Client::open(scene, op, number, pause))).await.map(Self)
    }

    /// Performs `count` operations, and fails if one of them does.
    pub(super) async fn run(self, count: u64) -> Result<(), BenchError> {
        let (runtime, plan) = (Handle::current(), Plan { total: Some(count), duration: None, rate: None });
        drive(self.0, |_| &runtime, plan).await.checked().map(drop)
    }
}

impl Client {
    async fn open(scene: &Arc<Scene>, op: &Op, number: u64, pause: Duration) -> Result<Self, BenchError> {
        let stream = || connect(scene.endpoint(number), &scene.access);
        let session = match op.clone() {
            Op::Calls(calls) => Session::Calls(calls),
            Op::Http(build) => Session::Http(build, Http::open(scene, number).await?),
            Op::Pages(kind, limit) => Session::Pages(kind, limit),
            Op::Renewal => Session::Renewal(LeaseWorker::open(stream().await?, 600).await?),
            Op::AllRenewals => Session::AllRenewals,
            Op::Progress => {
                let watch = Watch::open(&stream().await?, watch_key(key("quiet", number))).await;
                Session::Progress(watch.map_err(BenchError::prepare("opening a watch stream"))?)
            }
            Op::ShortWatch => Session::ShortWatch(stream().await?),
            Op::Connect => {
                Session::Connect(ConnectWorker::new(scene.endpoint(number).to_owned(), scene.access.clone()))
            }
            Op::Mutex => Session::Mutex(stream().await?),
            Op::Campaign => Session::Campaign,
            Op::Snapshot => Session::Snapshot(stream().await?),
        };
        Ok(Self { scene: scene.clone(), number, session, pause })
    }
}

fn watch_key(key: Bytes) -> WatchCreateRequest {
    WatchCreateRequest { key, ..WatchCreateRequest::default() }
}

impl Worker for Client {
    async fn operate(&mut self, number: u64) -> Result<(), Status> {
        let turn = Turn { scene: &self.scene, number, client: self.number };
        match &mut self.session {
            Session::Calls(calls) => {
                for (method, build) in &*calls {
                    turn.scene.link(turn.client).call_framed(method.row().path, build(turn)).await?;
                }
            }
            Session::Http(build, http) => http.fetch(build(turn)).await?,
            Session::Pages(kind, limit) => turn.read_pages(kind, *limit).await?,
            Session::Renewal(stream) => stream.renew(turn.lease()).await?,
            Session::AllRenewals => turn.renew_all().await?,
            Session::Progress(watch) => watch.request_progress().await?,
            Session::ShortWatch(connection) => {
                drop(Watch::open(connection, watch_key(turn.key("quiet"))).await?)
            }
            Session::Connect(connect) => connect.operate(number).await?,
            Session::Mutex(connection) => turn.lock_and_unlock(connection).await?,
            Session::Campaign => turn.campaign_and_resign().await?,
            Session::Snapshot(connection) => {
                snapshot(MaintenanceClient::new(connection.clone())).await?;
            }
        }
        if !self.pause.is_zero() {
            tokio::time::sleep(self.pause).await;
        }
        Ok(())
    }
}

impl Turn<'_> {
    async fn call<M: Message + Default>(self, method: Method, request: &impl Message) -> Result<M, Status> {
        self.scene.link(self.client).request(method.row().path, request).await
    }

    async fn read_pages(self, kind: &str, limit: i64) -> Result<(), Status> {
        let mut request = RangeRequest { limit, revision: self.scene.revision, ..list(kind) };
        loop {
            let page: RangeResponse = self.call(Method::Range, &request).await?;
            let Some(last) = page.kvs.last().filter(|_| page.more) else { return Ok(()) };
            request.key = [&last.key[..], b"\0"].concat().into();
        }
    }

    async fn renew_all(self) -> Result<(), Status> {
        let requests =
            self.scene.leases.iter().flat_map(|&id| grpc_message(&LeaseKeepAliveRequest { id })).collect();
        let (sender, mut responses) = mpsc::unbounded_channel();
        let receive = move |bytes| drop(sender.send(LeaseKeepAliveResponse::decode(bytes)));
        self.scene.link(self.client).subscribe_framed(
            Method::LeaseKeepAlive.row().path,
            requests,
            receive,
        )?;
        for _ in &self.scene.leases {
            match responses.recv().await {
                Some(Ok(response)) if response.ttl > 0 => {}
                other => return Err(Status::aborted(format!("a lease was not renewed: {other:?}"))),
            }
        }
        Ok(())
    }

    async fn lock_and_unlock(self, connection: &Connection) -> Result<(), Status> {
        let own = Bytes::from([&prefix("mutex")[..], format!("{:x}", self.session()).as_bytes()].concat());
        let by_age = |order: SortOrder, max_create_revision| RangeRequest {
            sort_target: SortTarget::Create.into(),
            sort_order: order.into(),
            limit: 1,
            max_create_revision,
            ..list("mutex")
        };
        let success =
            vec![put_op(own.clone(), Bytes::new(), self.session()), range_op(by_age(SortOrder::Ascend, 0))];
        let join = TxnRequest { compare: vec![absent(own.clone())], success, failure: Vec::new() };
        let joined = self.call::<TxnResponse>(Method::Txn, &join).await?.header.unwrap_or_default().revision;
        loop {
            let before: RangeResponse =
                self.call(Method::Range, &by_age(SortOrder::Descend, joined - 1)).await?;
            let Some(holder) = before.kvs.first() else { break };
            let start_revision = before.header.unwrap_or_default().revision;
            let mut request = WatchCreateRequest { start_revision, ..watch_key(holder.key.clone()) };
            only_deletions(&mut request);
            Watch::open(connection, request).await?.receive().await?;
        }
        self.call(Method::DeleteRange, &DeleteRangeRequest { key: own, ..DeleteRangeRequest::default() })
            .await
    }

    async fn campaign_and_resign(self) -> Result<(), Status> {
        let campaign =
            CampaignRequest { name: prefix("election"), lease: self.session(), value: "candidate".into() };
        let won: CampaignResponse = self.call(Method::Campaign, &campaign).await?;
        self.call(Method::Resign, &ResignRequest { leader: won.leader }).await
    }
}
