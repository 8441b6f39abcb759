//! The return of a member that was wiped or rolled back. `papers/return.md` has the argument, and a model of these rules.
//!
//! Such a member has forgotten votes and acknowledgements. It takes no part in Raft, and questions its peers until it knows a
//! position that covers all it may have promised. From there on, it is a member whose log has lost its end
//! (`recovery/lost_entries.rs`). It gets that position in one of two ways:
//!
//! - The other voters commit an entry that the leader has appended for this absence.
//! - All voters answer, none of them is empty, and the best log is still with the process that wrote it as the leader.
//!
//! If all members answer and all are empty, nothing is left to protect, and they form a cluster.
//!
//! Invariant: an answer counts only for the absence whose token it repeats.

use std::collections::BTreeMap;

use super::older_peers::has_history;
use super::peer_message::{Absence, PeerMessage, Testimony};
use super::replica::Replica;
use crate::identity::{DirectoryId, Identity};
use crate::time::Time;
use crate::types::{MemberId, Term};
use crate::wal::LogStart;

/// The maximum number of entries that a leader remembers. A forgotten one is appended again.
const ENTRIES_MAX: usize = 64;
/// A waiting member reports that after this many election timeouts, and again at that interval.
const REPORT_TIMEOUTS: usize = 5;

/// This member's own return, and those that it has appended as a leader.
#[derive(Debug, Default)]
pub(crate) struct Returns {
    stage: Stage,
    /// The number of this process's absences.
    absences: u64,
    /// This process has taken its directory's identity from a leader.
    has_returned: bool,
    entries: BTreeMap<(MemberId, Absence), LogStart>,
}

#[derive(Debug, Default)]
enum Stage {
    #[default]
    Present,
    /// The member has asked for this many ticks, and has each peer's latest answer.
    Asking { ticks: usize, answers: BTreeMap<MemberId, (Time, Testimony)> },
    /// The promised position and the term are on their way to the disk.
    Syncing(Identity),
}

/// How an absence ends.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Outcome {
    /// The member answers for `position`, continues after `term`, and takes the identity.
    Admitted { position: LogStart, term: Term, identity: Identity },
    /// No member has any data.
    AllEmpty,
}

impl Returns {
    pub(crate) fn is_absent(&self) -> bool {
        !matches!(self.stage, Stage::Present)
    }

    pub(crate) fn has_returned(&self) -> bool {
        self.has_returned
    }

    pub(crate) fn begin_absence(&mut self) {
        self.absences += 1;
        self.stage = Stage::Asking { ticks: 0, answers: BTreeMap::new() };
    }

    /// Runs once per tick. Returns whether the operator must learn that the member still waits.
    pub(crate) fn tick(&mut self, replica: &Replica) -> bool {
        let Stage::Asking { ticks, answers } = &mut self.stage else { return false };
        *ticks += 1;
        // An empty peer may get its volume back.
        answers.retain(|_, (at, _)| replica.now.since(*at) < replica.config.election_timeout());
        ticks.is_multiple_of(REPORT_TIMEOUTS * replica.config.election_ticks)
    }

    /// Returns the question for a peer, while this member asks.
    pub(crate) fn question(
        &self,
        replica: &Replica,
        peer: MemberId,
        directory: DirectoryId,
    ) -> Option<PeerMessage> {
        let Stage::Asking { answers, .. } = &self.stage else { return None };
        let term = answers.get(&peer).map_or(Term::ZERO, |(_, answer)| answer.term);
        Some(PeerMessage::Return { absence: self.absence(replica), term, directory })
    }

    pub(crate) fn record_answer(
        &mut self,
        replica: &Replica,
        from: MemberId,
        absence: Absence,
        answer: Testimony,
    ) {
        let is_fresh = absence == self.absence(replica);
        if is_fresh && let Stage::Asking { answers, .. } = &mut self.stage {
            answers.insert(from, (replica.now, answer));
        }
    }

    /// Returns how the absence ends, if the answers allow that. `own` is this member's own answer, and `peers` are the members
    /// that it knows or is connected to.
    pub(crate) fn outcome(
        &self,
        replica: &Replica,
        own: &Testimony,
        mut peers: impl Iterator<Item = MemberId>,
    ) -> Option<Outcome> {
        let Stage::Asking { ticks, answers } = &self.stage else { return None };
        let all = || answers.values().map(|(_, answer)| answer).chain([own]);
        if let Some((position, identity)) =
            all().find_map(|answer| Some((answer.committed?, answer.identity)))
        {
            return Some(Outcome::Admitted { position, term: position.term, identity });
        }
        // A committed return is better, because it also exposes the member's earlier directory.
        if *ticks < replica.config.election_ticks {
            return None;
        }
        let of = |id| if id == replica.id() { Some(own) } else { answers.get(&id).map(|(_, answer)| answer) };
        if all().all(|answer| answer.is_empty) {
            let is_complete = replica.voters().len() > 1 && peers.all(|peer| of(peer).is_some());
            return is_complete.then_some(Outcome::AllEmpty);
        }
        let is_best = |answer: &&Testimony| all().all(|other| !answer.reach.is_behind(other.reach));
        let (best, voters) =
            all().filter(is_best).find_map(|answer| Some((answer, answer.led_voters.as_ref()?)))?;
        // An empty member's volume may only be unmounted, and may have the writes of a later leader.
        let has_log = |id: &MemberId| of(*id).is_some_and(|answer| has_history(answer.reach.term));
        let is_complete = voters.contains(&replica.id()) && voters.iter().all(has_log);
        let term = all().map(|answer| answer.term).max()?;
        is_complete.then_some(Outcome::Admitted { position: best.reach, term, identity: best.identity })
    }

    /// Keeps the member absent until its promise is durable.
    pub(crate) fn begin_sync(&mut self, identity: Identity) {
        self.stage = Stage::Syncing(identity);
    }

    /// Ends an absence whose promise is durable, and returns the identity that the member takes.
    pub(crate) fn finish_sync(&mut self) -> Option<Identity> {
        let Stage::Syncing(identity) = self.stage else { return None };
        self.stage = Stage::Present;
        self.has_returned |= identity.history.is_some();
        Some(identity)
    }

    /// Returns the entry that this leader has appended for an absence, in its current term.
    pub(crate) fn entry(&self, replica: &Replica, member: MemberId, absence: Absence) -> Option<LogStart> {
        self.entries.get(&(member, absence)).copied().filter(|entry| entry.term == replica.consensus.term())
    }

    pub(crate) fn record_entry(&mut self, member: MemberId, absence: Absence, entry: LogStart) {
        if self.entries.len() >= ENTRIES_MAX {
            self.entries.clear();
        }
        self.entries.insert((member, absence), entry);
    }

    fn absence(&self, replica: &Replica) -> Absence {
        Absence { boot: replica.config.boot, number: self.absences }
    }
}
