//! Checks etcd's nine watch guarantees for one watcher, across any number of streams, against the list of
//! changes:
//!
//! - *filter*: only requested events are sent.
//! - *ordered*: events are in revision order.
//! - *unique*: no event is sent twice.
//! - *atomic*: a revision is never split across responses.
//! - *bookmarkable*: a progress notification never overtakes an event.
//! - *resumable*: no event is older than the start revision.
//! - *reliable*: no event is skipped or invented.
//! - *prevKV*: the previous key-value pair is correct, and is missing only at a compacted start revision.
//! - *isCreate*: the create revision and the version are correct.
//!
//! **Invariant:** a violation names exactly one of these guarantees.

use serde::{Deserialize, Serialize};

use crate::history::{Change, Keys, Kv, Violation};
use crate::replay::Replay;

/// A watch request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct Request {
    pub keys: Keys,
    /// The start revision, or 0 to start after the current revision.
    pub start: i64,
    pub no_put: bool,
    pub no_delete: bool,
    pub prev_kv: bool,
}

/// A watch event. A deletion has no value and no create revision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct Event {
    pub delete: bool,
    pub kv: Kv,
    pub prev: Option<Kv>,
}

/// A watch response, with the revision in its header.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum Response {
    Created {
        revision: i64,
    },
    Events {
        revision: i64,
        events: Vec<Event>,
    },
    Progress {
        revision: i64,
    },
    /// The watcher has ended. If `compact_revision` is not 0, a compaction to that revision is the cause.
    Canceled {
        revision: i64,
        compact_revision: i64,
    },
}

impl Response {
    /// Returns the revision in the header.
    pub fn revision(&self) -> i64 {
        let (Response::Created { revision }
        | Response::Events { revision, .. }
        | Response::Progress { revision }
        | Response::Canceled { revision, .. }) = self;
        *revision
    }
}

/// The watcher's state after a valid response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The watcher continues.
    Continue,
    /// The watcher has ended, and the client must create a new one.
    Canceled,
}

/// One watcher as its client sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Watcher {
    /// The latest request.
    pub request: Request,
    /// All events up to this revision have been received. `None` until the start revision is known.
    pub delivered: Option<i64>,
    /// The number of received events.
    pub events: u64,
}

fn violation(rule: &str, what: String) -> Violation {
    Violation::new(&format!("watch {rule}"), what, &[])
}

impl Watcher {
    /// Returns a watcher that is about to be created.
    pub fn new(request: Request) -> Self {
        let delivered = (request.start > 0).then_some(request.start - 1);
        Self { request, delivered, events: 0 }
    }

    /// Prepares to resume on a new stream, and returns the start revision to request.
    pub fn resume(&mut self) -> i64 {
        if let Some(delivered) = self.delivered {
            self.request.start = delivered + 1;
        }
        self.request.start
    }

    fn wants(&self, key: &str, delete: bool) -> bool {
        let dropped = if delete { self.request.no_delete } else { self.request.no_put };
        self.request.keys.contains(key) && !dropped
    }

