//! Keeps members of different histories apart, and gives this member's directory and history their identities.
//!
//! Each message carries the sender's [`Stamp`], also through a relay and in a snapshot's header. A member exchanges nothing
//! but notices with a peer whose stamp belongs to another history. Both members keep their data and report the meeting,
//! because only the operator knows which history is wanted.
//!
//! The first cluster version names a new history. An older cluster gets its name from a leader to which every member has
//! reported that it has none. A member that has missed the name as an older release gets it through another entry.
//! A member keeps its name when it installs a state without one, because its earlier messages may still arrive.
//!
//! Invariant: all members of a history that know its name know the same one.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::identity::{Change, DirectoryId, HistoryId, Identity, volume_counts};
use crate::node::Config;
use crate::node::peer_message::{PeerMessage, Stamp};
use crate::node::replica::Replica;
use crate::time::Time;
use crate::types::{Member, MemberId, Term};
use crate::wal::LogStart;

/// A peer counts as foreign for this many election timeouts after the last evidence.
const FOREIGN_TIMEOUTS: usize = 3;
/// The maximum number of foreign peers that are remembered.
const FOREIGN_MAX: usize = 64;

/// This member's identity, and what it knows about those of its peers.
#[derive(Debug)]
pub(crate) struct Identities {
    directory: Option<DirectoryId>,
    /// The identity that the driver has stored or was last given.
    stored: Identity,
    /// The peers that have introduced themselves as Cairn. They stamp their messages.
    introduced: BTreeSet<MemberId>,
    foreign: BTreeMap<MemberId, Foreign>,
    /// When each peer's stamp last had the name of this member's history.
    same_name: BTreeMap<MemberId, Time>,
    /// The stamp of the latest message from a leader.
    leader: Option<(MemberId, Stamp)>,
    /// The last term in which each member has reported a history without a name.
    unnamed: BTreeMap<MemberId, Term>,
    /// A peer's directory whose return this member has skipped as an older release.
    missed_return: Option<(MemberId, DirectoryId)>,
    next_proposal: Time,
}

#[derive(Clone, Copy, Debug)]
struct Foreign {
    /// This member has the proof itself, instead of the peer's word.
    is_proven: bool,
    /// The ticks since the last evidence.
    age: usize,
}

/// What a stamp says about its sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sender {
    /// Nothing speaks against the sender.
    Trusted,
    /// The message of a Cairn member lacks a stamp.
    Unproven,
    /// The sender's history has another name.
    OtherName,
    /// The sender has applied entries that this member's history cannot have.
    Foreign,
    /// The sender's directory is this one, which is not the recorded one.
    Wiped(DirectoryId),
    /// An unapplied return retires the sender's directory. That entry may be committed, so this member does not count the sender.
    /// It may also be replaced, so this member still follows the sender as a leader.
    Uncounted,
}

impl Identities {
    /// A blank log has no binding yet, so its directory can take a new identity at once.
    pub(crate) fn new(config: &Config, is_blank: bool) -> Self {
        Self {
            directory: config.identity.directory.or(is_blank.then(|| drawn(config))),
            stored: config.identity,
            introduced: BTreeSet::new(),
            foreign: BTreeMap::new(),
            same_name: BTreeMap::new(),
            leader: None,
            unnamed: BTreeMap::new(),
            missed_return: None,
            next_proposal: Time(0),
        }
    }

    /// The stored name stands in for a state that is lost, is not replayed yet, or comes from a peer that has missed the name.
    pub(crate) fn own(&self, replica: &Replica) -> Identity {
        let history = replica.state.lineage().history().or(self.stored.history);
        Identity { directory: self.directory, history }
    }

    /// Returns the identity if the driver must store it.
    pub(crate) fn take_change(&mut self, replica: &Replica) -> Option<Identity> {
        // A directory without an identity may have lost only its file, so its first binding decides, whichever process
        // has proposed that. A member that is alone has applied all of its bindings once it leads.
        if self.directory.is_none() {
            let is_alone =
                replica.is_leader() && is_current(replica) && replica.state.cluster().members().len() == 1;
            self.directory =
                replica.state.lineage().directory(replica.id()).or(is_alone.then(|| drawn(&replica.config)));
        }
        let own = self.own(replica);
        if own == self.stored || !is_enabled(replica) {
            return None;
        }
        self.stored = own;
        Some(own)
    }

    /// Takes the identity that a return has given to this member. Returns the identity that the driver must store.
    pub(crate) fn adopt(&mut self, replica: &Replica, known: Identity) -> Identity {
        self.directory = known.directory.or(self.directory);
        self.stored =
            Identity { directory: self.directory, history: self.own(replica).history.or(known.history) };
        self.stored
    }

    pub(crate) fn introduce(&mut self, peer: MemberId) {
        self.introduced.insert(peer);
    }

