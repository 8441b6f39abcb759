//! Opens the files of a member that has a log, and finds out whether they are damaged.
//!
//! The server runs [`open_files`] on the real files. [`rehearse`] runs it on copies in memory, for `--dry-run`,
//! `cairnctl verify` and before a new cluster is forced.
//!
//! The whole database is examined if it cannot be opened, if the last run found damage, or before a new cluster is forced.
//! A file that turns out to be intact is used, so a transient read error costs no data.
//!
//! Invariant: a damaged database is never changed or removed here. Only a complete state from a peer replaces it.

use std::ops::Bound;
use std::sync::Arc;

use cairn_core::backend::tree::{TreeBackend, is_newer_format};
use cairn_core::backend::{Backend as _, Table};
use cairn_core::command::{Command, MemberChange, Op};
use cairn_core::disk::Disk;
use cairn_core::error::{Fatal, FatalKind};
use cairn_core::mvcc::Store;
use cairn_core::node::{
    self, BOOTSTRAP_TERM, Damage, Node, Recovered, check_continuity, diagnose, force_new_cluster, open_log,
    unapplied_log,
};
use cairn_core::start::{Health, Plan};
use cairn_core::state::lineage_of;
use cairn_core::time::Time;
use cairn_core::types::{Index, MemberId};
use cairn_core::wal::{LogEntry, Metadata, TailReport, Wal, WalOptions};

use crate::backend_file::{self, BackendFile, FileState};
use crate::data_dir::DataDir;
use crate::read_only::{self, log_copy, open_read_only, readable_database};
use crate::records;
use crate::shadow::Marker;
use crate::start::Findings;

/// An open database with its file's status.
pub type Database = (Arc<TreeBackend>, FileState);

/// How the files are opened.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The settings of the log.
    pub wal: WalOptions,
    /// Whether every block of the database is verified, even if no damage is suspected. Only for copies in memory.
    pub verify_all: bool,
}

/// The files that a node starts from.
pub struct Files<D: Disk> {
    /// What the start does with the files.
    pub plan: Plan,
    /// The member and its cluster.
    pub ids: Metadata,
    /// The log, ready for appends.
    pub wal: Wal<D>,
    /// The contents of the log.
    pub log: Recovered,
    /// What was repaired in the log.
    pub tail: TailReport,
    /// The backend for the node. It is empty if the database is [`Damage::Lost`], and read-only if it is
    /// [`Damage::ReadOnly`].
    pub database: Database,
    /// The condition of the database, which the node must know of.
    pub damage: Option<Damage>,
    /// The first error of a damaged database.
    pub error: Option<Fatal>,
}

/// Carries out [`Plan::Examine`]: opens the log on `disk` and the database, and decides again. `open` opens the database for writing.
///
/// # Errors
/// The start is refused. The message has the reason and the remedy.
///
/// # Panics
/// The findings allow no examination.
pub fn open_files<D: Disk>(
    findings: &Findings,
    disk: D,
    options: Options,
    open: &dyn Fn() -> Result<Database, Fatal>,
) -> Result<Files<D>, Fatal> {
    assert_eq!(findings.decide(), Ok(Plan::Examine), "no refused log is opened");
    let dir = findings.dir();
    let is_forced = findings.evidence().is_forced;
    // A forced start leaves no member to fetch data from, and a leader of etcd must not be disturbed.
    let may_fetch = !findings.evidence().is_in_transition && !is_forced;
    let (wal, found) = open_log(disk, options.wal, || readable_database(dir), may_fetch)?;
    match &found.tail {
        TailReport::Clean => {}
        TailReport::Torn { .. } => tracing::warn!(tail = ?found.tail, "repaired the torn end of the log"),
        TailReport::Rebuilt { damage } => tracing::error!(
            wal_dir = %dir.wal().display(),
            error = damage,
            "the log is damaged; rebuilt it from its intact entries"
        ),
    }
    let (ids, tail, log) = (found.metadata, found.tail.clone(), Recovered::from(found));
    // A forced start and a damaged log leave no way back, so the whole database is verified first.
    let is_last_copy = is_forced || wal.superseded().is_some() || !log.damaged.is_empty();
    let opened = open_database(dir, ids, &log, options.verify_all, is_last_copy, open);
    let (health, error) = match &opened {
        Err(error) if error.kind == FatalKind::Unsupported => (Health::Newer, Some(error)),
        Err(error) if error.kind == FatalKind::Foreign => (Health::Mismatched, Some(error)),
        Err(error) => return Err(error.clone()),
        Ok((_, damage, error)) => (log.health(damage.as_ref()), error.as_ref()),
    };
    let plan = findings.with_health(health, error.map(Fatal::to_string).unwrap_or_default()).decide()?;
    let (database, damage, error) = opened?;
    Ok(Files { plan, ids, wal, log, tail, database, damage, error })
}

