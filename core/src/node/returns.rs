//! The return of a member that was wiped or rolled back. `papers/raft-additions.md` has the argument, and a model of these rules.
//!
//! Such a member has forgotten votes and acknowledgements, so it takes no part in Raft. It asks the leader to append a
//! [`Return`](crate::identity::Return), which only the other voters can commit. That entry follows all that the member may have
//! promised. From there on, the member is like one whose log has lost its end (`recovery/lost_entries.rs`). The entry also gives
//! it a new directory identity, so that no peer counts its earlier volume again (`peers/identities.rs`).
//!
//! If all members answer and all are empty, nothing is left to protect, and they form a cluster. An empty member knows only the
//! members in its flags, so that needs a cluster which has had no others.
//!
//! Invariant: an answer counts only for the absence that it names.

use std::collections::BTreeMap;

use super::older_peers::has_history;
use super::peer_message::{PeerMessage, ReturnAnswer};
use super::replica::Replica;
use crate::identity::{Absence, Identity};
use crate::time::Time;
use crate::types::{MemberId, Term};
use crate::wal::LogStart;

/// A waiting member reports that after this many election timeouts, and again at that interval.
const REPORT_TIMEOUTS: usize = 5;

/// This member's own return, and those that it prepares as a leader.
#[derive(Debug, Default)]
pub(crate) struct Returns {
    stage: Stage,
    /// The number of this process's absences.
    absences: u64,
    /// A peer has named a member that this member's flags lack. See [`NodeEvent::UnlistedMember`](super::NodeEvent::UnlistedMember).
    has_unlisted_member: bool,
    /// For each absent peer: the entry whose commit shows that the other voters are a quorum.
    trials: BTreeMap<MemberId, (Absence, LogStart)>,
}

#[derive(Debug, Default)]
enum Stage {
    #[default]
    Present,
    /// The member has asked for this many ticks, and has each peer's latest answer.
    Asking { ticks: usize, answers: BTreeMap<MemberId, (Time, ReturnAnswer)> },
    /// The promised position and the term are on their way to the disk.
    Syncing(Identity),
}

/// How an absence ends.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Outcome {
    /// The member answers for `position`, continues in `term`, and takes the identity.
    Committed { position: LogStart, term: Term, identity: Identity },
    /// No member has any data.
    AllEmpty,
}

impl Returns {
    pub(crate) fn is_absent(&self) -> bool {
        !matches!(self.stage, Stage::Present)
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

    /// Returns the question for a peer, while this member asks. It repeats the peer's term. The answers go to the member's peer
    /// URL, because an absent member lends no connection. So no leader acts for a second host with this member's ID.
    pub(crate) fn question(&self, replica: &Replica, peer: MemberId) -> Option<PeerMessage> {
        let Stage::Asking { answers, .. } = &self.stage else { return None };
        let term = answers.get(&peer).map_or(Term::ZERO, |(_, answer)| answer.term);
        Some(PeerMessage::Return { absence: self.absence(replica), term })
    }

    /// Records an answer. Returns whether it is the first to show an empty member that its flags lack a member.
    pub(crate) fn record_answer(
        &mut self,
        replica: &Replica,
        from: MemberId,
        absence: Absence,
        answer: ReturnAnswer,
    ) -> bool {
        let is_fresh = absence == self.absence(replica);
        let Stage::Asking { answers, .. } = &mut self.stage else { return false };
        if !is_fresh {
            return false;
        }
        let is_listed = |url| replica.state.cluster().members().any(|member| member.peer_urls.contains(url));
        let is_news =
            may_found(replica) && !self.has_unlisted_member && !answer.peer_urls.iter().all(is_listed);
        self.has_unlisted_member |= is_news;
        answers.insert(from, (replica.now, answer));
        is_news
    }

    /// Returns how the absence ends, if the answers allow that. `is_empty` describes this member, and `peers` are the members
    /// that it knows or is connected to.
    pub(crate) fn outcome(&self, replica: &Replica, is_empty: bool, peers: &[MemberId]) -> Option<Outcome> {
        let Stage::Asking { ticks, answers } = &self.stage else { return None };
        for (_, answer) in answers.values() {
            if let Some((position, identity)) = answer.committed {
                return Some(Outcome::Committed { position, term: answer.term, identity });
            }
        }
        // Members that the flags do not name have had the time to connect.
        let knows_all =
            *ticks >= replica.config.election_ticks && may_found(replica) && !self.has_unlisted_member;
        let has_no_data = |peer| answers.get(peer).is_some_and(|(_, answer)| answer.is_empty);
        (is_empty && knows_all && peers.iter().all(has_no_data)).then_some(Outcome::AllEmpty)
    }

    /// Keeps the member absent until its promise is durable.
    pub(crate) fn begin_sync(&mut self, identity: Identity) {
        self.stage = Stage::Syncing(identity);
    }

    /// Ends an absence whose promise is durable, and returns the identity that the member takes.
    pub(crate) fn finish_sync(&mut self) -> Option<Identity> {
        let Stage::Syncing(identity) = self.stage else { return None };
        self.stage = Stage::Present;
        Some(identity)
    }

    /// Returns the trial entry that this leader has appended for an absence, in its current term.
    pub(crate) fn trial(&self, replica: &Replica, member: MemberId, absence: Absence) -> Option<LogStart> {
        let (recorded, entry) = *self.trials.get(&member)?;
        (recorded == absence && entry.term == replica.consensus.term()).then_some(entry)
    }

    /// Records the log's last entry as the trial for an absence.
    pub(crate) fn record_trial(&mut self, replica: &Replica, member: MemberId, absence: Absence) {
        self.trials.retain(|member, _| replica.state.cluster().member(*member).is_some());
        self.trials.insert(member, (absence, replica.last_position()));
    }

    fn absence(&self, replica: &Replica) -> Absence {
        Absence::draw(replica.id(), replica.config.boot, self.absences)
    }
}

/// Returns whether the state is the one that flags with several members give, and may have to become a new cluster.
fn may_found(replica: &Replica) -> bool {
    replica.voters().len() > 1
        && !has_history(replica.state.applied().term)
        && !replica.config.has_unlisted_member
}
