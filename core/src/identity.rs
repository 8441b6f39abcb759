//! Random identities of histories and of data directories, and the replicated record of them.
//!
//! etcd's cluster and member IDs follow from the flags, so a wiped, restored or forced member can have the IDs of a cluster
//! whose data it lacks. A *history* begins with the first leader after a bootstrap or a restore, and at each forced start.
//! A *directory* begins with an empty log, and at each return of a member that has lost data.
//!
//! Invariant: a [`Lineage`] may lack what an older release has applied, but all that it has is true. No command's result
//! depends on it.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::cluster::Cluster;
pub use crate::command::lineage::{Absence, Change, DirectoryId, HistoryId, Return};
use crate::command::lineage::{RETURN_BYTES, RETURN_PREFIX};
use crate::command::{ClusterChange, Command, CommandId, Op};
use crate::rng::Rng;
use crate::types::{Index, MemberId, Term};
use crate::wal::{EntryKind, LogEntry, LogStart};

const FORMAT: u8 = 1;
/// The number of recent terms that are recorded.
const TERMS_MAX: usize = 32;

/// Returns whether a volume speaks for its member, in a quorum or as a survivor. `recorded` is the member's directory according
/// to a lineage or a return. An earlier volume lacks all that the member has acknowledged since.
pub fn volume_counts(volume: Option<DirectoryId>, recorded: Option<DirectoryId>) -> bool {
    volume.zip(recorded).is_none_or(|(volume, recorded)| volume.continues(recorded))
}

impl Return {
    /// Returns the command if the entry has one. Every entry passes through here, so the end of its bytes is checked first.
    pub fn of_entry(entry: &LogEntry) -> Option<Self> {
        let payload = entry.data.last_chunk::<RETURN_BYTES>()?;
        if entry.kind != EntryKind::Normal || !payload.starts_with(RETURN_PREFIX.as_bytes()) {
            return None;
        }
        match Command::decode(&entry.data).ok()?.op {
            Op::Cluster(ClusterChange::Identity(Change::Return(found))) => Some(found),
            _ => None,
        }
    }
}

/// Whose data a member has, as far as it knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct Identity {
    pub directory: Option<DirectoryId>,
    pub history: Option<HistoryId>,
}

/// What a state knows about its history.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage {
    history: Option<HistoryId>,
    directories: BTreeMap<MemberId, DirectoryId>,
    /// The number of removed members, without those that an older release has removed since the history got its name.
    removals: usize,
    /// The last entry of each recent term, in ascending order. A rollback forks a history without renaming it, but the
    /// two branches then end a term at different entries.
    term_ends: Vec<(Index, Term)>,
    /// A command of each recent term, normally the first. It tells two branches apart that began a term at the same entry.
    samples: Vec<Sample>,
}

/// The latest facts of a [`Lineage`], which a peer compares with its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tip {
    applied: (Index, Term),
    term_end: Option<(Index, Term)>,
    sample: Option<Sample>,
}

impl Tip {
    /// Returns the last applied entry.
    pub fn applied(&self) -> LogStart {
        LogStart { index: self.applied.0, term: self.applied.1 }
    }

    /// Returns whether a log has committed another command in the place of the sample. `committed` looks an entry up.
    pub(crate) fn contradicts_log<'a>(&self, committed: impl Fn(Index) -> Option<&'a LogEntry>) -> bool {
        let Some(sample) = self.sample else { return false };
        let Some(entry) = committed(sample.index) else { return false };
        let command = Command::decode(&entry.data).ok().filter(|_| entry.kind == EntryKind::Normal);
        let own = command.and_then(|command| Sample::of(entry.position(), command.id));
        entry.term != sample.term || own.is_some_and(|own| own != sample)
    }
}

/// A committed command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Sample {
    term: Term,
    index: Index,
    /// A hash of the command's ID.
    hash: u32,
}

impl Sample {
    fn of(at: LogStart, id: CommandId) -> Option<Self> {
        // Members may translate an entry of etcd in different ways.
        if id.origin.is_none() {
            return None;
        }
        let hash = Rng::derive(id.boot, &[id.origin.0, id.seq]).next_u64() as u32;
        Some(Self { term: at.term, index: at.index, hash })
    }
}

impl Lineage {
    /// Returns the history's ID, once it has one.
    pub fn history(&self) -> Option<HistoryId> {
        self.history
    }

    /// Returns the directory with which a member has first run, or has last returned.
    pub fn directory(&self, member: MemberId) -> Option<DirectoryId> {
        self.directories.get(&member).copied()
    }

    /// Returns each member's directory.
    pub fn directories(&self) -> &BTreeMap<MemberId, DirectoryId> {
        &self.directories
    }

    /// Returns the latest facts of a history that has reached `applied`.
    pub fn tip(&self, applied: LogStart) -> Tip {
        Tip {
            applied: (applied.index, applied.term),
            term_end: self.term_ends.last().copied(),
            sample: self.samples.last().copied(),
        }
    }

