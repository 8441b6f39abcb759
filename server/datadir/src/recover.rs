//! `cairnctl recover`: creates a member of a new cluster from the survivors of a cluster that has lost its quorum.
//!
//! The survivor whose log has the highest last term, and then the highest last index, has every committed entry that
//! any survivor has (Raft, section 5.4.1). Revisions say nothing about that, because a deposed leader can have any
//! number of entries that were never committed.
//!
//! Invariant: if there is no finding that starts with `lost:` or `may be lost:`, the new cluster has every acknowledged
//! write.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use cairn_core::cluster::quorum;
use cairn_core::error::Fatal;
use cairn_core::identity::{HistoryId, volume_counts};
use cairn_core::start::{Refusal, Refused};
use cairn_core::types::{Index, MemberId, Term};
use cairn_core::wal::LogStart;

use crate::data_dir::DataDir;
use crate::export;
use crate::import::Progress;
use crate::member_files::MemberFiles;
use crate::position::Position;
use crate::records::has_log;
use crate::restore::{RestoreOptions, RestoreSummary, new_cluster, restore_from};
use crate::snapshot::SnapshotFile;
use crate::start::Findings;

/// The result of a recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoverSummary {
    /// The new member.
    pub restored: RestoreSummary,
    /// One line for each survivor, and for everything that is left out or may be lost.
    pub findings: Vec<String>,
}

/// Creates the member that `options` describes from the best of `sources`, which are data directories or exports.
/// `wal_dirs` has the logs of the data directories without a log of their own, in the same order.
///
/// # Errors
/// A source is unusable or belongs to another cluster, or the new member cannot be written. No partial files remain.
pub fn recover(
    sources: &[PathBuf],
    wal_dirs: &[String],
    options: &RestoreOptions,
    progress: Progress<'_>,
) -> Result<RecoverSummary, String> {
    let (mut survivors, mut locks) = (Vec::new(), Vec::new());
    let dirs = data_dirs(sources, wal_dirs)?;
    for path in sources {
        let position = match dirs.get(path.as_path()) {
            Some(dir) => {
                locks.push(dir.lock_stopped()?);
                check_refusal(dir)?;
                MemberFiles::read(dir, |files| files.position()).map_err(|error| {
                    format!("{error}. If the member is damaged, leave it out, or run cairnctl salvage on it")
                })?
            }
            None => {
                let file = SnapshotFile::open(path)?;
                let position = Position::read(&file).ok_or_else(|| {
                    file.damaged("the file has no log position; write it with this release's snapshot export --data-dir")
                })?;
                file.verify().map(|()| position)?
            }
        };
        survivors.push((path.as_path(), position));
    }
    check_histories(&survivors)?;
    let (chosen, findings) = choose(&survivors)?;
    let (old, new) = (&survivors[0].1, new_cluster(options)?.0);
    if new.id() == old.ids.cluster_id && survivors.iter().any(|(_, position)| position.voters[1].len() > 1) {
        return Err(format!(
            "the new cluster would have the old cluster's ID {:x}, so a lost member that returns could join it with other \
             data; give each new member the same, unused --initial-cluster-token",
            new.id()
        ));
    }
    let open = |new: &DataDir| match dirs.get(chosen) {
        Some(dir) => MemberFiles::read(dir, |files| export::temporary(files.state(dir)?, &new.snap())),
        None => SnapshotFile::open(chosen),
    };
    Ok(RecoverSummary { restored: restore_from(options, open, progress)?, findings })
}