    fn expected<'a>(&self, replay: &'a Replay, after: i64) -> impl Iterator<Item = &'a Change> {
        let changes = replay.between(after, i64::MAX).iter();
        changes.filter(|change| self.wants(&change.key, change.value.is_none()))
    }

    /// Returns the number of matching changes that the watcher has not received.
    pub fn missing(&self, replay: &Replay) -> usize {
        self.delivered.map_or(0, |delivered| self.expected(replay, delivered).count())
    }

    /// Checks that the watcher has received all matching changes.
    ///
    /// # Errors
    /// An event is missing.
    pub fn check_complete(&self, replay: &Replay) -> Result<(), Violation> {
        match self.missing(replay) {
            0 => Ok(()),
            missing => Err(violation("reliable", format!("{missing} events were never sent to {self:?}"))),
        }
    }

    /// Checks a response. `newest` is the cluster's revision, and `compacted` is its compact revision.
    ///
    /// # Errors
    /// The response violates a guarantee.
    pub fn received(
        &mut self,
        response: &Response,
        replay: &Replay,
        newest: i64,
        compacted: i64,
    ) -> Result<Verdict, Violation> {
        let revision = response.revision();
        if revision > newest {
            let what = format!("revision {revision} does not exist, the last is {newest}");
            return Err(violation("bookmarkable", what));
        }
        match response {
            Response::Created { revision } => {
                if self.request.start <= 0 {
                    self.delivered = Some(*revision);
                }
                Ok(Verdict::Continue)
            }
            Response::Canceled { compact_revision: 0, .. } => Ok(Verdict::Canceled),
            Response::Canceled { compact_revision, .. } => self.compacted(*compact_revision, compacted),
            Response::Progress { revision } => self.progress(*revision, replay).map(|()| Verdict::Continue),
            Response::Events { revision, events } => {
                let last = self.check_events(events, replay, compacted)?;
                if *revision < last {
                    let what = format!("the header has revision {revision}, but the events go up to {last}");
                    return Err(violation("bookmarkable", what));
                }
                self.events += events.len() as u64;
                self.delivered = Some(last);
                Ok(Verdict::Continue)
            }
        }
    }

    fn known(&self) -> Result<i64, Violation> {
        self.delivered.ok_or_else(|| {
            violation("resumable", "a response arrived before the watcher was created".to_owned())
        })
    }

    fn progress(&self, revision: i64, replay: &Replay) -> Result<(), Violation> {
        match self.expected(replay, self.known()?).next() {
            Some(change) if change.revision <= revision => {
                let what = format!("a notification of {revision} overtook {change:?}");
                Err(violation("bookmarkable", what))
            }
            _ => Ok(()),
        }
    }

    /// Compares events with the next expected changes, and returns the revision of the last event.
    fn check_events(&self, events: &[Event], replay: &Replay, compacted: i64) -> Result<i64, Violation> {
        let delivered = self.known()?;
        let mut last = delivered;
        let mut expected = self.expected(replay, delivered);
        for event in events {
            if !self.wants(&event.kv.key, event.delete) {
                return Err(violation("filter", format!("{event:?} does not match the request")));
            }
            if event.kv.mod_revision <= delivered {
                return Err(self.too_old(event, delivered));
            }
            if event.kv.mod_revision < last {
                return Err(violation("ordered", format!("received {event:?} after revision {last}")));
            }
            let Some(wanted) = expected.next() else {
                let what = format!("expected no event after {last}, received {event:?}");
                let again = event.kv.mod_revision == last;
                return Err(violation(if again { "unique" } else { "reliable" }, what));
            };
            compare(event, wanted, last)?;
            self.compare_versions(event, wanted, replay, compacted)?;
            last = wanted.revision;
        }
        match expected.next() {
            Some(change) if !events.is_empty() && change.revision == last => {
                Err(violation("atomic", format!("revision {last} was split: {change:?} is missing")))
            }
            _ => Ok(last),
        }
    }

    fn too_old(&self, event: &Event, delivered: i64) -> Violation {
        if self.events == 0 || event.kv.mod_revision < self.request.start {
            violation("resumable", format!("requested the events after {delivered}, received {event:?}"))
        } else {
            violation(
                "unique",
                format!("{event:?} is a duplicate: revision {delivered} was already delivered"),
            )
        }
    }

    fn compare_versions(
        &self,
        event: &Event,
        wanted: &Change,
        replay: &Replay,
        compacted: i64,
    ) -> Result<(), Violation> {
        let now = replay.result_of(wanted);
        let now = now.as_ref();
        if let Some(now) = now
            && (now.create_revision, now.version) != (event.kv.create_revision, event.kv.version)
        {
            return Err(violation("isCreate", format!("expected {now:?}, received {event:?}")));
        }
        if now.is_some_and(|now| *now != event.kv) {
            return Err(violation("reliable", format!("expected {now:?}, received {event:?}")));
        }
        // As in etcd, the previous pair is from before the whole transaction, and the creation of a key has none.
        let is_creation = now.is_some_and(|now| now.version == 1);
        let before = replay.at(&wanted.key, wanted.revision - 1).filter(|_| !is_creation);
        let is_valid = match (self.request.prev_kv, before) {
            (false, _) | (true, None) => event.prev.is_none(),
            // A watch may start at the compact revision, whose previous versions are gone.
            (true, Some(before)) => match &event.prev {
                Some(prev) => prev == before,
                None => wanted.revision == self.request.start && wanted.revision <= compacted,
            },
        };
        if is_valid {
            Ok(())
        } else {
            Err(violation("prevKV", format!("expected {before:?} before {event:?}")))
        }
    }

    fn compacted(&mut self, to: i64, actual: i64) -> Result<Verdict, Violation> {
        let next = self.delivered.map_or(0, |delivered| delivered + 1);
        if to > actual {
            return Err(violation(
                "reliable",
                format!("reported the compact revision {to}, but it is {actual}"),
            ));
        }
        if next > to {
            return Err(violation(
                "resumable",
                format!("canceled as compacted at {to}, although its next revision is {next}"),
            ));
        }
        self.delivered = Some(to - 1);
        Ok(Verdict::Canceled)
    }
}

fn compare(event: &Event, wanted: &Change, last: i64) -> Result<(), Violation> {
    let same = event.kv.mod_revision == wanted.revision && event.kv.key == wanted.key;
    let what = || format!("after {last} expected {wanted:?}, received {event:?}");
    if !same {
        let again = event.kv.mod_revision == last && wanted.revision > last;
        return Err(violation(if again { "unique" } else { "reliable" }, what()));
    }
    if event.delete != wanted.value.is_none() {
        return Err(violation("reliable", what()));
    }
    Ok(())
}

#[cfg(test)]
#[path = "watch_tests.rs"]
mod tests;