/// Returns the last three fields of [`Files`].
fn open_database(
    dir: &DataDir,
    ids: Metadata,
    log: &Recovered,
    verify_all: bool,
    is_last_copy: bool,
    open: &dyn Fn() -> Result<Database, Fatal>,
) -> Result<(Database, Option<Damage>, Option<Fatal>), Fatal> {
    let path = dir.backend();
    let described = |error: Fatal| error.context(format!("cannot open backend {}", path.display()));
    let exists = path.try_exists().map_err(|error| described(error.into()))?;
    if exists && is_newer_format(&BackendFile::read_only(&path).map_err(|error| described(error.into()))?) {
        return Err(described(Fatal::unsupported("a later release has written it in an unsupported format")));
    }
    let attempt = || -> Result<Database, Fatal> {
        let (backend, file) = open()?;
        check_owner(dir, ids.member_id, &backend, log)?;
        check_restored(dir, &backend, log)?;
        check_retired(dir, ids.member_id, &backend, log)?;
        check_continuity(backend.clone(), log).map_err(described)?;
        Ok((backend, file))
    };
    if exists && !dir.is_suspect() && (verify_all || crate::salvage::may_open_for_writing(dir, is_last_copy))
    {
        match attempt() {
            Ok(database) if !verify_all => return Ok((database, None, None)),
            Ok(_) => {}
            // The file belongs to another member, and must not be replaced.
            Err(error) if error.kind == FatalKind::Foreign => return Err(error),
            // A lack of space is no sign of damage.
            Err(error) if error.kind == FatalKind::Full => return Err(error),
            Err(error) => tracing::warn!(error = error.message, "cannot use the database"),
        }
    }

    tracing::info!(path = %path.display(), "verifying the whole database");
    let opened = open_read_only(dir);
    let (damage, error) = diagnose(opened.clone(), ids, log);
    let Some(error) = error else {
        return Ok((attempt()?, Some(damage), None));
    };
    let backend = match damage {
        Damage::Lost { .. } => TreeBackend::in_memory(backend_file::options(false)).map(Arc::new),
        Damage::ReadOnly | Damage::Gone => opened,
    };
    Ok(((backend.map_err(described)?, FileState::default()), Some(damage), Some(error)))
}

/// Checks that the WAL and the database belong to the same member. A wrong mount can pair those of two members.
fn check_owner(
    dir: &DataDir,
    id: MemberId,
    backend: &Arc<TreeBackend>,
    log: &Recovered,
) -> Result<(), Fatal> {
    let (start, log) = (log.log_start, &log.entries[..]);
    let view = backend.view()?;
    let Err(error) = read_only::check_owner(dir, id, &*view) else { return Ok(()) };
    let applied = check_continuity(backend.clone(), &Recovered::default())?;
    if read_only::adds_member(&log[log.partition_point(|entry| entry.index <= applied.index)..], id) {
        return Ok(());
    }
    let mut known = Vec::new();
    // A shadow may replay etcd's log from its start, and flush before its own addition has arrived.
    if Marker::read(dir)?.is_in_transition() {
        // A trimmed log may add no member at all, so only the database's position can be compared.
        let is_in_log = applied == start || log.iter().any(|entry| entry.position() == applied);
        if start.index > Index(0) && is_in_log && !log.iter().any(|entry| names_member(entry, id)) {
            return Ok(());
        }
        for row in view.range(Table::Members, Bound::Unbounded, Bound::Unbounded)? {
            known.extend(row?.0.first_chunk().map(|id| MemberId(u64::from_be_bytes(*id))));
        }
    }
    if known.into_iter().any(|id| read_only::adds_member(log, id)) { Ok(()) } else { Err(error) }
}