/// Returns the data directories among `sources`, each with its log.
fn data_dirs<'a>(sources: &'a [PathBuf], wal_dirs: &[String]) -> Result<BTreeMap<&'a Path, DataDir>, String> {
    let mut wal_dirs = wal_dirs.iter();
    let mut dirs = BTreeMap::new();
    for path in sources.iter().filter(|path| path.is_dir()) {
        let root = path.to_string_lossy();
        let mut dir = DataDir::new(&root, None);
        if dir.has_member() && !has_log(&dir).unwrap_or(false) {
            match wal_dirs.next() {
                Some(wal) => dir = DataDir::new(&root, Some(wal)),
                None if dir.wal().exists() => {}
                None => {
                    return Err(format!(
                        "{} does not exist. If the member has a --wal-dir, give it as --from-wal-dir",
                        dir.wal().display()
                    ));
                }
            }
            if !dir.wal().exists() {
                return Err(format!("--from-wal-dir {} does not exist", dir.wal().display()));
            }
        }
        dirs.insert(path.as_path(), dir);
    }
    match wal_dirs.next() {
        Some(wal) => Err(format!(
            "--from-wal-dir {wal} belongs to no source; give the flag once for each data directory without a log of its own"
        )),
        None => Ok(dirs),
    }
}

/// Refuses a member of which a peer has shown that it has none of the cluster's data. The entries of a member that was rolled
/// back are real.
fn check_refusal(dir: &DataDir) -> Result<(), Fatal> {
    match Findings::collect(dir, false)?.standing_refusal() {
        None | Some(Refused { refusal: Refusal::RolledBack, .. }) => Ok(()),
        Some(Refused { detail, .. }) => {
            Err(Fatal::other(format!("{}: {detail}. Leave this directory out", dir.root().display())))
        }
    }
}

/// Refuses the members of several histories. Their positions cannot be compared, and only the operator knows which data is
/// wanted.
fn check_histories(survivors: &[(&Path, Position)]) -> Result<(), String> {
    let named = || survivors.iter().filter_map(|(path, position)| Some((path, position.history?)));
    if named().map(|(_, (history, _))| history).collect::<BTreeSet<_>>().len() <= 1 {
        return Ok(());
    }
    let describe = |(path, (history, revision)): (&&Path, (HistoryId, i64))| {
        format!("\n  {}: history {:016x}, revision {revision}", path.display(), history.0)
    };
    Err(format!(
        "the members have different histories, because some were wiped, restored or forced. Give only the members of the \
         history that you want to keep; \"cairnctl snapshot export\" saves the data of another one:{}",
        named().map(describe).collect::<String>()
    ))
}

/// Orders log positions as an election does.
fn rank(at: LogStart) -> (Term, Index) {
    (at.term, at.index)
}

