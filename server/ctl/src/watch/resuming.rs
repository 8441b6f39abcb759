//! A watcher that survives the failure of its endpoint, by resuming on the next endpoint after the last seen
//! revision.
//!
//! The caller therefore receives every event exactly once. Only an error that concerns the watcher itself,
//! such as a compacted revision, ends the watch.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use cairn_client::error::{self, is_endpoint_failure};
use cairn_client::pool::Connection;
use cairn_client::proto::etcdserverpb as pb;
use cairn_client::proto::etcdserverpb::watch_request::RequestUnion;
use cairn_client::{Pool, referral};
use cairn_core::error::Error;
use prost::Message as _;
use tokio::sync::mpsc::{Sender, channel};
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataMap;
use tonic::{Status, Streaming};

use crate::error::Outcome;

/// The pause before a stream is reopened.
const RESUME_PAUSE: Duration = Duration::from_millis(100);
/// How long a watch waits for a leader after a referral. An open stream would have waited as long by default.
const LEADERLESS_MAX: Duration = Duration::from_secs(3);

/// Sends progress requests on a running watcher's stream.
#[derive(Clone, Default)]
pub(crate) struct ProgressRequester {
    sender: Arc<Mutex<Option<Sender<pb::WatchRequest>>>>,
    was_used: Arc<AtomicBool>,
}

impl ProgressRequester {
    /// Requests a progress notification. Does nothing while the watcher is reconnecting.
    pub(crate) async fn request(&self) {
        self.was_used.store(true, Ordering::Relaxed);
        let sender = self.sender.lock().ok().and_then(|sender| sender.clone());
        if let Some(sender) = sender {
            let request = RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
            let _ = sender.send(pb::WatchRequest { request_union: Some(request) }).await;
        }
    }
}

/// A watcher that resumes after failures.
pub(crate) struct ResumingWatcher {
    pool: Pool,
    /// The connection that carries `stream`.
    connection: Option<Connection>,
    /// The create request, whose start revision advances as events arrive.
    create: pb::WatchCreateRequest,
    stream: Option<Streaming<pb::WatchResponse>>,
    requester: ProgressRequester,
    /// When a member last referred the stream.
    referred_at: Option<Instant>,
}

impl ResumingWatcher {
    /// Creates a watcher. The stream is opened by the first call to [`Self::next`].
    pub(crate) fn new(pool: Pool, create: pb::WatchCreateRequest) -> Self {
        Self {
            pool,
            connection: None,
            create,
            stream: None,
            requester: ProgressRequester::default(),
            referred_at: None,
        }
    }

    /// Returns a handle for requesting progress notifications.
    pub(crate) fn requester(&self) -> ProgressRequester {
        self.requester.clone()
    }

    /// Returns the next events, a progress notification, or the watcher's cancellation.
    ///
    /// # Errors
    /// The server refused the request.
    pub(crate) async fn next(&mut self) -> Outcome<pb::WatchResponse> {
        let mut may_log_in = true;
        loop {
            let received = match &mut self.stream {
                Some(stream) => stream.message().await,
                None => match self.open(self.pool.connect().await?).await {
                    Ok(stream) => {
                        self.stream = Some(stream);
                        continue;
                    }
                    Err(status) => Err(status),
                },
            };
            if received.as_ref().is_err_and(|status| referral::mode(status).is_some()) {
                self.referred_at = Some(Instant::now());
            }
            let reason = match &received {
                Ok(Some(response)) => response.cancel_reason.as_str(),
                Ok(None) => "",
                Err(status) => status.message(),
            };
            if may_log_in && self.pool.reset_login_after(&error::parse(reason)).await {
                // The token may have expired, for example during a long copy. Reopening the stream logs in
                // again.
                may_log_in = false;
                self.stream = None;
                continue;
            }
            match received {
                Ok(Some(response)) => {
                    self.pool.limits().check_response(response.encoded_len())?;
                    let is_first = response.created && !response.canceled;
                    self.advance(&response);
                    // A member reports the progress of a stream before it refers that stream.
                    let is_unrequested = response.watch_id == -1
                        && !response.canceled
                        && !self.requester.was_used.load(Ordering::Relaxed);
                    if !is_first && !is_unrequested {
                        return Ok(response);
                    }
                }
                Err(status) if !self.should_resume(&status) => return Err(status.into()),
                Ok(None) | Err(_) => {
                    self.stream = None;
                    self.connection.take().inspect(Connection::close);
                    tokio::time::sleep(RESUME_PAUSE).await;
                }
            }
        }
    }

    /// Returns whether the watch should resume after an error. As in etcdctl, "no leader" from the only
    /// endpoint is final.
    fn should_resume(&self, status: &Status) -> bool {
        match error::of(status) {
            Error::NoLeader => {
                self.pool.urls().len() > 1 || self.referred_at.is_some_and(|at| at.elapsed() < LEADERLESS_MAX)
            }
            _ => is_endpoint_failure(status),
        }
    }

    async fn open(&mut self, connection: Connection) -> Result<Streaming<pb::WatchResponse>, Status> {
        let create = RequestUnion::CreateRequest(self.create.clone());
        // The request stream must stay open, because closing it ends the watcher.
        let (sender, receiver) = channel(1);
        let _ = sender.send(pb::WatchRequest { request_union: Some(create) }).await;
        if let Ok(mut requester) = self.requester.sender.lock() {
            *requester = Some(sender);
        }
        self.connection.insert(connection).watch(ReceiverStream::new(receiver), MetadataMap::new()).await
    }

    fn advance(&mut self, response: &pb::WatchResponse) {
        let next_revision = response.header.map_or(0, |header| header.revision) + 1;
        match response.events.last().and_then(|event| event.kv.as_ref()) {
            Some(kv) => self.create.start_revision = kv.mod_revision + 1,
            None if response.canceled => {}
            None if response.created && self.create.start_revision != 0 => {}
            None => self.create.start_revision = next_revision,
        }
    }
}
