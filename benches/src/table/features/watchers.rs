//! Opens the watchers of a load, and counts what they receive.

use std::time::Duration;

use cairn_client::method::Method;
use cairn_client::proto::etcdserverpb::watch_create_request::FilterType;
use cairn_client::proto::etcdserverpb::watch_request::RequestUnion;
use cairn_client::proto::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchRequest, WatchResponse,
};
use prost::Message as _;
use tokio::sync::watch;

use super::client::{Http, HttpRequest};
use super::requests::{json_range, namespace, prefix, prefix_range};
use super::scene::Scene;
use crate::error::BenchError;
use crate::frames::grpc_message;

/// What all watchers of a load have received.
#[derive(Debug, Default)]
pub(super) struct Tally {
    created: u64,
    canceled: u64,
    pub(super) events: u64,
    /// Why a stream or a watcher has ended early.
    pub(super) failure: Option<String>,
}

/// The keys of each watcher, within a kind.
#[derive(Clone, Copy)]
pub(super) enum Scope {
    /// All keys.
    All,
    /// The key with the watcher's number.
    Key,
    /// The keys that start with that key.
    KeyAsPrefix,
    /// The namespace of that key.
    Namespace,
}

/// A set of watchers, which are spread evenly over their streams and connections.
#[derive(Clone, Copy)]
pub(super) struct Watchers {
    pub(super) kind: &'static str,
    pub(super) scope: Scope,
    pub(super) connections: u64,
    pub(super) streams: u64,
    pub(super) count: u64,
    /// Sets the other fields of each request.
    pub(super) adjust: fn(&mut WatchCreateRequest),
    /// The time between two streams.
    pub(super) pause: Duration,
    /// Whether each watcher is cancelled at once.
    pub(super) is_canceled: bool,
}

/// Leaves out the events of puts.
pub(super) fn only_deletions(request: &mut WatchCreateRequest) {
    request.filters.push(FilterType::Noput.into());
}

pub(super) fn create(request: WatchCreateRequest) -> WatchRequest {
    WatchRequest { request_union: Some(RequestUnion::CreateRequest(request)) }
}

impl Watchers {
    /// Returns the encoded requests of one watcher.
    fn requests(&self, scene: &Scene, number: u64) -> Vec<u8> {
        let key = scene.key(self.kind, number);
        let (key, range_end) = match self.scope {
            Scope::All => prefix_range(prefix(self.kind)),
            Scope::Key => (key, Default::default()),
            Scope::KeyAsPrefix => prefix_range(key),
            Scope::Namespace => prefix_range(namespace(self.kind, number)),
        };
        let watch_id = number.cast_signed() + 1;
        let mut request = WatchCreateRequest { key, range_end, watch_id, ..WatchCreateRequest::default() };
        (self.adjust)(&mut request);
        let mut requests = grpc_message(&create(request));
        if self.is_canceled {
            let cancel = RequestUnion::CancelRequest(WatchCancelRequest { watch_id });
            requests.extend(grpc_message(&WatchRequest { request_union: Some(cancel) }));
        }
        requests
    }

    /// Opens the watchers, and waits for the server's confirmations.
    pub(super) async fn open(self, scene: &mut Scene) -> Result<(), BenchError> {
        let [connections, streams, count] =
            [self.connections, self.streams, self.count].map(|it| scene.scaled(it));
        let links = scene.connect(connections).await?;
        for (stream, link) in (0..streams).zip(links.iter().cycle()) {
            let numbers = (stream..count).step_by(streams as usize);
            let requests = numbers.flat_map(|number| self.requests(scene, number)).collect();
            let tally = scene.tally.clone();
            let receive =
                move |bytes| tally.send_modify(|it| it.add(WatchResponse::decode(bytes), self.is_canceled));
            let ended = link.subscribe_framed(Method::Watch.row().path, requests, receive);
            let (ended, tally) =
                (ended.map_err(BenchError::prepare("opening a watch stream"))?, scene.tally.clone());
            scene.tasks.spawn(async move { fail(&tally, format!("a stream has ended: {:?}", ended.await)) });
            if !self.pause.is_zero() {
                tokio::time::sleep(self.pause).await;
            }
        }
        scene.held.extend(links);
        scene.watchers += count;
        let canceled = if self.is_canceled { count } else { 0 };
        scene.wait_for(|tally| tally.created >= scene.watchers && tally.canceled >= canceled).await
    }
}

fn fail(tally: &watch::Sender<Tally>, reason: String) {
    tally.send_modify(|tally| tally.failure = Some(reason));
}

impl Tally {
    fn add(&mut self, response: Result<WatchResponse, prost::DecodeError>, expects_cancellation: bool) {
        match response {
            Ok(response) if expects_cancellation || !response.canceled => {
                self.created += u64::from(response.created);
                self.canceled += u64::from(response.canceled);
                self.events += response.events.len() as u64;
            }
            other => self.failure = Some(format!("{other:?}")),
        }
    }
}

impl Scene {
    pub(super) async fn watch_through_gateway(&mut self, kind: &str, count: u64) -> Result<(), BenchError> {
        for number in 0..self.scaled(count) {
            let mut http = Http::open(self, number).await?;
            let request = HttpRequest::json("watch", format!(r#"{{"create_request":{}}}"#, json_range(kind)));
            let mut reply = http.send(request).await.map_err(BenchError::prepare("opening a watcher"))?;
            let tally = self.tally.clone();
            self.tasks.spawn(async move {
                let (_connection, mut text) = (http, String::new());
                while let Ok(Some(part)) = reply.part().await {
                    text.push_str(&String::from_utf8_lossy(&part));
                    let lines = String::from_iter(text.drain(..text.rfind('\n').unwrap_or(0)));
                    tally.send_modify(|tally| {
                        tally.created += lines.matches(r#""created""#).count() as u64;
                        tally.events += lines.matches(r#""kv""#).count() as u64;
                    });
                }
                fail(&tally, "a watcher of the gateway has ended".to_owned());
            });
            self.watchers += 1;
        }
        self.wait_for(|tally| tally.created >= self.watchers).await
    }

    pub(super) async fn start_polls(&mut self, count: u64) -> Result<(), BenchError> {
        for number in 0..self.scaled(count) {
            let mut http = Http::open(self, number).await?;
            let request = HttpRequest::get(format!("/v2/keys/quiet/{number}?wait=true&recursive=true"));
            // Both servers send the headers when the poll begins.
            let mut reply = http.send(request).await.map_err(BenchError::prepare("starting a long poll"))?;
            self.tasks.spawn(async move { drop((reply.part().await, http)) });
        }
        Ok(())
    }
}
