//! A gRPC client that sends each request once and reports whether its outcome is known.
//!
//! The client never retries and never fails over, because that would hide the behaviour under test.
//! [`Outcome::Refused`] is reserved for errors after which a write certainly has no effect. Every other error is
//! [`Outcome::Unknown`], even if closer inspection could prove more.

use std::time::Duration;

use cairn_client::dial::Dialer;
use cairn_client::proto::v3lockpb::lock_client::LockClient;
use cairn_client::proto::v3lockpb::{LockRequest, LockResponse};
use cairn_client::proto::{etcdserverpb as pb, mvccpb};
use cairn_core::types::prefix_end;
use pb::cluster_client::ClusterClient;
use pb::kv_client::KvClient;
use pb::lease_client::LeaseClient;
use pb::maintenance_client::MaintenanceClient;
use pb::watch_client::WatchClient;
use tokio_stream::StreamExt as _;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};

use crate::error::Context as _;
use crate::{Deadline, Error, Result, TIMEOUT, grpc};

/// The usual timeout of a request, which the clients of a [`crate::Cluster`] have.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The largest message. A range over a million keys must fit.
const MESSAGE_BYTES_MAX: usize = 1 << 30;
/// The pause between two attempts of [`retry`].
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The result of a request's only attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome<T> {
    /// The request succeeded.
    Ok(T),
    /// The member rejected the request. A write has no effect.
    Refused(String),
    /// A write may have taken effect, or may still take effect later.
    Unknown(String),
}

impl<T> Outcome<T> {
    /// Returns the response if the request succeeded.
    pub fn ok(self) -> Option<T> {
        match self {
            Outcome::Ok(value) => Some(value),
            Outcome::Refused(_) | Outcome::Unknown(_) => None,
        }
    }

    /// Converts the response if the request succeeded.
    pub fn map<U>(self, convert: impl FnOnce(T) -> U) -> Outcome<U> {
        match self {
            Outcome::Ok(value) => Outcome::Ok(convert(value)),
            Outcome::Refused(error) => Outcome::Refused(error),
            Outcome::Unknown(error) => Outcome::Unknown(error),
        }
    }

    /// Returns the response of a request that must succeed.
    ///
    /// # Errors
    /// The request failed. The message starts with `what`.
    pub fn or_fail(self, what: &str) -> Result<T> {
        match self {
            Outcome::Ok(value) => Ok(value),
            Outcome::Refused(error) => Err(Error::new(format!("{what}: refused: {error}"))),
            Outcome::Unknown(error) => Err(Error::new(format!("{what}: unknown outcome: {error}"))),
        }
    }
}

impl<T> From<Status> for Outcome<T> {
    fn from(status: Status) -> Self {
        let message = format!("{:?}: {}", status.code(), status.message());
        match status.code() {
            // tonic derives a code from a broken connection too, such as ResourceExhausted from a GOAWAY frame.
            _ if std::error::Error::source(&status).is_some() => Outcome::Unknown(message),
            Code::InvalidArgument
            | Code::FailedPrecondition
            | Code::OutOfRange
            | Code::PermissionDenied
            | Code::Unauthenticated
            | Code::Unimplemented
            | Code::NotFound
            | Code::ResourceExhausted => Outcome::Refused(message),
            _ => Outcome::Unknown(message),
        }
    }
}

/// Repeats a request until it succeeds, for errors that clear on their own.
///
/// For example, the strict reconfiguration check rejects a membership change while a peer connection is younger than
/// five seconds, and a learner can be promoted only after it has caught up.
///
/// # Errors
/// The request still fails after [`TIMEOUT`]. The message contains the last error.
pub async fn retry<T, F>(what: &str, mut attempt: impl FnMut() -> F) -> Result<T>
where
    F: Future<Output = Outcome<T>>,
{
    let deadline = Deadline::after(TIMEOUT);
    loop {
        match attempt().await {
            Outcome::Ok(value) => return Ok(value),
            failed if deadline.elapsed() > TIMEOUT => return failed.or_fail(what),
            Outcome::Refused(_) | Outcome::Unknown(_) => tokio::time::sleep(RETRY_INTERVAL).await,
        }
    }
}

/// A connection to one member. Clones share the connection.
#[derive(Clone, Debug)]
pub struct Client {
    /// The member's client URL.
    pub url: String,
    channel: Channel,
    timeout: Duration,
}