    /// Returns whether another member's facts cannot belong to this history, which has reached `applied`.
    pub fn contradicts(&self, applied: LogStart, other: &Tip) -> bool {
        let ends_elsewhere = other.term_end.is_some_and(|(index, term)| {
            let own = self.term_ends.iter().rfind(|(_, own)| *own <= term);
            own.is_some_and(|own| own.1 == term && own.0 != index)
                || self.lacks(applied, LogStart { index, term })
        });
        let has_other_command = other.sample.is_some_and(|other| {
            let own = self.samples.iter().rfind(|own| own.index <= other.index);
            own.is_some_and(|own| own.index == other.index && *own != other)
        });
        self.lacks(applied, other.applied()) || ends_elsewhere || has_other_command
    }

    /// Returns whether two lineages record different facts about one term or one entry.
    pub fn conflicts_with(&self, other: &Self) -> bool {
        let ends_elsewhere =
            |own: &(Index, Term)| other.term_ends.iter().any(|end| end.1 == own.1 && end != own);
        let has_other_command =
            |own: &Sample| other.samples.iter().any(|it| it.index == own.index && it != own);
        self.term_ends.iter().any(ends_elsewhere) || self.samples.iter().any(has_other_command)
    }

    /// Returns whether this history cannot have an entry at `position`.
    fn lacks(&self, applied: LogStart, position: LogStart) -> bool {
        let before_index = self.term_ends.partition_point(|(index, _)| *index < position.index);
        let before_term = self.term_ends.partition_point(|(_, term)| *term < position.term);
        let is_too_late = position.index <= applied.index && position.term > applied.term;
        let is_too_early = position.index >= applied.index && position.term < applied.term;
        before_index != before_term || is_too_late || is_too_early
    }

    /// Returns whether an older release has removed members under this history's name. It may have done so in a forced start,
    /// which begins another history without renaming it.
    pub fn may_hide_fork(&self, cluster: &Cluster) -> bool {
        self.removals != cluster.removed().count()
    }

    pub(crate) fn record_removal(&mut self) {
        self.removals += 1;
    }

    /// Applies a change, and forgets the directories of former members.
    pub(crate) fn apply(&mut self, change: Change, cluster: &Cluster) {
        match change {
            Change::Name(_) if self.history.is_some() => {}
            Change::Name(history) | Change::Fork(history) => {
                self.history = Some(history);
                self.removals = cluster.removed().count();
            }
            Change::Bind(member, directory) => {
                let bound = self.directories.entry(member).or_insert(directory);
                if directory.continues(*bound) {
                    *bound = directory;
                }
            }
            Change::Return(Return { member, directory, .. }) => {
                self.directories.insert(member, directory);
            }
            Change::Flags(..) => {}
        }
        let is_fork = matches!(change, Change::Fork(_));
        self.directories.retain(|member, _| !is_fork && cluster.member(*member).is_some());
    }

    /// Records the last entry of a term.
    pub(crate) fn end_term(&mut self, last: LogStart) {
        push_bounded(&mut self.term_ends, (last.index, last.term));
    }

    /// Takes a command as the sample of its term, unless the term has one. Returns whether it did.
    pub(crate) fn take_sample(&mut self, at: LogStart, id: CommandId) -> bool {
        if self.samples.last().is_some_and(|last| last.term >= at.term) {
            return false;
        }
        let Some(sample) = Sample::of(at, id) else { return false };
        push_bounded(&mut self.samples, sample);
        true
    }

    /// Encodes the row: a format byte followed by bincode.
    pub fn encode(&self) -> Bytes {
        let mut out = vec![FORMAT];
        bincode::serde::encode_into_std_write(self, &mut out, bincode::config::standard())
            .expect("a lineage always encodes into memory");
        out.into()
    }

    /// Decodes a row, unless a later release has written it.
    pub fn decode(row: &[u8]) -> Option<Self> {
        let (lineage, _) = crate::decode::from_slice(row.strip_prefix(&[FORMAT])?).ok()?;
        Some(lineage)
    }
}

/// Returns the error with which a member's status names a peer of another history.
pub fn describe_foreign(peer: MemberId) -> String {
    format!("member {peer:x} belongs to another history of this cluster")
}