/// Checks that a database which has applied nothing since its restore is not paired with the log from before that restore.
/// The two have the same IDs, and the log would repeat the writes that the restore has undone.
fn check_restored(dir: &DataDir, backend: &Arc<TreeBackend>, log: &Recovered) -> Result<(), Fatal> {
    let applied = check_continuity(backend.clone(), &Recovered::default())?;
    if applied.term != BOOTSTRAP_TERM || log.last() == applied {
        return Ok(());
    }
    let default = DataDir::new(&dir.root().to_string_lossy(), None);
    let has_unused_log =
        default.wal() != dir.wal() && read_only::read_log(&default).is_ok_and(|own| own.last() == applied);
    let is_contradicted = applied.index <= log.hard_state.commit
        && log.entries.iter().any(|entry| entry.index == applied.index && entry.term != applied.term);
    if !has_unused_log && !is_contradicted {
        return Ok(());
    }
    let mut text = format!(
        "the database {} was restored, but the log in {} is from before that restore: they do not belong together",
        dir.backend().display(),
        dir.wal().display()
    );
    if has_unused_log {
        text += &format!(
            ". The restore has written its log to {}; repeat it with --wal-dir",
            default.wal().display()
        );
    }
    Err(Fatal::new(FatalKind::Foreign, text))
}

/// Checks that the database from before a wipe is not paired with the log on which the member has healed. The member would
/// advance that database beyond its own log, whose volume may be mounted next.
fn check_retired(
    dir: &DataDir,
    id: MemberId,
    backend: &Arc<TreeBackend>,
    log: &Recovered,
) -> Result<(), Fatal> {
    let applied = check_continuity(backend.clone(), &Recovered::default())?;
    let is_ahead_of_blank_log = log.last().term <= BOOTSTRAP_TERM && applied.term > BOOTSTRAP_TERM;
    let is_beside_empty_log =
        (log.awaits_first_snapshot() || is_ahead_of_blank_log) && log.promised != Some(applied);
    if applied.index >= log.log_start.index && !is_beside_empty_log {
        return Ok(());
    }
    let bound = lineage_of(&Store::open(backend.clone())?.view())?.directory(id);
    if bound.zip(records::identity(dir)?.directory).is_none_or(|(bound, own)| bound.continues(own)) {
        return Ok(());
    }
    let text = format!(
        "the database {} is from before the member began to heal itself with the log in {}: they do not belong together",
        dir.backend().display(),
        dir.wal().display()
    );
    Err(Fatal::new(FatalKind::Foreign, text))
}

/// Returns whether an entry shows that the log has reached the addition of member `id`.
fn names_member(entry: &LogEntry, id: MemberId) -> bool {
    Command::decode(&entry.data).is_ok_and(|command| {
        command.id.origin == id
            || match command.op {
                Op::Member(MemberChange::Add(added)) => added.id == id,
                Op::Member(MemberChange::Promote(member) | MemberChange::Update(member, _))
                | Op::Publish { member, .. } => member == id,
                _ => false,
            }
    })
}

/// What a start that is not refused does. Each text describes the damage and the next step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The member has all of its data.
    Serves,
    /// The member lacks data, and fetches it from other members.
    Repairs(String),
    /// The only member's database is damaged.
    ServesReads(String),
    /// The database is unusable, and no other member is known.
    ServesNothing(String),
}

