//! The one decision of every start: whose data is this, and may it vote?
//!
//! A caller collects [`Evidence`] without writing, [`decide`] turns it into a [`Plan`] or a [`Refusal`], and the caller
//! carries the plan out. Two kinds of evidence are costly, so a caller collects them when a plan asks for them, and decides
//! again: the peers' member lists, and the [`Health`] of a member's files.
//!
//! Invariant: no plan creates a member while any file shows that a member has run here. Beside a stored refusal, a member
//! votes only after its return, after a forced start, or under an ID that a running cluster has added.

mod refusal;
#[cfg(test)]
mod tests;

pub use refusal::{Record, Refusal, Refused};

use crate::identity::DirectoryId;
use crate::wal::Metadata;

/// All that decides a start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Evidence {
    /// The contents of the data directory.
    pub files: Files,
    /// The refusal that an earlier start has stored.
    pub record: Option<Record>,
    /// The log reaches [`Record::lacked`], so the operator has put the right files in its place.
    pub has_regained: bool,
    /// What the peers know about this member.
    pub peers: Peers,
    /// What a record outside the members, such as a ConfigMap, says about the log's cluster.
    pub registry: Registry,
    /// `--force-new-cluster` is set.
    pub is_forced: bool,
    /// The member belongs to a cluster that may have members of etcd.
    pub is_in_transition: bool,
}

/// The contents of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Files {
    /// Neither a log nor a database exists, except for the empty ones with which a wiped member has awaited its return.
    Empty,
    /// A restore or a copy was interrupted.
    Unfinished,
    /// A first start died before it created the log, so no write in the database was acknowledged.
    UnusedDatabase,
    /// Only the log's end record shows that a member has run.
    EndRecord,
    /// A member has run on the database, and its log is elsewhere.
    Database {
        /// All blocks were verified. Only a forced start verifies them.
        is_intact: bool,
    },
    /// A log exists, so the `--initial-*` flags are ignored.
    Log {
        /// The directory's identity, once it has one.
        directory: Option<DirectoryId>,
        /// The result of opening the log and the database.
        health: Health,
    },
}

/// The condition of a log and its database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    /// The files have not been opened yet.
    Unexamined,
    /// The database is intact, and no entry is damaged.
    Intact,
    /// The database is intact, and some entries are damaged.
    DamagedEntries,
    /// The database is unusable.
    LostDatabase,
    /// The only member's database is damaged, but its log can be applied.
    ReadableDatabase,
    /// A later release has written the database.
    Newer,
    /// The log and the database belong to different members.
    Mismatched,
}

/// What the peers' member lists say about this member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Peers {
    /// No peer has been asked yet.
    NotAsked,
    /// The flags describe a new cluster, and no peer knows that this member has run.
    NoObjection,
    /// The flags describe a new cluster, and name no peer.
    Alone,
    /// A running cluster waits for the first start of the member with these IDs.
    Await(Metadata),
    /// A peer knows that the member with these IDs has run.
    KnowRun(Metadata),
    /// The same for a member that must join, if no member runs etcd and no other process serves its peer URLs.
    Miss(Metadata),
    /// The cluster has removed the member with these IDs.
    Removed(Metadata),
    /// The member must join, and no peer responds.
    Silent,
    /// The member must join, and no peer that responds has ever had a quorum.
    NeverRan,
    /// The member must join, and the cluster's peer URLs differ from the flags.
    OtherUrls,
}

/// What a record outside the members says about the log's cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Registry {
    /// No record exists, or it cannot be read.
    Unknown,
    /// The record names the log's cluster.
    Agrees,
    /// The record names another cluster.
    Contradicts,
}

/// What a start does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Plan {
    /// Ask the peers, and decide again.
    AskPeers,
    /// Open the files, and decide again.
    Examine,
    /// Create the cluster that the flags describe.
    Create,
    /// Create an empty member, to which a leader sends the state.
    Join,
    /// Like [`Plan::Create`], but the member takes no part in Raft until it has returned, or has found all members empty.
    CreateAndReturn,
    /// Like [`Plan::Join`], but the member takes no part in Raft until it has returned.
    JoinAndReturn,
    /// Like [`Plan::Restart`], with the same restriction.
    Return,
    /// Continue with the files.
    Restart,
    /// Fetch the damaged entries or a state from the peers, and then continue.
    Repair,
    /// Serve reads from the damaged database.
    ReadOnly,
    /// Begin another history, with this member alone.
    Force,
    /// Do the same without a log.
    ForceFromDatabase,
    /// Move the files of a removed member aside, and decide again.
    SetAside,
}

impl Evidence {
    /// Returns the evidence of a plain start that knows only its files.
    pub fn of(files: Files) -> Self {
        Self {
            files,
            record: None,
            has_regained: false,
            peers: Peers::NotAsked,
            registry: Registry::Unknown,
            is_forced: false,
            is_in_transition: false,
        }
    }

    /// Returns the stored refusal, if it concerns the log that is in place.
    pub fn standing_record(&self) -> Option<Record> {
        let Files::Log { directory, .. } = self.files else { return None };
        self.record.filter(|record| record.concerns_log(directory) && !self.has_regained)
    }

