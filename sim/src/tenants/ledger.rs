//! Applies each committed entry to the model and to a reference state, which never flushes or restarts.
//!
//! The reference's results and figures must agree with the model, and each member must have the reference's figures for the index
//! that it has applied.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::api::{PrefixUse, Prefixes, ResponseBody};
use cairn_core::backend::mem::MemBackend;
use cairn_core::caller::Caller;
use cairn_core::cluster::Cluster;
use cairn_core::command::{Command, CommandId, Op};
use cairn_core::error::Error;
use cairn_core::node::Config;
use cairn_core::state::{Replicated, Step};
use cairn_core::testing::{TestCluster, bootstrap};
use cairn_core::time::Time;
use cairn_core::types::{Index, MemberId};
use cairn_core::wal::LogEntry;

use super::Reached;
use crate::model::Model;

/// A prefix may count this fraction of its greatest use too much.
const EXCESS_DIVISOR: u64 = 32;

pub(super) struct Ledger {
    pub(super) model: Model,
    reference: Replicated,
    /// The revision and the figures after each entry.
    figures: BTreeMap<Index, (i64, Prefixes)>,
    /// The greatest use of each prefix.
    peaks: BTreeMap<Bytes, u64>,
    /// The result of each client's command, by request.
    pub(super) results: BTreeMap<u64, Result<ResponseBody, Error>>,
    /// For each hold, by its prefix and its start, the revisions at which only some of its writes were done.
    pub(super) halfway: BTreeMap<(Bytes, i64), Range<i64>>,
}

impl Ledger {
    pub(super) fn new(membership: &Cluster) -> Self {
        let backend = Arc::new(MemBackend::new());
        let start = bootstrap(membership, &*backend).log_start.index;
        let mut config = Config::new(MemberId::NONE, membership.id(), 0, 0);
        super::configure(&mut config);
        let options = config.state_options();
        let model = Model::new(start, options.lease_ttl_min);
        let reference = Replicated::open(backend, options).expect("a new state opens");
        let figures = [(start, (1, Prefixes::default()))].into();
        Self {
            model,
            reference,
            figures,
            peaks: BTreeMap::new(),
            results: BTreeMap::new(),
            halfway: BTreeMap::new(),
        }
    }

    /// Checks the entries that any member has applied since the last call, and then all members.
    pub(super) fn follow(&mut self, cluster: &TestCluster, reached: &mut Reached) -> Result<(), String> {
        let applied = |index: Index| {
            let mut members =
                cluster.members.values().filter(|member| member.node.progress().applied >= index);
            members.find_map(|member| {
                member.log.entries.get(index.checked_since(member.log.start.index + 1)? as usize)
            })
        };
        while let Some(entry) = applied(self.model.index().next()) {
            self.apply(entry, reached).map_err(|problem| format!("entry {}: {problem}", entry.index))?;
        }
        for (id, member) in &cluster.members {
            let status = member.node.status();
            let (revision, prefixes) = &self.figures[&status.applied];
            if (status.revision, &*status.prefixes) != (*revision, prefixes) {
                return Err(format!(
                    "member {id:x} has {:?} at revision {}, instead of {prefixes:?} at {revision}",
                    status.prefixes, status.revision
                ));
            }
        }
        Ok(())
    }

    pub(super) fn check_end(&self, cluster: &TestCluster) -> Result<(), String> {
        let (last, (_, prefixes)) = self.figures.last_key_value().expect("the start has figures");
        if cluster.members.values().any(|member| member.node.progress().applied != *last) {
            return Err("a member stays behind".to_owned());
        }
        prefixes
            .limited
            .iter()
            .find(|it| !it.is_counted)
            .map_or(Ok(()), |it| Err(format!("{it:?} is never counted")))
    }