/// The result of [`rehearse`].
#[derive(Debug)]
pub struct Rehearsal {
    /// The member and its cluster.
    pub ids: Metadata,
    /// The contents of the log.
    pub log: Recovered,
    /// The backend that the node starts with.
    pub backend: Arc<TreeBackend>,
    /// What the member does.
    pub outcome: Outcome,
    /// The damage that costs no data.
    pub harmless: Vec<String>,
}

/// Starts a node on the files without changing them. All blocks are verified, because a running member would soon find
/// their damage and start again. `has_peers` tells whether the member's flags name other members.
///
/// # Errors
/// The start is refused.
pub fn rehearse(findings: &Findings, has_peers: bool) -> Result<Rehearsal, Fatal> {
    let dir = findings.dir();
    // The log lines of a start would claim repairs that do not happen.
    let _quiet = tracing::subscriber::set_default(tracing::subscriber::NoSubscriber::new());
    let wal = WalOptions { fsync: false, ..crate::miniature::wal_options() };
    let options = Options { wal, verify_all: true };
    let open = || Ok((open_read_only(dir)?, FileState::default()));
    let Files { plan, ids, log, tail, database: (backend, _), damage, error, .. } =
        open_files(findings, log_copy(dir)?, options, &open)?;
    let mut started = log.clone();
    if plan == Plan::Force {
        force_new_cluster(ids, 0, &mut started, backend.clone())?;
    }
    let config =
        node::Config { damage: damage.clone(), ..node::Config::new(ids.member_id, ids.cluster_id, 0, 0) };
    Node::start(config, started, backend.clone(), Time(0))?;

    let damaged = |consequence: &str| {
        format!(
            "{} is damaged, so {consequence}: {}",
            dir.backend().display(),
            error.map(String::from).unwrap_or_default()
        )
    };
    let outcome = match damage {
        Some(Damage::Lost { members, removed }) => {
            let is_peer =
                |id: MemberId| ![MemberId::NONE, ids.member_id].contains(&id) && !removed.contains(&id);
            let origins =
                log.entries.iter().filter_map(|entry| Some(Command::decode(&entry.data).ok()?.id.origin));
            let is_unknown = !members.iter().any(|member| member.id == ids.member_id);
            if members.iter().any(|member| is_peer(member.id))
                || is_unknown && (has_peers || origins.into_iter().any(is_peer))
            {
                Outcome::Repairs(damaged("the start fetches the state of another member"))
            } else {
                Outcome::ServesNothing(damaged(
                    "the member serves no data, because no other member is known; start it if it has peers, or run cairnctl salvage",
                ))
            }
        }
        Some(Damage::ReadOnly) => {
            Outcome::ServesReads(damaged("the member serves only reads; run cairnctl salvage"))
        }
        Some(Damage::Gone) | None if plan == Plan::Return => Outcome::Repairs(format!(
            "{} was wiped or rolled back; the start fetches the lost data from other members",
            dir.root().display()
        )),
        Some(Damage::Gone) | None => log_outcome(dir, &log, &backend)?,
    };
    let mut harmless = Vec::from_iter(match tail {
        TailReport::Clean => None,
        TailReport::Torn { file, offset, what } => {
            Some(format!("the last write to {file} at {offset} was torn ({what}); it was never acknowledged"))
        }
        TailReport::Rebuilt { damage } => {
            Some(format!("the log is damaged in {damage}; the start rebuilds it"))
        }
    });
    harmless.extend(log.damaged.iter().map(|damaged| {
        let (id, file) = (damaged.id, &damaged.file);
        format!("entry {} of term {} is damaged in {file}; the database has it", id.index, id.term)
    }));
    harmless.extend(backend.damaged_head().map(|damage| format!("a head of the database is lost: {damage}")));
    harmless.retain(|_| outcome == Outcome::Serves);
    Ok(Rehearsal { ids, log, backend, outcome, harmless })
}

