//! The watchers of the steady load, which check that every update arrives once, in order and with its previous value.
//!
//! An update that failed may still have taken effect, so a watcher may get more events than there were successes.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use cairn_client::proto::etcdserverpb::watch_request::RequestUnion;
use cairn_client::proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use cairn_harness::TIMEOUT;
use prost::Message;
use tokio::sync::{oneshot, watch};
use tonic::Status;

use super::objects::{Class, Objects};
use crate::error::BenchError;
use crate::unary::UnaryClient;

const WATCH: &str = "/etcdserverpb.Watch/Watch";

/// A prefix watcher on all objects of one kind.
#[derive(Debug)]
pub(crate) struct Watcher {
    class: Class,
    /// The number of updates before the watcher was created.
    missed: u64,
    seen: watch::Receiver<Seen>,
    ended: oneshot::Receiver<Result<Bytes, Status>>,
}

#[derive(Clone, Debug, Default)]
struct Seen {
    created: bool,
    events: u64,
    /// The revision of the latest event.
    revision: i64,
    /// The first violation.
    problem: Option<String>,
}

impl Watcher {
    /// Creates a watcher and waits for its confirmation. No update may be in flight.
    pub(crate) async fn open(
        member: &UnaryClient,
        class: Class,
        objects: &Objects,
    ) -> Result<Self, BenchError> {
        let (key, range_end) = class.range();
        let create = WatchCreateRequest { key, range_end, prev_kv: true, ..WatchCreateRequest::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let (sender, seen) = watch::channel(Seen::default());
        let handle = move |message| {
            sender.send_modify(|seen| {
                if let Err(problem) = seen.add(class, message) {
                    seen.problem.get_or_insert(problem);
                }
            });
        };
        let ended =
            member.subscribe(WATCH, &request, handle).map_err(BenchError::prepare("creating a watcher"))?;
        let missed = objects.of(class).updates.load(Ordering::Relaxed);
        let mut watcher = Self { class, missed, seen, ended };
        watcher.wait("its confirmation", |seen| seen.created).await?;
        Ok(watcher)
    }

    /// Waits for the events of all successful updates.
    pub(crate) async fn catch_up(&mut self, objects: &Objects) -> Result<(), BenchError> {
        let known = objects.of(self.class);
        let events = known.updates.load(Ordering::Relaxed) - self.missed;
        let revision = if events == 0 { 0 } else { known.updated.load(Ordering::Relaxed) };
        let goal = format!("{events} events up to revision {revision}");
        self.wait(&goal, |seen| seen.events >= events && seen.revision >= revision).await
    }

    async fn wait(&mut self, goal: &str, reached: impl Fn(&Seen) -> bool) -> Result<(), BenchError> {
        let waiting = self.seen.wait_for(|seen| seen.problem.is_some() || reached(seen));
        let done = matches!(tokio::time::timeout(TIMEOUT, waiting).await, Ok(Ok(_)));
        let seen = self.seen.borrow().clone();
        let problem = match (seen.problem, self.ended.try_recv()) {
            (Some(problem), _) => problem,
            (None, Ok(result)) => format!("the stream ended: {result:?}"),
            (None, Err(_)) if done => return Ok(()),
            (None, Err(_)) => format!("got {} events up to revision {}", seen.events, seen.revision),
        };
        Err(BenchError::Failed(format!("a watcher waited for {goal}: {problem}")))
    }
}

impl Seen {
    fn add(&mut self, class: Class, message: Bytes) -> Result<(), String> {
        let response = WatchResponse::decode(message).map_err(|error| error.to_string())?;
        if response.canceled {
            let WatchResponse { cancel_reason, compact_revision, .. } = response;
            return Err(format!("cancelled with {cancel_reason:?} and compact revision {compact_revision}"));
        }
        self.created |= response.created;
        for event in response.events {
            let (kv, previous) = (event.kv.unwrap_or_default(), event.prev_kv.unwrap_or_default());
            if kv.mod_revision <= self.revision {
                return Err(format!("revision {} follows {}", kv.mod_revision, self.revision));
            }
            let complete =
                kv.value.len() == class.value_bytes() && previous.value.len() == class.value_bytes();
            if !complete || previous.key != kv.key || previous.version + 1 != kv.version {
                return Err(format!("revision {} lacks its value or the previous one", kv.mod_revision));
            }
            self.revision = kv.mod_revision;
            self.events += 1;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use cairn_client::proto::mvccpb::{Event, KeyValue};

    use super::*;

    #[test]
    fn a_repeated_event_and_a_missing_previous_value_are_rejected() {
        let message = |mod_revision, previous: Option<i64>| {
            let kv = |version| KeyValue {
                mod_revision,
                version,
                value: vec![0; 400].into(),
                ..KeyValue::default()
            };
            let event = Event { kv: Some(kv(3)), prev_kv: previous.map(kv), ..Event::default() };
            Bytes::from(WatchResponse { events: vec![event], ..WatchResponse::default() }.encode_to_vec())
        };
        let mut seen = Seen::default();
        seen.add(Class::Small, message(5, Some(2))).unwrap();
        for wrong in [message(5, Some(2)), message(6, None), message(6, Some(1))] {
            assert!(seen.add(Class::Small, wrong).is_err());
        }
        assert_eq!((seen.events, seen.revision), (1, 5));
    }
}