fn push_bounded<T>(recent: &mut Vec<T>, item: T) {
    recent.push(item);
    if recent.len() > TERMS_MAX {
        recent.remove(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::MemberChange;
    use crate::types::Member;

    /// Returns a cluster whose only member has this ID.
    fn cluster_of(id: MemberId) -> Cluster {
        let mut cluster = Cluster::default();
        let member = Member { id, peer_urls: vec!["http://a:1".to_owned()], ..Member::default() };
        cluster.apply(&MemberChange::Add(member)).unwrap();
        cluster
    }

    fn at(index: u64, term: u64) -> LogStart {
        LogStart { index: Index(index), term: Term(term) }
    }

    #[test]
    fn only_a_fork_or_a_return_replaces_a_recorded_identity() {
        let member = MemberId(7);
        let mut lineage = Lineage::default();
        let mut apply = |change: Change| {
            lineage.apply(Change::decode(&change.encode()).unwrap(), &cluster_of(member));
            (lineage.history().map(|id| id.0), lineage.directory(member).map(|id| id.0))
        };
        assert_eq!(apply(Change::Name(HistoryId(1))), (Some(1), None));
        assert_eq!(apply(Change::Name(HistoryId(2))), (Some(1), None));
        assert_eq!(apply(Change::Bind(member, DirectoryId(3))), (Some(1), Some(3)));
        assert_eq!(apply(Change::Bind(member, DirectoryId(2))), (Some(1), Some(3)));
        assert_eq!(apply(Change::Flags(member, 9)), (Some(1), Some(3)));
        let returned = Return { member, directory: DirectoryId(4), absence: Absence(8) };
        assert_eq!(apply(Change::Return(returned)), (Some(1), Some(4)));
        assert_eq!(apply(Change::Bind(member, DirectoryId(6))), (Some(1), Some(6)));
        assert_eq!(apply(Change::Fork(HistoryId(5))), (Some(5), None));
        assert_eq!(Change::decode("3.7.0"), None);
    }

    #[test]
    fn a_return_is_found_in_its_entry_but_not_in_a_value() {
        let returned = Return { member: MemberId(1), directory: DirectoryId(u64::MAX), absence: Absence(2) };
        let text = Change::Return(returned).encode();
        let find = |op| {
            let data = Command { id: CommandId::ETCD, caller: crate::caller::Caller::Internal, op }.encode();
            Return::of_entry(&LogEntry { data: data.into(), ..LogEntry::default() })
        };
        assert_eq!(find(Change::Return(returned).into()), Some(returned));
        assert_eq!(
            find(Op::Publish { member: MemberId(1), name: String::new(), client_urls: vec![text] }),
            None
        );
    }

    #[test]
    fn a_directory_continues_only_its_predecessors() {
        let first = DirectoryId(u64::MAX);
        let third = first.successor().successor();
        assert!(first.continues(first) && third.continues(first));
        assert!(!first.continues(third) && !DirectoryId::draw(MemberId(1), 2).continues(first));
    }

    #[test]
    fn the_row_keeps_its_bytes() {
        let mut lineage = Lineage::default();
        lineage.apply(Change::Name(HistoryId(5)), &cluster_of(MemberId(6)));
        lineage.apply(Change::Bind(MemberId(6), DirectoryId(7)), &cluster_of(MemberId(6)));
        lineage.end_term(at(8, 9));
        lineage.samples.push(Sample { term: Term(10), index: Index(11), hash: 12 });
        assert_eq!(lineage.encode()[..], [1, 1, 5, 1, 6, 7, 0, 1, 8, 9, 1, 10, 11, 12]);
        assert_eq!(Lineage::decode(&lineage.encode()), Some(lineage));
        assert_eq!(Change::Bind(MemberId(10), DirectoryId(11)).encode(), "identity bind a b");
    }

    /// An older release may have applied any of the changes of term, and left no record of it.
    #[test]
    fn no_entry_of_a_history_contradicts_it_and_all_others_do_without_gaps() {
        let terms = [0, 1, 1, 1, 2, 2, 4, 5, 5];
        let applied = at(8, 5);
        let ends = [at(0, 0), at(3, 1), at(5, 2), at(6, 4)];
        for gaps in 0..16 {
            let mut lineage = Lineage::default();
            for (_, end) in ends.iter().enumerate().filter(|(bit, _)| gaps >> bit & 1 == 0) {
                lineage.end_term(*end);
            }
            for (index, own_term) in (0..).zip(terms) {
                assert!(!lineage.lacks(applied, at(index, own_term)), "{gaps} {index}");
                for term in terms.into_iter().filter(|term| gaps == 0 && *term != own_term) {
                    assert!(lineage.lacks(applied, at(index, term)), "{index} {term}");
                }
            }
            assert!(!lineage.lacks(applied, at(9, 5)) && !lineage.lacks(applied, at(9, 6)));
            assert!(lineage.lacks(applied, at(9, 4)));
        }
    }

    #[test]
    fn two_branches_in_the_same_term_contradict_each_other_however_long_they_grow() {
        let branch = |end, boot| {
            let mut lineage = Lineage::default();
            lineage.end_term(at(end, 2));
            lineage.take_sample(at(end + 2, 3), CommandId { origin: MemberId(1), boot, seq: 1 });
            lineage
        };
        let contradicts = |other: Lineage| branch(10, 7).contradicts(at(90, 3), &other.tip(at(80, 3)));
        assert_eq!([branch(10, 7), branch(20, 7), branch(10, 8)].map(contradicts), [false, true, true]);
        let conflicts = |other: Lineage| branch(10, 7).conflicts_with(&other);
        assert_eq!([branch(10, 7), branch(20, 7), branch(10, 8)].map(conflicts), [false, true, true]);
    }
}
