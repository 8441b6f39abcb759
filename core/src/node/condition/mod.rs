//! A member's condition, and what a member may do in each condition.
//!
//! A [`Condition`] has one mode from each enum of this file. [`Condition::is_legal`] says which modes combine, the table
//! in `duties` maps them to [`Duties`], and `limits` says which requests each [`Limit`] refuses. `referral` says
//! which requests go to other members, `verdict` judges the member's health, and `modes` has the transitions.
//! The node, the probes, the peer port, admission, the status page and the metrics all read these answers.
//!
//! Invariant: the node derives its condition whenever it needs one, so a condition is never stale.

mod duties;
mod limits;
mod modes;
mod referral;
#[cfg(test)]
mod tests;
mod verdict;

pub use duties::{Campaign, Duties, Health, Source, Vote};
pub use limits::{Limit, Limits};
pub(crate) use modes::Modes;
pub use referral::{Need, Refer, Referral};
pub use verdict::Verdict;

/// Defines an enum of modes with the list of its variants, so that the tests meet each new mode. The first mode is the
/// ordinary one.
macro_rules! modes {
    ($(#[$about:meta])* $name:ident { $(#[$first_doc:meta])* $first:ident, $($(#[$doc:meta])* $mode:ident = $text:literal,)* }) => {
        $(#[$about])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub enum $name {
            $(#[$first_doc])* #[default] $first,
            $($(#[$doc])* $mode,)*
        }

        impl $name {
            /// All modes of this kind.
            pub const ALL: &[Self] = &[Self::$first, $(Self::$mode,)*];

            /// Returns the name that operators see, or `None` for the ordinary mode.
            pub fn name(self) -> Option<&'static str> {
                match self {
                    Self::$first => None,
                    $(Self::$mode => Some($text),)*
                }
            }
        }
    };
}

modes! {
    /// The health of the database.
    Database {
        /// No damage is known.
        Intact,
        /// The database is unusable. The member runs on an empty state until it has fetched a peer's state.
        Lost = "database_lost",
        /// The database is usable again, but may be older than a state that this member has served.
        CatchingUp = "database_catching_up",
        /// The database is damaged, and no peer has a copy.
        ReadOnly = "database_read_only",
        /// The cluster began empty, and has met an initial member that has the data of an earlier cluster.
        BeganEmpty = "began_empty",
    }
}

modes! {
    /// The health of the log.
    Log {
        /// The log has every entry that this member has acknowledged.
        Intact,
        /// Raft has not started, because the member is fetching damaged entries, or a state that its log continues.
        UnderRepair = "log_under_repair",
        /// The member was wiped or rolled back, and takes no part in Raft before its return.
        Lost = "log_lost",
        /// The log has lost entries at its end, and has not regained the promised position.
        Incomplete = "log_incomplete",
    }
}

modes! {
    /// The free space on the disks.
    Disk {
        /// There is space.
        Free,
        /// Only reserved space is left.
        OnReserve = "disk_on_reserve",
        /// Flushes fail, and changes accumulate in memory.
        Full = "disk_full",
        /// The log or that memory is used up, so no further entry can be applied.
        Exhausted = "disk_exhausted",
    }
}

modes! {
    /// The progress of the storage.
    Pace {
        /// Appends and applies advance.
        Steady,
        /// No committed entry has been applied for an election timeout, which ordinary load can cause.
        Lagging = "apply_lags",
        /// No append has become durable for an election timeout.
        LogHangs = "log_hangs",
        /// No committed entry has been applied for a request timeout.
        ApplyHangs = "apply_hangs",
        /// A read of the database has not finished for an election timeout, outside the event loop.
        ReadHangs = "read_hangs",
        /// A request, a command or a watcher waits for such a read.
        FetchHangs = "fetch_hangs",
        /// The event loop has not run for an election timeout. Only a driver can report this mode.
        LoopBlocked = "loop_blocked",
    }
}

modes! {
    /// The member's contact with the voters.
    Contact {
        /// The member keeps up with a quorum, as far as it knows.
        InStep,
        /// The member applies entries an election timeout later than a quorum of the others, or has only just recovered.
        Behind = "behind",
        /// The member is that late and applies nothing, or it is late by a request timeout.
        FarBehind = "far_behind",
        /// The member reaches no quorum, and so many voters refuse connections that no quorum seems to run.
        NoQuorum = "no_quorum",
        /// The member reaches no quorum, and the silent voters could form one.
        CutOff = "cut_off",
    }
}

modes! {
    /// The member's place in the membership that it has applied.
    Standing {
        /// The member is a voter.
        Voter,
        /// The member is a learner.
        Learner = "learner",
        /// The membership lacks the member, because the member is new or has no state.
        Unlisted = "unlisted",
        /// The member has applied its removal, but the last voter may still need its vote.
        Leaving = "leaving",
        /// The member was removed, and its driver has been told to stop.
        Removed = "removed",
        /// The same for a member that its own state still lists as a learner.
        RemovedLearner = "removed_learner",
    }
}

modes! {
    /// The member's part in a move from etcd.
    Changeover {
        /// No move is in progress.
        None,
        /// A live migration is filling the cluster.
        MigrationTarget = "migration_target",
        /// The member votes in a cluster that may have members of etcd.
        Transition = "transition",
        /// The member follows such a cluster, and its state is not trusted yet.
        Shadow = "shadow",
        /// The member's state differs from etcd's, or soon will.
        Diverged = "diverged",
    }
}

modes! {
    /// A step that the member must finish first.
    Step {
        /// There is no such step.
        None,
        /// The driver is swapping the backend for a snapshot.
        Installing = "installing_snapshot",
        /// The log has not recorded the installed snapshot yet.
        Recording = "recording_snapshot",
        /// A founder listens for the peers of a lost data directory.
        Listening = "listening_for_peers",
        /// An empty member waits for the other initial members to say that they are empty too.
        Founding = "awaiting_founders",
        /// The only voter waits until its log is durable, which the `raft` crate requires of a new leader.
        Syncing = "syncing_log",
        /// A repaired member applies its committed entries, so that it never leads with an older state than it had.
        Replaying = "replaying_log",
    }
}

/// The modes of a member. The first five describe its health, and the next two its standing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct Condition {
    pub database: Database,
    pub log: Log,
    pub disk: Disk,
    pub pace: Pace,
    pub contact: Contact,
    pub standing: Standing,
    pub changeover: Changeover,
    pub step: Step,
}

impl Condition {
    /// Returns whether a member can be in this condition. The node asserts this after every drain.
    pub fn is_legal(self) -> bool {
        let Self { database, log, standing, changeover, step, disk: _, pace: _, contact: _ } = self;
        let fits_database = match database {
            Database::Lost => {
                log == Log::UnderRepair
                    && matches!(standing, Standing::Unlisted | Standing::Removed)
                    && matches!(changeover, Changeover::None | Changeover::Diverged)
            }
            Database::ReadOnly => !matches!(log, Log::UnderRepair | Log::Lost),
            Database::Intact | Database::CatchingUp | Database::BeganEmpty => true,
        };
        let fits_changeover = match changeover {
            Changeover::Transition => matches!(standing, Standing::Voter | Standing::Removed),
            Changeover::Shadow => standing != Standing::Voter,
            Changeover::None | Changeover::MigrationTarget | Changeover::Diverged => true,
        };
        let fits_step = match step {
            Step::Recording => log != Log::UnderRepair,
            Step::Replaying => database == Database::CatchingUp,
            Step::None | Step::Installing | Step::Listening | Step::Founding | Step::Syncing => true,
        };
        fits_database && fits_changeover && fits_step
    }

    /// Returns the names of the modes that are not ordinary.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        let Self { database, log, disk, pace, contact, standing, changeover, step } = self;
        [
            database.name(),
            log.name(),
            disk.name(),
            pace.name(),
            contact.name(),
            standing.name(),
            changeover.name(),
            step.name(),
        ]
        .into_iter()
        .flatten()
    }

    /// Returns the names of all modes that are not ordinary.
    pub fn all_names() -> impl Iterator<Item = &'static str> {
        let names = Database::ALL.iter().map(|mode| mode.name());
        names
            .chain(Log::ALL.iter().map(|mode| mode.name()))
            .chain(Disk::ALL.iter().map(|mode| mode.name()))
            .chain(Pace::ALL.iter().map(|mode| mode.name()))
            .chain(Contact::ALL.iter().map(|mode| mode.name()))
            .chain(Standing::ALL.iter().map(|mode| mode.name()))
            .chain(Changeover::ALL.iter().map(|mode| mode.name()))
            .chain(Step::ALL.iter().map(|mode| mode.name()))
            .flatten()
    }

    /// Returns what the member refers if other members can serve, and the cause.
    pub fn referral(self) -> Option<Referral> {
        let refer = self.duties().refer;
        if refer == Refer::Nothing {
            return None;
        }
        let Self { database, log, disk, pace, contact, standing, changeover, step } = self;
        let ordinary = Self::default();
        // A member that has lost its log catches up because of that loss.
        let database = if log == Log::Lost { ordinary.database } else { database };
        // Causes precede their consequences: a full disk makes the log hang, and the member then falls behind.
        let modes = [
            Self { standing, ..ordinary },
            Self { changeover, ..ordinary },
            Self { database, ..ordinary },
            Self { log, ..ordinary },
            Self { disk, ..ordinary },
            Self { pace, ..ordinary },
            Self { step, ..ordinary },
            Self { contact, ..ordinary },
        ];
        let cause = modes.into_iter().find(|mode| mode.duties().refer != Refer::Nothing)?;
        let stops_etcd = cause.pace == ordinary.pace && cause.contact == ordinary.contact;
        cause.names().next().map(|mode| Referral { refer, mode, stops_etcd })
    }
}

/// The reason why a member does not keep up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Stall {
    /// No append has become durable for an election timeout.
    #[error("a write to the log has not finished for an election timeout; the disk may hang")]
    LogHangs,
    /// Appends finish, but much later than on the other members. This does not make a member unready.
    #[error("writes to the log take much longer than on the other members")]
    LogIsSlow,
    /// No committed entry has been applied for a request timeout, or for an election timeout after a quorum of the others.
    #[error("committed entries are not being applied; the database's disk may hang")]
    ApplyHangs,
    /// A read of the database has not finished for an election timeout, and a client waits for it.
    #[error("a read of the database has not finished for an election timeout; the disk may hang")]
    FetchHangs,
}