/// Returns the outcome for a node that has started with an intact database.
fn log_outcome(dir: &DataDir, log: &Recovered, backend: &Arc<TreeBackend>) -> Result<Outcome, Fatal> {
    let applied = check_continuity(backend.clone(), log)?;
    let lacks = |what: String| {
        Outcome::Repairs(format!(
            "the log in {} {what}; the start fetches them from other members",
            dir.wal().display()
        ))
    };
    Ok(match unapplied_log(log.clone(), applied) {
        Ok(rest) if rest.promised.is_none() => Outcome::Serves,
        Ok(rest) => {
            lacks(format!("lacks entries after {} that the member may have acknowledged", rest.last().index))
        }
        Err(_) => {
            let needed = log.damaged.iter().filter(|damaged| damaged.id.index > applied.index);
            let needed: Vec<_> = needed
                .map(|damaged| format!("entry {} is damaged in {}", damaged.id.index, damaged.file))
                .collect();
            lacks(format!("has lost entries ({})", needed.join(", ")))
        }
    })
}

#[cfg(test)]
mod tests {
    use cairn_core::api::Member;
    use cairn_core::caller::Caller;
    use cairn_core::command::CommandId;
    use cairn_core::node::bootstrap_batch;
    use cairn_core::testing::membership;
    use cairn_core::types::Term;
    use cairn_core::wal::{EntryKind, LogStart};

    use super::*;

    #[test]
    fn only_a_shadow_may_have_a_database_that_does_not_know_it() {
        let root = tempfile::tempdir().unwrap();
        let dir = DataDir::new(root.path().to_str().unwrap(), None);
        let _lock = dir.open().unwrap();
        let backend = Arc::new(TreeBackend::in_memory(backend_file::options(false)).unwrap());
        backend.commit(&bootstrap_batch(&membership(1)).0).unwrap();
        let op = Op::Member(MemberChange::Add(membership(1).members().next().unwrap().clone()));
        let data = Command { id: CommandId::ETCD, caller: Caller::Internal, op }.encode();
        let log =
            [LogEntry { term: Term(1), index: Index(1), kind: EntryKind::ConfChange, data: data.into() }];
        let check_after = |log_start, entries: &[LogEntry]| {
            let log = Recovered { log_start, entries: entries.to_vec(), ..Recovered::default() };
            check_owner(&dir, MemberId(7), &backend, &log).map_err(|error| error.kind)
        };
        let check = |entries| check_after(LogStart::default(), entries);
        let trimmed = |term| check_after(LogStart { index: Index(1), term: Term(term) }, &[]);
        assert_eq!(trimmed(1), Err(FatalKind::Foreign));
        assert_eq!(check(&log), Err(FatalKind::Foreign));
        Marker::Following.write(&dir).unwrap();
        assert_eq!([check(&log), check(&[])], [Ok(()), Err(FatalKind::Foreign)]);
        assert_eq!([trimmed(1), trimmed(2)], [Ok(()), Err(FatalKind::Foreign)]);
        let after_promotion = |id| {
            let op = Op::Member(MemberChange::Promote(MemberId(id)));
            let data = Command { id: CommandId::ETCD, caller: Caller::Internal, op }.encode().into();
            check_after(log[0].position(), &[LogEntry { index: Index(2), data, ..log[0].clone() }])
        };
        assert_eq!([8, 7].map(after_promotion), [Ok(()), Err(FatalKind::Foreign)]);

        let own = Member { id: MemberId(7), ..membership(1).members().next().unwrap().clone() };
        let op = Op::Member(MemberChange::Add(own));
        let data = Command { id: CommandId::ETCD, caller: Caller::Internal, op }.encode();
        let added_at =
            |index| [LogEntry { index: Index(index), data: data.clone().into(), ..log[0].clone() }];
        let [applied, unapplied] = [1, 2].map(added_at);
        assert_eq!([check(&applied), check(&unapplied)], [Err(FatalKind::Foreign), Ok(())]);
    }
}