    /// Adds the result of [`Plan::Examine`].
    ///
    /// # Panics
    /// The member has no log.
    #[must_use]
    pub fn with_health(self, health: Health) -> Self {
        let Files::Log { directory, .. } = self.files else { panic!("only a log is examined") };
        Self { files: Files::Log { directory, health }, ..self }
    }
}

/// Decides how a member starts.
///
/// # Errors
/// The member must not start.
pub fn decide(evidence: &Evidence) -> Result<Plan, Refusal> {
    match evidence.files {
        Files::Unfinished => Err(Refusal::UnfinishedRestore),
        _ if evidence.is_forced && evidence.is_in_transition => Err(Refusal::InTransition),
        Files::EndRecord => Err(Refusal::MissingLog),
        Files::Database { .. } if !evidence.is_forced => Err(Refusal::MissingLog),
        Files::Database { is_intact: true } => Ok(Plan::ForceFromDatabase),
        Files::Database { is_intact: false } => Err(Refusal::ForcedWithoutDatabase),
        Files::UnusedDatabase if evidence.is_forced => Err(Refusal::ForcedWithoutDatabase),
        // The flag may be left over from a recovery, so it does not end the refusal of a member without data.
        Files::Empty | Files::UnusedDatabase => decide_first_start(evidence),
        Files::Log { health, .. } => decide_restart(evidence, health),
    }
}

fn decide_first_start(evidence: &Evidence) -> Result<Plan, Refusal> {
    let record = evidence.record;
    match evidence.peers {
        Peers::NotAsked => Ok(Plan::AskPeers),
        // Other IDs prove nothing: a start script may omit the --initial-* flags once the directory has any file.
        Peers::Alone => record.map_or(Ok(Plan::Create), |record| Err(record.refusal)),
        Peers::NoObjection if record.is_some() => Ok(Plan::CreateAndReturn),
        Peers::NoObjection => Ok(Plan::Create),
        // A peer that has not applied the member's first start yet may still wait for it.
        Peers::Await(ids) if record.is_some_and(|record| record.ids == Some(ids)) => Ok(Plan::JoinAndReturn),
        Peers::Await(_) => Ok(Plan::Join),
        Peers::Miss(_) => Ok(Plan::JoinAndReturn),
        Peers::KnowRun(_) => Err(Refusal::Wiped),
        Peers::Removed(_) => Err(Refusal::Removed),
        Peers::Silent => Err(Refusal::NoPeer),
        Peers::NeverRan => Err(Refusal::NoCluster),
        Peers::OtherUrls => Err(Refusal::OtherUrls),
    }
}

fn decide_restart(evidence: &Evidence, health: Health) -> Result<Plan, Refusal> {
    if evidence.registry == Registry::Contradicts {
        return Err(Refusal::OtherCluster);
    }
    if matches!(evidence.peers, Peers::Removed(_)) {
        return Ok(Plan::SetAside);
    }
    if let Some(record) = evidence.standing_record() {
        let is_withdrawn = record.refusal == Refusal::OtherCluster && evidence.registry == Registry::Agrees;
        // The flag may be left over from a recovery, and must not make a cluster out of a wiped member's empty log.
        let is_overruled = evidence.is_forced && !record.awaits_data();
        if !is_overruled && !is_withdrawn {
            if evidence.is_forced || evidence.is_in_transition {
                return Err(record.refusal);
            }
            // The remedy for a wipe needs an empty directory, so it is never repeated beside a log.
            return match health {
                _ if record.lacked.is_none() && record.refusal == Refusal::Wiped => Err(Refusal::Remains),
                _ if record.lacked.is_none() => Err(record.refusal),
                Health::Unexamined => Ok(Plan::Examine),
                Health::Intact => Ok(Plan::Return),
                Health::Newer => Err(Refusal::NewerFormat),
                Health::Mismatched => Err(Refusal::MismatchedFiles),
                Health::DamagedEntries | Health::LostDatabase | Health::ReadableDatabase => {
                    Err(Refusal::Remains)
                }
            };
        }
    }
    match health {
        Health::Unexamined => Ok(Plan::Examine),
        Health::Newer => Err(Refusal::NewerFormat),
        Health::Mismatched => Err(Refusal::MismatchedFiles),
        // etcd cannot send the repairs that Cairn's members send each other.
        Health::DamagedEntries | Health::LostDatabase | Health::ReadableDatabase
            if evidence.is_in_transition =>
        {
            Err(Refusal::InTransition)
        }
        // A member that serves only reads has no other members to remove.
        Health::ReadableDatabase => Ok(Plan::ReadOnly),
        Health::LostDatabase if evidence.is_forced => Err(Refusal::ForcedWithoutDatabase),
        Health::Intact | Health::DamagedEntries if evidence.is_forced => Ok(Plan::Force),
        Health::LostDatabase | Health::DamagedEntries => Ok(Plan::Repair),
        Health::Intact => Ok(Plan::Restart),
    }
}