/// Returns the best survivor and the findings. The order of the survivors does not affect the chosen log.
fn choose<'a>(survivors: &[(&'a Path, Position)]) -> Result<(&'a Path, Vec<String>), String> {
    let best = survivors.iter().max_by_key(|(_, position)| (rank(position.last()), position.committed));
    let (chosen, best) = best.ok_or("no survivor is given")?;
    let (last, mut findings) = (best.last(), vec![format!("chosen: {} ({best})", chosen.display())]);
    let is_in_best = |position: &Position| best.term(position.committed) == position.term(position.committed);
    let known = survivors.iter().filter(|(_, position)| is_in_best(position));
    let committed = known.map(|(_, position)| position.committed).max().unwrap_or(best.committed);
    let mut witnesses = BTreeSet::new();
    for (path, other) in survivors {
        let name = path.display();
        let conflict = first_conflict(other, best);
        if other.ids.cluster_id != best.ids.cluster_id
            || conflict.is_some_and(|index| index <= other.committed)
            || other.lineage.conflicts_with(&best.lineage)
        {
            return Err(format!(
                "{name} ({other}) and {} ({best}) have different histories; give only the members of the history that you want to keep",
                chosen.display()
            ));
        }
        if path != chosen {
            findings.push(format!("not chosen: {name} ({other})"));
        }
        if other.history.is_some() != best.history.is_some() && other.last().term > Term(1) {
            findings.push(format!(
                "may be lost: the writes of {name}, if it belongs to another history than the chosen member; only one of \
                 the two knows the name of its history"
            ));
        }
        if other.has_lost_data {
            findings
                .push(format!("may be lost: entries that {name} had acknowledged before it was rolled back"));
        }
        let recorded = |witness: &Position| witness.directories.get(&other.ids.member_id).copied();
        let counts = survivors.iter().all(|(_, witness)| volume_counts(other.directory, recorded(witness)));
        if !counts {
            findings.push(format!(
                "not counted: {name} is not the volume that another survivor records for its member; \
                 export that volume too if it still exists"
            ));
        }
        if let Some(first) = conflict {
            let verdict = if first <= committed { "never committed" } else { "left out" };
            let last = other.last().index;
            findings.push(format!(
                "{verdict}: entries {first} to {last} of {name}, which a later leader has replaced"
            ));
        }
        match other.promised.filter(|promised| last.is_behind(*promised)) {
            Some(promised) => findings.push(format!(
                "may be lost: entries up to term {} that {name} may have acknowledged, and that no survivor has; \
                 cairnctl salvage on its data directory saves the intact entries after a damaged part of its log",
                promised.term
            )),
            // A wiped member can create its initial state again. The first leader has term 2.
            None if other.last().term <= Term(1) || !counts => {}
            None => drop(witnesses.insert(other.ids.member_id)),
        }
    }
    // A write is safe if the voters that are not here cannot have formed a quorum among themselves.
    let absent = |voters: &Vec<MemberId>| voters.iter().filter(|id| !witnesses.contains(id)).count();
    if let Some(voters) = best.voters.iter().find(|voters| absent(voters) >= quorum(voters.len())) {
        findings.push(format!(
            "may be lost: acknowledged writes after entry {committed}, because {} of {} voters are missing or \
             incomplete, and they are a quorum",
            absent(voters),
            voters.len()
        ));
    }
    if committed < last.index {
        findings.push(format!(
            "doubtful: entries {} to {} are included, because they may have been acknowledged, although no survivor \
             knows them as committed",
            committed + 1,
            last.index
        ));
    }
    Ok((chosen, findings))
}

/// Returns the first recorded entry of `other` that the best log contradicts.
fn first_conflict(other: &Position, best: &Position) -> Option<Index> {
    let first = other.terms.first()?.index.max(best.terms.first()?.index);
    // A term changes only after one of the recorded entries.
    let changes = other.terms.iter().chain(&best.terms).map(|last| last.index + 1);
    let compared = changes.chain([first]).filter(|index| (first..=other.last().index).contains(index));
    compared.filter(|index| other.term(*index) != best.term(*index)).min()
}

#[cfg(test)]
mod tests {
    use cairn_core::identity::DirectoryId;
    use cairn_core::wal::Metadata;

    use super::*;

    /// Returns a survivor of a cluster with `voters` members. `ends` has the last index and the term of each term.
    fn survivor(id: u64, voters: u64, committed: u64, ends: &[(u64, u64)]) -> (&'static Path, Position) {
        let terms = [(5, 1)]
            .iter()
            .chain(ends)
            .map(|(index, term)| LogStart { index: Index(*index), term: Term(*term) });
        let position = Position {
            ids: Metadata { cluster_id: 9, member_id: MemberId(id) },
            committed: Index(committed),
            promised: None,
            history: None,
            terms: terms.collect(),
            voters: [(1..=voters).map(MemberId).collect(), (1..=voters).map(MemberId).collect()],
            ..Position::default()
        };
        (Path::new(["", "a", "b", "c", "d"][usize::try_from(id).unwrap()]), position)
    }

    fn kinds(survivors: &[(&Path, Position)]) -> String {
        let (chosen, findings) = choose(survivors).unwrap();
        let kinds: Vec<_> = findings[1..].iter().filter_map(|line| line.split(':').next()).collect();
        format!("{}: {}", chosen.display(), kinds.join(", "))
    }

