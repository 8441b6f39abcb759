//! A watch stream to one server. It sends requests and groups the responses by watcher.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cairn_client::proto::etcdserverpb::{
    WatchRequest, WatchResponse, watch_client::WatchClient, watch_request::RequestUnion,
};
use cairn_client::proto::mvccpb::Event;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

/// How long to wait for an expected response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// An event or a cancellation that a watcher received. The grouping of events into responses is not recorded.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Item {
    Event(Event),
    Canceled { compact_revision: i64, reason: String },
}

/// The response to a create request.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Created {
    pub(super) watch_id: i64,
    pub(super) revision: i64,
    pub(super) canceled: bool,
    pub(super) reason: String,
}

/// The responses that a stream has received and the test has not taken yet.
#[derive(Debug, Default)]
pub(super) struct Log {
    pub(super) created: Vec<Created>,
    pub(super) progress: Vec<i64>,
    pub(super) items: BTreeMap<i64, Vec<Item>>,
    /// Errors that need no comparison: events out of order, a revision split over responses, or the end of
    /// the stream.
    pub(super) violations: Vec<String>,
    last_revision: BTreeMap<i64, i64>,
}

impl Log {
    pub(super) fn events(&self, watch_id: i64) -> usize {
        self.items.get(&watch_id).map_or(0, Vec::len)
    }

    pub(super) fn canceled(&self, watch_id: i64) -> bool {
        self.items.get(&watch_id).is_some_and(|items| matches!(items.last(), Some(Item::Canceled { .. })))
    }

    fn receive(&mut self, response: WatchResponse) {
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        let id = response.watch_id;
        if response.created {
            let (canceled, reason) = (response.canceled, response.cancel_reason);
            self.last_revision.remove(&id);
            self.created.push(Created { watch_id: id, revision, canceled, reason });
            return;
        }
        if id == -1 {
            self.progress.push(revision);
            return;
        }
        let first = response.events.first().and_then(|event| event.kv.as_ref()).map(|kv| kv.mod_revision);
        if let Some(first) = first {
            let last = self.last_revision.get(&id).copied().unwrap_or(0);
            if first < last || (first == last && !response.fragment) {
                self.violations
                    .push(format!("watcher {id}: an event of revision {first} after those of {last}"));
            }
        }
        let items = self.items.entry(id).or_default();
        for event in response.events {
            if let Some(kv) = &event.kv {
                self.last_revision.insert(id, kv.mod_revision);
            }
            items.push(Item::Event(event));
        }
        if response.canceled {
            let (compact_revision, reason) = (response.compact_revision, response.cancel_reason);
            items.push(Item::Canceled { compact_revision, reason });
        }
    }
}

/// A watch stream, read by a background task.
#[derive(Debug)]
pub(super) struct Stream {
    requests: mpsc::Sender<WatchRequest>,
    log: Arc<Mutex<Log>>,
    changed: watch::Receiver<()>,
}

impl Stream {
    pub(super) fn open(channel: Channel) -> Stream {
        let (requests, receiver) = mpsc::channel(16);
        let log = Arc::new(Mutex::new(Log::default()));
        let (changes, changed) = watch::channel(());
        let mut client = WatchClient::new(channel).max_decoding_message_size(usize::MAX);
        let shared = Arc::clone(&log);
        tokio::spawn(async move {
            let end = match client.watch(ReceiverStream::new(receiver)).await {
                Err(status) => format!("the watch stream was refused: {status}"),
                Ok(responses) => {
                    let mut responses = responses.into_inner();
                    loop {
                        match responses.message().await {
                            Ok(Some(response)) => shared.lock().unwrap().receive(response),
                            end => break format!("the watch stream ended: {end:?}"),
                        }
                        changes.send_replace(());
                    }
                }
            };
            shared.lock().unwrap().violations.push(end);
            changes.send_replace(());
        });
        Stream { requests, log, changed }
    }

    pub(super) async fn send(&self, request: RequestUnion) {
        let request = WatchRequest { request_union: Some(request) };
        // The end of the stream is among the violations.
        let _ = self.requests.send(request).await;
    }

    /// Waits until the condition holds. Returns `false` on a timeout.
    pub(super) async fn wait_until(&mut self, condition: impl Fn(&Log) -> bool) -> bool {
        let waiting = async {
            while !condition(&self.log.lock().unwrap()) {
                if self.changed.changed().await.is_err() {
                    return false;
                }
            }
            true
        };
        tokio::time::timeout(RESPONSE_TIMEOUT, waiting).await.unwrap_or(false)
    }

    pub(super) fn log<T>(&self, read: impl FnOnce(&mut Log) -> T) -> T {
        read(&mut self.log.lock().unwrap())
    }
}