    pub(crate) fn introduced(&self) -> &BTreeSet<MemberId> {
        &self.introduced
    }

    pub(crate) fn forget(&mut self, peer: MemberId) {
        self.introduced.remove(&peer);
        self.foreign.remove(&peer);
        self.unnamed.remove(&peer);
        self.same_name.remove(&peer);
    }

    /// Encodes a message, with this member's stamp.
    pub(crate) fn encode(&self, replica: &Replica, message: &PeerMessage) -> Bytes {
        if !is_enabled(replica) {
            return message.encode();
        }
        let tip = replica.state.lineage().tip(replica.state.applied());
        let stamp = Stamp { identity: self.own(replica), tip, term: replica.consensus.term() };
        message.encode_stamped(&stamp)
    }

    /// Judges the sender of a message.
    pub(crate) fn judge(&mut self, replica: &Replica, from: MemberId, stamp: Option<Stamp>) -> Sender {
        if !is_enabled(replica) {
            return Sender::Trusted;
        }
        let Some(stamp) = stamp else {
            // In a transition, etcd may have taken the place of a peer without an announcement.
            let is_expected = self.introduced.contains(&from) && !replica.state.is_in_transition();
            return if is_expected { Sender::Unproven } else { Sender::Trusted };
        };
        if self.differs(replica, stamp.identity.history) {
            return Sender::OtherName;
        }
        if stamp.identity.history.is_some() {
            self.same_name.insert(from, replica.now);
        }
        let (volume, bound) = (stamp.identity.directory, replica.state.lineage().directory(from));
        let wrong = volume.filter(|_| !volume_counts(volume, bound));
        // A wiped member is told so before it can begin a history. Afterwards, it may have the only copy of some writes.
        if (wrong.is_none() || stamp.identity.history.is_some()) && has_forked(replica, &stamp) {
            return Sender::Foreign;
        }
        if let Some(found) = wrong {
            return Sender::Wiped(found);
        }
        if let Some((bound, found)) = bound.zip(volume)
            && bound != found
        {
            self.missed_return = Some((from, found));
        }
        if from == replica.leader {
            self.leader = Some((from, stamp));
        }
        let logged = replica.consensus.log().unapplied_return(from).map(|logged| logged.directory);
        if volume_counts(volume, logged) { Sender::Trusted } else { Sender::Uncounted }
    }

    /// Returns whether this member's history and another one both have names, and different ones.
    pub(crate) fn differs(&self, replica: &Replica, other: Option<HistoryId>) -> bool {
        self.own(replica).history.zip(other).is_some_and(|(own, other)| own != other)
    }

    /// Returns whether a peer has sent the name of this member's history within an election timeout.
    pub(crate) fn has_shown_own_name(&self, replica: &Replica, peer: MemberId) -> bool {
        self.same_name.get(&peer).is_some_and(|at| replica.now.since(*at) < replica.config.election_timeout())
    }

    /// Records evidence that a peer belongs to another history. Returns whether that is news.
    pub(crate) fn record_foreign(&mut self, peer: MemberId, is_proven: bool) -> bool {
        let has_room = self.foreign.len() < FOREIGN_MAX || self.foreign.contains_key(&peer);
        has_room && self.foreign.insert(peer, Foreign { is_proven, age: 0 }).is_none()
    }

    /// Records a message that shows no other history, as after the operator has mounted the right volume.
    pub(crate) fn record_agreement(&mut self, peer: MemberId) {
        self.foreign.remove(&peer);
    }

    pub(crate) fn is_foreign(&self, peer: MemberId) -> bool {
        self.foreign.contains_key(&peer)
    }

    pub(crate) fn foreign(&self) -> impl Iterator<Item = MemberId> {
        self.foreign.keys().copied()
    }

    pub(crate) fn record_unnamed(&mut self, replica: &Replica, peer: MemberId, term: Term) {
        if replica.state.cluster().member(peer).is_some() {
            self.unnamed.insert(peer, term);
        }
    }

    /// Runs once per tick, and returns the messages to send. The notices keep the evidence fresh at both members.
    pub(crate) fn tick(&mut self, replica: &Replica) -> Vec<(MemberId, PeerMessage)> {
        self.foreign.retain(|_, foreign| {
            foreign.age += 1;
            foreign.age <= FOREIGN_TIMEOUTS * replica.config.election_ticks
        });
        let notice = |foreign: &Foreign| PeerMessage::OtherHistory { is_proven: foreign.is_proven };
        let mut messages: Vec<_> =
            self.foreign.iter().map(|(peer, foreign)| (*peer, notice(foreign))).collect();
        if self.history_of_leader(replica) == Some(None) && self.own(replica).history.is_none() {
            messages.push((replica.leader, PeerMessage::Unnamed { term: replica.term }));
        }
        messages
    }