    #[test]
    fn a_later_term_wins_against_a_longer_log() {
        let (deposed, later) = (survivor(1, 5, 20, &[(50, 2)]), survivor(2, 5, 30, &[(20, 2), (31, 3)]));
        let (_, findings) = choose(&[deposed.clone(), later.clone()]).unwrap();
        assert!(findings[2].starts_with("never committed: entries 21 to 50 of a"), "{findings:?}");
        assert_eq!(kinds(&[later, deposed.clone()]), "b: not chosen, never committed, may be lost, doubtful");
        let undecided = survivor(2, 3, 20, &[(20, 2), (21, 3)]);
        assert_eq!(kinds(&[deposed, undecided]), "b: not chosen, left out, doubtful");
    }

    #[test]
    fn nothing_is_lost_only_if_the_survivors_meet_every_quorum() {
        let member = |id, voters| survivor(id, voters, 30, &[(30, 2)]);
        assert_eq!(kinds(&[member(1, 2)]), "a: ");
        assert_eq!(kinds(&[member(1, 3)]), "a: may be lost");
        assert_eq!(kinds(&[member(1, 3), member(1, 3)]), "a: may be lost");
        assert_eq!(kinds(&[member(1, 3), member(2, 3)]), "b: not chosen");
        assert_eq!(
            kinds(&[member(4, 3), member(2, 3)]),
            "b: not chosen, may be lost",
            "a learner is no witness"
        );
        assert_eq!(
            kinds(&[member(1, 3), survivor(2, 3, 5, &[])]),
            "a: not chosen, may be lost",
            "a wiped member"
        );
        let mut damaged = survivor(1, 3, 20, &[(20, 2)]);
        damaged.1.promised = Some(LogStart { index: Index(30), term: Term(2) });
        assert_eq!(kinds(&[damaged.clone(), member(2, 3)]), "b: not chosen");
        damaged.1.promised = Some(LogStart { index: Index(31), term: Term(2) });
        assert_eq!(kinds(&[damaged, member(2, 3)]), "b: not chosen, may be lost, may be lost");
    }

    #[test]
    fn a_volume_that_a_return_has_retired_is_no_witness() {
        let with = |id, last, own, recorded| {
            let (path, position) = survivor(id, 3, last, &[(last, 2)]);
            let directories = [(MemberId(1), DirectoryId(recorded))].into();
            (path, Position { directory: Some(DirectoryId(own)), directories, ..position })
        };
        assert_eq!(kinds(&[with(1, 20, 7, 7), with(2, 30, 9, 7)]), "b: not chosen");
        assert_eq!(kinds(&[with(1, 20, 7, 7), with(2, 30, 9, 8)]), "b: not chosen, not counted, may be lost");
        assert_eq!(kinds(&[with(1, 30, 8, 8), with(2, 20, 9, 7)]), "a: not chosen");
    }

    #[test]
    fn a_position_is_no_proof_of_a_shared_history() {
        let named = |id, history: Option<u64>| {
            let (path, position) = survivor(id, 3, 30, &[(30, 2)]);
            (path, Position { history: history.map(|history| (HistoryId(history), 20)), ..position })
        };
        assert_eq!(check_histories(&[named(1, Some(7)), named(2, Some(7)), named(3, None)]), Ok(()));
        let error = check_histories(&[named(1, Some(7)), named(2, Some(8))]).unwrap_err();
        assert!(error.contains("b: history 0000000000000008, revision 20"), "{error}");
        assert_eq!(kinds(&[named(1, Some(7)), named(2, None)]), "b: not chosen, may be lost");
    }

    #[test]
    fn members_with_different_histories_are_refused() {
        let (own, mut foreign) = (survivor(1, 3, 30, &[(30, 2)]), survivor(2, 3, 30, &[(30, 2)]));
        foreign.1.ids.cluster_id = 8;
        for other in [foreign, survivor(2, 3, 30, &[(20, 2), (30, 3)])] {
            assert!(choose(&[own.clone(), other]).unwrap_err().contains("different histories"));
        }
    }
}
