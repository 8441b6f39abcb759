//! Checks what the clients see: the results of their requests, and their events.
//!
//! No read and no watcher may see a prefix between two writes of a revert, and a bystander meets no limit and no hold.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_core::api::{Request, Response, ResponseBody, WatchCreateRequest, WatchResponse};
use cairn_core::caller::Caller;
use cairn_core::error::Error;
use cairn_core::node::Input;
use cairn_core::testing::TestCluster;
use cairn_core::types::{EventKind, KeyRange, MemberId};

use super::Reached;
use super::ledger::Ledger;
use super::load::BYSTANDER;
use crate::model::prefixes::meets;

#[derive(Default)]
pub(super) struct Clients {
    pending: BTreeMap<u64, (MemberId, Request)>,
    watchers: BTreeMap<i64, Watcher>,
    last_watch_id: i64,
    /// The range and the revision of each read. A revert may still be writing when a read returns.
    reads: Vec<(KeyRange, i64)>,
}

struct Watcher {
    member: MemberId,
    range: KeyRange,
    /// The revision before the first event.
    start: i64,
    /// The revision and the key of each event, and whether it is a put.
    events: Vec<(i64, Bytes, bool)>,
}

impl Clients {
    pub(super) fn submit(&mut self, cluster: &mut TestCluster, at: MemberId, request: Request) {
        self.pending.insert(cluster.submit(at, request.clone()), (at, request));
    }

    pub(super) fn watch(&mut self, cluster: &mut TestCluster, member: MemberId, request: WatchCreateRequest) {
        self.last_watch_id += 1;
        let (watch_id, stream) = (self.last_watch_id, self.last_watch_id as u64);
        let range = KeyRange::new(request.key.clone(), request.range_end.clone());
        self.watchers.insert(watch_id, Watcher { member, range, start: 0, events: Vec::new() });
        cluster.input(member, Input::WatchOpen { stream });
        let request = WatchCreateRequest { watch_id, ..request };
        cluster.input(member, Input::WatchCreate { stream, caller: Caller::Anonymous, request });
    }

    /// Drops the clients of a member that has restarted.
    pub(super) fn forget(&mut self, member: MemberId) {
        self.pending.retain(|_, (at, _)| *at != member);
        self.watchers.retain(|_, watcher| watcher.member != member);
    }

    pub(super) fn collect(
        &mut self,
        cluster: &mut TestCluster,
        ledger: &Ledger,
        reached: &mut Reached,
    ) -> Result<(), String> {
        for (id, result) in std::mem::take(&mut cluster.replies) {
            let Some((_, request)) = self.pending.remove(&id) else { continue };
            reached.extend(match result {
                Err(Error::TooManyRequests) => Some("too fast"),
                Err(Error::NoSpace) if !ledger.results.contains_key(&id) => Some("refusal without an entry"),
                _ => None,
            });
            self.check_reply(id, &request, result, ledger)
                .map_err(|problem| format!("{request:?} {problem}"))?;
        }
        cluster
            .watch_responses
            .drain(..)
            .try_for_each(|response| self.check_events(&response, ledger, reached))
    }

    pub(super) fn check_end(&self, ledger: &Ledger) -> Result<(), String> {
        if let Some((_, request)) = self.pending.values().next() {
            return Err(format!("{request:?} has no reply"));
        }
        for ((prefix, _), halfway) in &ledger.halfway {
            if let Some(read) =
                self.reads.iter().find(|(range, at)| halfway.contains(at) && meets(range, prefix))
            {
                return Err(format!("the read {read:?} has seen half of a revert"));
            }
        }
        for (id, watcher) in &self.watchers {
            let expected = ledger.model.changes(&watcher.range, watcher.start);
            let mut events = watcher.events.clone();
            // The model does not keep the order of the keys within a revision.
            events.sort_by_key(|(revision, key, _)| (*revision, key.clone()));
            if expected != events || !watcher.events.is_sorted_by_key(|(revision, ..)| revision) {
                return Err(format!("watcher {id} has {:?} instead of {expected:?}", watcher.events));
            }
        }
        Ok(())
    }

    fn check_reply(
        &mut self,
        id: u64,
        request: &Request,
        result: Result<Response, Error>,
        ledger: &Ledger,
    ) -> Result<(), String> {
        let is_bystander = matches!(request, Request::Put(put) if put.key.starts_with(BYSTANDER.as_bytes()));
        let is_refusal =
            |error: &Error| matches!(error, Error::NoSpace | Error::PrefixHeld | Error::TooManyRequests);
        match (request, result, ledger.results.get(&id)) {
            (Request::Range(range), Ok(Response { header, body }), _) => {
                self.reads.push((range.range(), header.revision));
                let expected = ResponseBody::Range(ledger.model.range(range, header.revision));
                if body == expected { Ok(()) } else { Err(format!("gives {body:?} instead of {expected:?}")) }
            }
            (Request::Txn(txn), Ok(_), None) if cairn_core::mvcc::is_read_only(txn) => Ok(()),
            (_, Ok(Response { body, .. }), logged) if logged != Some(&Ok(body.clone())) => {
                Err(format!("gives {body:?} instead of {logged:?}"))
            }
            (_, Err(error), logged)
                if is_refusal(&error) && (is_bystander || logged.is_some_and(Result::is_ok)) =>
            {
                Err(format!("is refused with {error:?}"))
            }
            _ => Ok(()),
        }
    }

    fn check_events(
        &mut self,
        response: &WatchResponse,
        ledger: &Ledger,
        reached: &mut Reached,
    ) -> Result<(), String> {
        let id = response.watch_id;
        if response.canceled {
            self.watchers.remove(&id);
            return if response.compact_revision > 0 {
                Ok(())
            } else {
                Err(format!("watcher {id} ends with {response:?}"))
            };
        }
        let Some(watcher) = self.watchers.get_mut(&id) else { return Ok(()) };
        if response.created {
            watcher.start = response.revision;
        }
        for event in response.events.iter() {
            let at = event.kv.mod_revision;
            if ledger
                .model
                .prefixes
                .holds
                .iter()
                .any(|(prefix, (_, since))| at > *since && event.kv.key.starts_with(prefix))
            {
                return Err(format!("watcher {id} gets {event:?} during a revert"));
            }
            let is_reverted = ledger
                .halfway
                .iter()
                .any(|((prefix, _), halfway)| halfway.contains(&at) && event.kv.key.starts_with(prefix));
            reached.extend(is_reverted.then_some("events of a revert"));
            watcher.events.push((at, event.kv.key.clone(), event.kind == EventKind::Put));
        }
        Ok(())
    }
}