    fn apply(&mut self, entry: &LogEntry, reached: &mut Reached) -> Result<(), String> {
        let command = (!entry.data.is_empty()).then(|| Command::decode(&entry.data)).transpose()?;
        let result = self.run(entry, command.clone()).map_err(|fatal| fatal.to_string())?;
        self.model.prefixes.is_next_refused = result == Some(Err(Error::NoSpace));
        let is_held = result == Some(Err(Error::PrefixHeld));
        if let Some(Command { op, .. }) = command.as_ref().filter(|_| !is_held) {
            self.check_verdict(op, reached)?;
        }
        let before = self.model.revision;
        self.model.apply(entry).map_err(|violation| violation.to_string())?;
        if let Some((Command { id, op, .. }, result)) = command.zip(result) {
            if let Some(expected) =
                self.model.results[&id].result.as_ref().filter(|expected| **expected != result)
            {
                return Err(format!("{op:?} gives {result:?} instead of {expected:?}"));
            }
            if let Op::Prefix(op) = &op
                && self.model.revision > before
            {
                let hold = (op.prefix().clone(), self.model.prefixes.holds[op.prefix()].1);
                self.halfway.entry(hold).or_insert(before + 1..0).end = before + 1;
            }
            reached.extend(is_held.then_some("write behind a hold"));
            reached.extend((result == Err(Error::HoldLost)).then_some("lost hold"));
            self.results.extend((id.seq < CommandId::INTERNAL).then_some((id.seq, result)));
        }
        let prefixes = self.reference.prefixes(&Caller::Internal);
        if !prefixes.limited.iter().map(|it| (&it.prefix, &it.limits)).eq(&self.model.prefixes.limits) {
            return Err(format!("{prefixes:?} has other limits than {:?}", self.model.prefixes));
        }
        prefixes.limited.iter().try_for_each(|found| self.check_figures(found, reached))?;
        self.figures.insert(entry.index, (self.model.revision, prefixes));
        Ok(())
    }

    fn run(
        &mut self,
        entry: &LogEntry,
        command: Option<Command>,
    ) -> Result<Option<Result<ResponseBody, Error>>, cairn_core::error::Fatal> {
        let Some(command) = command else {
            self.reference.apply_empty(entry.position());
            return Ok(None);
        };
        Ok(Some(match self.reference.apply(entry.position(), command, Time(0))? {
            Step::Done(applied) => applied.result,
            Step::Large(command) => self.reference.adopt(command.run()?).result,
        }))
    }

    /// Checks that the limits refuse a command exactly if it exceeds the figures. Before its count, a prefix may accept more.
    fn check_verdict(&self, op: &Op, reached: &mut Reached) -> Result<(), String> {
        let (mut must_refuse, mut may_refuse) = (false, false);
        for found in &self.figures[&self.model.index()].1.limited {
            let ((bytes, keys), exact) =
                (self.model.demand(op, &found.prefix), self.model.usage(&found.prefix));
            let history = found.history_bytes.max(exact.history_bytes)
                + if found.is_counted { 0 } else { self.excess_max(&found.prefix) };
            let too_large =
                bytes > 0 && (1..exact.live_bytes + history + bytes).contains(&found.limits.bytes);
            let too_many = keys > 0 && (1..exact.keys + keys).contains(&found.limits.keys);
            may_refuse |= too_large || too_many;
            must_refuse |= (too_large || too_many) && found.is_counted;
            reached.extend((too_large && found.is_counted).then_some("too many bytes"));
            reached.extend((too_many && found.is_counted).then_some("too many keys"));
        }
        match self.model.prefixes.is_next_refused {
            true if !may_refuse => Err(format!("{op:?} fits, but is refused")),
            false if must_refuse => Err(format!("{op:?} exceeds a limit")),
            _ => Ok(()),
        }
    }

    fn check_figures(&mut self, found: &PrefixUse, reached: &mut Reached) -> Result<(), String> {
        let exact = self.model.usage(&found.prefix);
        let peak = self.peaks.entry(found.prefix.clone()).or_default();
        *peak = (*peak).max(exact.live_bytes + exact.history_bytes);
        let excess_max =
            if self.model.compact == self.model.revision { 0 } else { self.excess_max(&found.prefix) };
        let is_right = (found.keys, found.live_bytes) == (exact.keys, exact.live_bytes)
            && (exact.history_bytes..=exact.history_bytes + excess_max).contains(&found.history_bytes);
        reached.extend(
            (!found.is_counted && exact.history_bytes > 0).then_some("limit on a prefix with history"),
        );
        reached.extend(
            (found.is_counted && found.history_bytes > exact.history_bytes)
                .then_some("compaction within a step"),
        );
        if is_right || !found.is_counted { Ok(()) } else { Err(format!("{found:?} should be {exact:?}")) }
    }

    fn excess_max(&self, prefix: &Bytes) -> u64 {
        self.peaks[prefix] / EXCESS_DIVISOR
    }
}