impl Client {
    /// Creates a client whose requests fail after `timeout`. The client connects on first use.
    ///
    /// # Panics
    /// If `url` is not a URL.
    pub fn new(url: &str, timeout: Duration) -> Self {
        let endpoint = grpc::endpoint(url).connect_timeout(Duration::from_millis(500)).tcp_nodelay(true);
        Self { url: url.to_owned(), channel: endpoint.connect_lazy(), timeout }
    }

    /// Like [`Self::new`], with the TLS settings of `dialer`. Waits for the first connection.
    ///
    /// # Errors
    /// The member accepts no connection within [`TIMEOUT`].
    pub async fn connect(dialer: &Dialer, url: &str, timeout: Duration) -> Result<Self> {
        let deadline = Deadline::after(TIMEOUT);
        loop {
            match dialer.channel(url, |endpoint| endpoint.connect_timeout(Duration::from_secs(1))).await {
                Ok(channel) => return Ok(Self { url: url.to_owned(), channel, timeout }),
                Err(why) => deadline.pause_async(format!("a connection to {url}: {why}")).await?,
            }
        }
    }

    /// Returns a client on the same connection with another timeout.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout, ..self.clone() }
    }

    /// Like [`Self::new`], with small HTTP/2 windows, so that the server soon notices when the client stops reading.
    ///
    /// # Panics
    /// If `url` is not a URL.
    pub fn with_small_windows(url: &str, timeout: Duration) -> Self {
        let endpoint =
            grpc::endpoint(url).initial_stream_window_size(65_535).initial_connection_window_size(65_535);
        Self { url: url.to_owned(), channel: endpoint.connect_lazy(), timeout }
    }

    fn kv(&self) -> KvClient<Channel> {
        let client = KvClient::new(self.channel.clone());
        client.max_decoding_message_size(MESSAGE_BYTES_MAX).max_encoding_message_size(MESSAGE_BYTES_MAX)
    }

    fn lease(&self) -> LeaseClient<Channel> {
        LeaseClient::new(self.channel.clone())
    }

    fn cluster(&self) -> ClusterClient<Channel> {
        ClusterClient::new(self.channel.clone())
    }

    fn maintenance(&self) -> MaintenanceClient<Channel> {
        MaintenanceClient::new(self.channel.clone())
    }

    /// Writes a key.
    pub async fn put(&self, key: &str, value: &str) -> Outcome<pb::PutResponse> {
        self.put_leased(key, value, 0).await
    }

    /// Writes a key and attaches it to a lease.
    pub async fn put_leased(&self, key: &str, value: &str, lease: i64) -> Outcome<pb::PutResponse> {
        self.put_with(pb::PutRequest { lease, ..put_request(key, value) }).await
    }

    /// Sends a put request.
    pub async fn put_with(&self, request: pb::PutRequest) -> Outcome<pb::PutResponse> {
        self.attempt(self.kv().put(request)).await
    }

    /// Waits for a lock of the lock service.
    pub async fn lock(&self, name: &str, lease: i64) -> Outcome<LockResponse> {
        let request = LockRequest { name: name.to_owned().into(), lease };
        self.attempt(LockClient::new(self.channel.clone()).lock(request)).await
    }

    /// Sends a range request.
    pub async fn range(&self, request: pb::RangeRequest) -> Outcome<pb::RangeResponse> {
        self.attempt(self.kv().range(request)).await
    }

    /// Reads one key linearizably.
    pub async fn read(&self, key: &str) -> Outcome<pb::RangeResponse> {
        self.range(pb::RangeRequest { key: key.to_owned().into(), ..Default::default() }).await
    }

    /// Deletes every key with `prefix`.
    pub async fn delete_prefix(&self, prefix: &str) -> Outcome<pb::DeleteRangeResponse> {
        let pb::RangeRequest { key, range_end, .. } = prefix_range(prefix);
        self.delete(pb::DeleteRangeRequest { key, range_end, prev_kv: false }).await
    }

    /// Sends a delete request.
    pub async fn delete(&self, request: pb::DeleteRangeRequest) -> Outcome<pb::DeleteRangeResponse> {
        self.attempt(self.kv().delete_range(request)).await
    }

    /// Runs a transaction.
    pub async fn txn(&self, request: pb::TxnRequest) -> Outcome<pb::TxnResponse> {
        self.attempt(self.kv().txn(request)).await
    }

    /// Compacts the store and waits for the physical compaction.
    pub async fn compact(&self, revision: i64) -> Outcome<pb::CompactionResponse> {
        self.attempt(self.kv().compact(pb::CompactionRequest { revision, physical: true })).await
    }

    /// Returns the member's status.
    pub async fn status(&self) -> Outcome<pb::StatusResponse> {
        self.attempt(self.maintenance().status(pb::StatusRequest {})).await
    }

    /// Defragments the member's database.
    pub async fn defragment(&self) -> Outcome<pb::DefragmentResponse> {
        self.attempt(self.maintenance().defragment(pb::DefragmentRequest {})).await
    }

    /// Returns the hash of the member's data at `revision`.
    pub async fn hash_kv(&self, revision: i64) -> Outcome<pb::HashKvResponse> {
        self.attempt(self.maintenance().hash_kv(pb::HashKvRequest { revision })).await
    }

    /// Validates, enables or cancels a downgrade.
    pub async fn downgrade(
        &self,
        action: pb::downgrade_request::DowngradeAction,
        version: &str,
    ) -> Outcome<pb::DowngradeResponse> {
        let request = pb::DowngradeRequest { action: action.into(), version: version.to_owned() };
        self.attempt(self.maintenance().downgrade(request)).await
    }

    /// Disarms every alarm of every member.
    pub async fn disarm(&self) -> Outcome<()> {
        let disarm = async {
            let action = pb::alarm_request::AlarmAction::Deactivate.into();
            for active in self.maintenance().alarm(pb::AlarmRequest::default()).await?.into_inner().alarms {
                let request = pb::AlarmRequest { action, member_id: active.member_id, alarm: active.alarm };
                self.maintenance().alarm(request).await?;
            }
            Ok(tonic::Response::new(()))
        };
        self.attempt(disarm).await
    }

    /// Grants a lease.
    pub async fn grant(&self, ttl: i64) -> Outcome<pb::LeaseGrantResponse> {
        self.attempt(self.lease().lease_grant(pb::LeaseGrantRequest { ttl, id: 0 })).await
    }

    /// Renews a lease once and returns its TTL, which is zero if the lease has expired.
    pub async fn renew(&self, id: i64) -> Outcome<i64> {
        let renewal = async {
            let requests = tokio_stream::once(pb::LeaseKeepAliveRequest { id });
            let mut responses = self.lease().lease_keep_alive(requests).await?.into_inner();
            let response = responses.message().await?.ok_or_else(|| Status::unavailable("no response"))?;
            Ok(tonic::Response::new(response.ttl))
        };
        self.attempt(renewal).await
    }

    /// Revokes a lease.
    pub async fn revoke(&self, id: i64) -> Outcome<pb::LeaseRevokeResponse> {
        self.attempt(self.lease().lease_revoke(pb::LeaseRevokeRequest { id })).await
    }

    /// Revokes a lease if it was granted with this TTL, and returns whether it was.
    pub async fn revoke_granted_for(&self, id: i64, ttl: i64) -> Outcome<bool> {
        let revocation = async {
            let request = pb::LeaseTimeToLiveRequest { id, keys: false };
            let matches = self.lease().lease_time_to_live(request).await?.into_inner().granted_ttl == ttl;
            if matches {
                self.lease().lease_revoke(pb::LeaseRevokeRequest { id }).await?;
            }
            Ok(tonic::Response::new(matches))
        };
        self.attempt(revocation).await
    }

    /// Lists the cluster's members.
    pub async fn member_list(&self) -> Outcome<pb::MemberListResponse> {
        self.attempt(self.cluster().member_list(pb::MemberListRequest::default())).await
    }

    /// Adds a member.
    pub async fn member_add(&self, peer_url: &str, learner: bool) -> Outcome<pb::MemberAddResponse> {
        let request = pb::MemberAddRequest { peer_ur_ls: vec![peer_url.to_owned()], is_learner: learner };
        self.attempt(self.cluster().member_add(request)).await
    }

    /// Removes a member.
    pub async fn member_remove(&self, id: u64) -> Outcome<pb::MemberRemoveResponse> {
        self.attempt(self.cluster().member_remove(pb::MemberRemoveRequest { id })).await
    }

    /// Promotes a learner.
    pub async fn member_promote(&self, id: u64) -> Outcome<pb::MemberPromoteResponse> {
        self.attempt(self.cluster().member_promote(pb::MemberPromoteRequest { id })).await
    }

    /// Asks the leader to transfer its leadership.
    pub async fn move_leader(&self, target_id: u64) -> Outcome<pb::MoveLeaderResponse> {
        self.attempt(self.maintenance().move_leader(pb::MoveLeaderRequest { target_id })).await
    }

    /// Opens a watch stream and requests these watchers on it. Does not wait until the watchers are created.
    ///
    /// # Errors
    /// The stream cannot be opened.
    pub async fn watch(&self, watchers: Vec<pb::WatchCreateRequest>) -> Result<Watch> {
        let request = |create| pb::WatchRequest {
            request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)),
        };
        // The request stream stays open, because a server may end the watch when the client closes its side.
        let requests = tokio_stream::iter(watchers).map(request).chain(tokio_stream::pending());
        let mut client = WatchClient::new(self.channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX);
        Ok(Watch(client.watch(requests).await.context("open a watch stream")?.into_inner()))
    }

    /// Returns every change under `prefix` from revision `first` to revision `last`, in order.
    ///
    /// # Errors
    /// The watcher is cancelled, or the events do not arrive within [`TIMEOUT`].
    pub async fn events(&self, prefix: &str, first: i64, last: i64) -> Result<Vec<Event>> {
        let collect = async {
            let watcher = pb::WatchCreateRequest { fragment: true, ..prefix_watcher(prefix, first) };
            let mut watch = self.watch(vec![watcher]).await?;
            let mut events: Vec<Event> = Vec::new();
            while events.last().is_none_or(|event| event.revision < last) {
                let response = watch.next_events().await?;
                events.extend(response.iter().filter_map(|event| event.kv.as_ref()).map(Event::from));
            }
            Ok(events)
        };
        tokio::time::timeout(TIMEOUT, collect).await.context(format!("events up to revision {last}"))?
    }

    async fn attempt<T>(
        &self,
        call: impl Future<Output = std::result::Result<tonic::Response<T>, Status>>,
    ) -> Outcome<T> {
        match tokio::time::timeout(self.timeout, call).await {
            Ok(Ok(response)) => Outcome::Ok(response.into_inner()),
            Ok(Err(status)) => status.into(),
            Err(_) => Outcome::Unknown(format!("no response within {:?}", self.timeout)),
        }
    }
}

