//! A watcher that outlives its endpoint: it goes on at the next one, behind the last revision that it has seen.
//!
//! So its reader gets every event once, whatever happens to a member. Only what the server says about the watcher itself,
//! a compacted revision for instance, ends it.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use cairn_client::needs_login;
use cairn_client::proto::etcdserverpb as pb;
use cairn_client::proto::etcdserverpb::watch_client::WatchClient;
use cairn_client::proto::etcdserverpb::watch_request::RequestUnion;
use tokio::sync::mpsc::{Sender, channel};
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataValue;
use tonic::{Request, Status, Streaming};

use crate::error::{Outcome, is_of_endpoint};
use crate::failover::Connection;

/// The pause before a stream is opened again.
const RESUME_PAUSE: Duration = Duration::from_millis(100);

/// Asks a running watcher for its progress.
#[derive(Clone, Default)]
pub(crate) struct Asker(Arc<Mutex<Option<Sender<pb::WatchRequest>>>>);

impl Asker {
    /// Sends the question; a watcher that looks for an endpoint has no progress to tell.
    pub(crate) async fn ask(&self) {
        let sender = self.0.lock().ok().and_then(|sender| sender.clone());
        if let Some(sender) = sender {
            let request = RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
            let _ = sender.send(pb::WatchRequest { request_union: Some(request) }).await;
        }
    }
}

/// One watcher.
pub(crate) struct Follower {
    connection: Connection,
    /// Its start revision is that of the next event.
    create: pb::WatchCreateRequest,
    stream: Option<Streaming<pb::WatchResponse>>,
    asker: Asker,
}

impl Follower {
    /// A watcher that has not begun yet.
    pub(crate) fn new(connection: Connection, create: pb::WatchCreateRequest) -> Self {
        Self { connection, create, stream: None, asker: Asker::default() }
    }

    /// What asks this watcher for its progress.
    pub(crate) fn asker(&self) -> Asker {
        self.asker.clone()
    }

    /// The next events, a progress notification, or the end of the watcher.
    ///
    /// # Errors
    /// The server refuses the request.
    pub(crate) async fn next(&mut self) -> Outcome<pb::WatchResponse> {
        let mut may_log_in = true;
        loop {
            let received = match &mut self.stream {
                Some(stream) => stream.message().await,
                None => match self.open().await {
                    Ok(stream) => {
                        self.stream = Some(stream);
                        continue;
                    }
                    Err(status) => Err(status),
                },
            };
            let reason = match &received {
                Ok(Some(response)) => response.cancel_reason.as_str(),
                Ok(None) => "",
                Err(status) => status.message(),
            };
            if may_log_in && needs_login(reason) {
                // The token may have expired during a long copy. The next connection logs in again.
                may_log_in = false;
                self.stream = None;
                self.connection.leave().await;
                continue;
            }
            match received {
                Ok(Some(response)) => {
                    let is_first = response.created && !response.canceled;
                    self.note(&response);
                    if !is_first {
                        return Ok(response);
                    }
                }
                Err(status) if !self.goes_on(&status) => return Err(status.into()),
                Ok(None) | Err(_) => {
                    self.stream = None;
                    self.connection.leave().await;
                    tokio::time::sleep(RESUME_PAUSE).await;
                }
            }
        }
    }

    /// Whether an error is the endpoint's and not the watcher's. A member without a leader is left for another one; the
    /// only endpoint's word on that is final, as for etcdctl.
    fn goes_on(&self, status: &Status) -> bool {
        match status.message() {
            "etcdserver: no leader" => self.connection.has_others(),
            _ => is_of_endpoint(status),
        }
    }

    async fn open(&mut self) -> Result<Streaming<pb::WatchResponse>, Status> {
        let mut watch = WatchClient::new(self.connection.clone()).max_decoding_message_size(usize::MAX);
        let create = RequestUnion::CreateRequest(self.create.clone());
        // The stream of requests must stay open: its end is the end of the watcher.
        let (sender, receiver) = channel(1);
        let _ = sender.send(pb::WatchRequest { request_union: Some(create) }).await;
        if let Ok(mut asker) = self.asker.0.lock() {
            *asker = Some(sender);
        }
        let mut request = Request::new(ReceiverStream::new(receiver));
        request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
        Ok(watch.watch(request).await?.into_inner())
    }

    fn note(&mut self, response: &pb::WatchResponse) {
        let told = response.header.map_or(0, |header| header.revision) + 1;
        match response.events.last().and_then(|event| event.kv.as_ref()) {
            Some(kv) => self.create.start_revision = kv.mod_revision + 1,
            None if response.canceled => {}
            None if response.created && self.create.start_revision != 0 => {}
            None => self.create.start_revision = told,
        }
    }
}