    /// Returns the command that the lineage lacks, if any. The command may be lost, so it is repeated.
    pub(crate) fn take_proposal(&mut self, replica: &Replica, is_published: bool) -> Option<Change> {
        // The first cluster version names a new history.
        let has_version = replica.state.cluster().version().is_some();
        if !is_enabled(replica) || !has_version || replica.now < self.next_proposal || !is_current(replica) {
            return None;
        }
        let change = self.missing_name(replica, is_published).or_else(|| self.missing_binding(replica));
        let change =
            change.or_else(|| missing_flags(replica)).or_else(|| self.take_missed_return(replica))?;
        self.next_proposal = replica.now + replica.config.election_timeout();
        Some(change)
    }

    fn missing_name(&self, replica: &Replica, is_published: bool) -> Option<Change> {
        let (own, is_recorded) = (self.own(replica).history, replica.state.lineage().history().is_some());
        if replica.is_leader() {
            if let Some(own) = own {
                return (!is_recorded).then_some(Change::Name(own));
            }
            // A member that has applied an entry of this term has applied any earlier name.
            let is_unnamed = |id| id == replica.id() || self.unnamed.get(&id) == Some(&replica.term);
            // A founder may still apply the first cluster version, which names the history.
            let mut asked = replica.state.cluster().members().filter(|member| may_have_log(member));
            let is_due = asked.all(|member| is_unnamed(member.id));
            return is_due.then(|| Change::Name(HistoryId::draw(replica.id(), replica.config.boot)));
        }
        let of_leader = self.history_of_leader(replica)?;
        let is_due = is_published && (!is_recorded || of_leader.is_none());
        own.or(of_leader).filter(|_| is_due).map(Change::Name)
    }

    /// A member that only lags behind has usually applied the return by this time. Otherwise the command changes nothing.
    fn take_missed_return(&mut self, replica: &Replica) -> Option<Change> {
        let (peer, found) = self.missed_return.take()?;
        let is_missed = replica.state.lineage().directory(peer).is_some_and(|bound| !bound.continues(found));
        is_missed.then_some(Change::Bind(peer, found))
    }

    /// Only a peer can use the binding.
    fn missing_binding(&self, replica: &Replica) -> Option<Change> {
        let cluster = replica.state.cluster();
        let is_due = replica.state.lineage().directory(replica.id()).is_none()
            && cluster.member(replica.id()).is_some()
            && cluster.members().any(|member| self.introduced.contains(&member.id));
        is_due.then(|| {
            Change::Bind(replica.id(), self.directory.unwrap_or(DirectoryId::inherited(replica.id())))
        })
    }

    /// Returns the history in the leader's stamp, if both members have applied an entry of its term.
    fn history_of_leader(&self, replica: &Replica) -> Option<Option<HistoryId>> {
        let (leader, stamp) = self.leader.filter(|_| is_current(replica))?;
        (leader == replica.leader && stamp.tip.applied().term == replica.term)
            .then_some(stamp.identity.history)
    }
}

/// Only a peer can stop a wiped founder, and it must recognize that founder although a restore has changed the cluster's ID.
fn missing_flags(replica: &Replica) -> Option<Change> {
    let founded = replica.config.cluster_of_flags.filter(|id| *id != replica.config.cluster_id)?;
    let cluster = replica.state.cluster();
    let is_due = cluster.members().len() > 1
        && cluster.member(replica.id()).is_some()
        && replica.state.annals().flags.get(&replica.id()) != Some(&founded);
    is_due.then_some(Change::Flags(replica.id(), founded))
}

/// A member that was added and has never served may never start, and begins with a snapshot. A founder has its name
/// from the start.
fn may_have_log(member: &Member) -> bool {
    !member.name.is_empty() || !member.client_urls.is_empty()
}

fn drawn(config: &Config) -> DirectoryId {
    DirectoryId::draw(config.member_id, config.boot)
}

fn is_enabled(replica: &Replica) -> bool {
    replica.config.has_identities
}

/// Returns whether this member has applied an entry of its leader, and no member of etcd can remain.
fn is_current(replica: &Replica) -> bool {
    !replica.leader.is_none()
        && replica.state.applied().term == replica.term
        && !replica.state.is_in_transition()
}

/// Returns whether the sender has applied an entry that this member's history cannot have.
fn has_forked(replica: &Replica, stamp: &Stamp) -> bool {
    let LogStart { index, term } = stamp.tip.applied();
    let consensus = &replica.consensus;
    // A leader has every entry that was committed up to its term (Raft, section 5.4).
    let must_have =
        replica.is_leader() && consensus.leader() == replica.id() && stamp.term <= consensus.term();
    let lacks = || index > replica.applied() && !consensus.has_entry(index, term);
    replica.state.lineage().contradicts(replica.state.applied(), &stamp.tip) || (must_have && lacks())
}
