//! Load clients for lease renewals, locks and new connections.

use cairn_client::proto::etcdserverpb::kv_client::KvClient;
use cairn_client::proto::etcdserverpb::lease_client::LeaseClient;
use cairn_client::proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, RangeRequest,
};
use cairn_client::proto::v3lockpb::lock_client::LockClient;
use cairn_client::proto::v3lockpb::{LockRequest, UnlockRequest};
use cairn_core::rng::Rng;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use crate::connection::{Access, Connection, READY, connect};
use crate::drive::Worker;
use crate::error::BenchError;
use crate::workload::Keys;

/// A client that connects, reads one key and disconnects.
#[derive(Debug)]
pub struct ConnectWorker {
    endpoint: String,
    access: Access,
}

impl ConnectWorker {
    /// Creates a client for `endpoint`.
    pub fn new(endpoint: String, access: Access) -> Self {
        Self { endpoint, access }
    }
}

impl Worker for ConnectWorker {
    async fn operate(&mut self, _: u64) -> Result<(), Status> {
        let connected = connect(&self.endpoint, &self.access).await;
        let connection = connected.map_err(|error| Status::unavailable(error.to_string()))?;
        let range = RangeRequest { key: READY.into(), serializable: true, ..RangeRequest::default() };
        KvClient::new(connection).range(range).await.map(drop)
    }
}

/// A client that renews one lease on one stream.
#[derive(Debug)]
pub struct LeaseWorker {
    id: i64,
    requests: mpsc::Sender<LeaseKeepAliveRequest>,
    responses: Streaming<LeaseKeepAliveResponse>,
}

impl LeaseWorker {
    /// Grants the lease and opens the keepalive stream.
    ///
    /// # Errors
    /// One of the requests fails.
    pub async fn open(channel: Connection, ttl: i64) -> Result<Self, BenchError> {
        let mut client = LeaseClient::new(channel);
        let grant = LeaseGrantRequest { ttl, id: 0 };
        let granted = client.lease_grant(grant).await.map_err(BenchError::prepare("granting a lease"))?;
        let id = granted.into_inner().id;
        let (requests, outgoing) = mpsc::channel(4);
        // etcd sends the stream's response headers only with the first response.
        let first = requests.send(LeaseKeepAliveRequest { id }).await;
        first.expect("the receiver is still in scope");
        let opened = client.lease_keep_alive(ReceiverStream::new(outgoing)).await;
        let responses = opened.map_err(BenchError::prepare("opening a keepalive stream"))?.into_inner();
        let mut worker = Self { id, requests, responses };
        worker.receive().await.map_err(BenchError::prepare("keeping a lease alive"))?;
        Ok(worker)
    }

    /// Renews any lease on this client's stream.
    pub(crate) async fn renew(&mut self, id: i64) -> Result<(), Status> {
        let sent = self.requests.send(LeaseKeepAliveRequest { id }).await;
        sent.map_err(|_| Status::unavailable("the keepalive stream ended"))?;
        self.receive().await
    }

    async fn receive(&mut self) -> Result<(), Status> {
        match self.responses.message().await? {
            Some(response) if response.ttl > 0 => Ok(()),
            Some(_) => Err(Status::not_found("the lease has expired")),
            None => Err(Status::unavailable("the keepalive stream ended")),
        }
    }
}

impl Worker for LeaseWorker {
    async fn operate(&mut self, _: u64) -> Result<(), Status> {
        self.renew(self.id).await
    }
}

/// A client that acquires and releases locks.
#[derive(Debug)]
pub struct LockWorker {
    locks: LockClient<Connection>,
    lease: i64,
    keys: Keys,
    rng: Rng,
}

impl LockWorker {
    /// Grants the lease that the client's locks are attached to.
    ///
    /// # Errors
    /// The server rejects the grant.
    pub async fn open(channel: Connection, keys: Keys, rng: Rng) -> Result<Self, BenchError> {
        let grant = LeaseGrantRequest { ttl: 600, id: 0 };
        let granted = LeaseClient::new(channel.clone()).lease_grant(grant).await;
        let lease = granted.map_err(BenchError::prepare("granting a lease"))?.into_inner().id;
        Ok(Self { locks: LockClient::new(channel), lease, keys, rng })
    }
}

impl Worker for LockWorker {
    async fn operate(&mut self, operation: u64) -> Result<(), Status> {
        let name = self.keys.key(self.keys.pick(&mut self.rng, operation));
        let key = self.locks.lock(LockRequest { name, lease: self.lease }).await?.into_inner().key;
        self.locks.unlock(UnlockRequest { key }).await.map(drop)
    }
}