/// An open watch stream. Its methods have no timeout.
#[derive(Debug)]
pub struct Watch(Streaming<pb::WatchResponse>);

impl Watch {
    /// Waits for the next response.
    ///
    /// # Errors
    /// The stream fails or ends.
    pub async fn next_response(&mut self) -> Result<pb::WatchResponse> {
        self.0.message().await.context("watch stream")?.ok_or_else(|| Error::new("the watch stream ended"))
    }

    /// Waits for the next response that has events, and returns the events.
    ///
    /// # Errors
    /// The stream fails or ends, or a watcher is cancelled.
    pub async fn next_events(&mut self) -> Result<Vec<mvccpb::Event>> {
        loop {
            let response = self.next_response().await?;
            if response.canceled {
                return Err(Error::new(format!("a watcher was cancelled: {}", response.cancel_reason)));
            }
            if !response.events.is_empty() {
                return Ok(response.events);
            }
        }
    }
}

/// One version of a key, from a watch event or a range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The key.
    pub key: String,
    /// The value that was written.
    pub value: String,
    /// The revision of the write.
    pub revision: i64,
}

impl From<&mvccpb::KeyValue> for Event {
    fn from(kv: &mvccpb::KeyValue) -> Self {
        Self { key: text(&kv.key), value: text(&kv.value), revision: kv.mod_revision }
    }
}

/// Returns a request for every key with `prefix`.
pub fn prefix_range(prefix: &str) -> pb::RangeRequest {
    let (key, range_end) = (prefix.to_owned().into(), prefix_end(prefix.as_bytes()).into());
    pb::RangeRequest { key, range_end, ..Default::default() }
}

/// Returns a request for a watcher on every key with `prefix`.
pub fn prefix_watcher(prefix: &str, start_revision: i64) -> pb::WatchCreateRequest {
    let pb::RangeRequest { key, range_end, .. } = prefix_range(prefix);
    pb::WatchCreateRequest { key, range_end, start_revision, ..Default::default() }
}

/// Returns a put as an operation of a transaction.
pub fn put_op(key: &str, value: &str) -> pb::RequestOp {
    pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put_request(key, value))) }
}

fn put_request(key: &str, value: &str) -> pb::PutRequest {
    pb::PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..Default::default() }
}

/// Returns the revision in a response's header, or zero if the header is missing.
pub fn revision(header: &Option<pb::ResponseHeader>) -> i64 {
    header.as_ref().map_or(0, |header| header.revision)
}

/// Returns the ID of the member that sent a response, or zero if the header is missing.
pub fn member_id(header: &Option<pb::ResponseHeader>) -> u64 {
    header.as_ref().map_or(0, |header| header.member_id)
}

/// Converts a key or a value to a string, with invalid UTF-8 replaced.
pub fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
