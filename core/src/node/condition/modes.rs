//! The modes that only an event changes, and their transitions. The node derives all other modes from its components.
//!
//! ```text
//! database:   Lost --state_fetched--> CatchingUp --caught_up--> Intact
//!             Intact --lose_data--> CatchingUp
//! log:        Intact --promise--> Incomplete --promise_met--> Intact
//! standing:   any --begin_leaving--> Leaving --remove--> Removed;  any --remove--> Removed
//! changeover: any --diverge--> Diverged
//! ```
//!
//! Invariant: damage is found only at a start, so only a peer's proof of a loss leads to a damaged mode. `ReadOnly`,
//! `Removed` and `Diverged` last until the process ends.

use std::time::Duration;

use super::{Changeover, Database, Log, Standing};
use crate::node::replica::Replica;
use crate::node::{Config, Damage, NodeEvent};
use crate::time::Time;
use crate::wal::LogStart;

/// The maximum time that a removed member waits for the last remaining voter to learn of the removal.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval at which a member reports that it still lacks entries.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// The modes that the node stores.
#[derive(Debug)]
pub(crate) struct Modes {
    database: Database,
    promise: Option<Promise>,
    departure: Departure,
    /// Why the member has diverged.
    stop_reason: Option<String>,
}

/// The position that a running member's log must reach.
#[derive(Debug)]
struct Promise {
    position: LogStart,
    next_report: Time,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Departure {
    None,
    Leaving { until: Time },
    Removed,
}

impl Modes {
    /// Returns the modes that the start has found. `promised` is the position that the log has lost, if any.
    pub(crate) fn at_start(config: &Config, promised: Option<LogStart>) -> Self {
        let database = match config.damage {
            None => Database::Intact,
            Some(Damage::Gone) => Database::CatchingUp,
            Some(Damage::ReadOnly) => Database::ReadOnly,
            Some(Damage::Lost { .. }) => Database::Lost,
        };
        let promise = promised.map(|position| Promise { position, next_report: Time(0) });
        Self { database, promise, departure: Departure::None, stop_reason: config.stop_reason.clone() }
    }

    pub(crate) fn database(&self) -> Database {
        self.database
    }

    /// Returns the database's mode, including the one that follows from the replicated state.
    pub(crate) fn database_of(&self, replica: &Replica) -> Database {
        match self.database {
            Database::Intact if replica.state.has_met_older_data() => Database::BeganEmpty,
            mode => mode,
        }
    }

    /// Returns the mode of a log that is not under repair.
    pub(crate) fn log(&self, replica: &Replica) -> Log {
        if self.promised(replica).is_some() { Log::Incomplete } else { Log::Intact }
    }

    /// Returns the promised position while the log has not reached it.
    pub(crate) fn promised(&self, replica: &Replica) -> Option<LogStart> {
        let position = self.promise.as_ref()?.position;
        replica.last_position().unmet([Some(position)])
    }

    pub(crate) fn standing(&self, replica: &Replica) -> Standing {
        match (self.departure, replica.state.cluster().member(replica.id())) {
            (Departure::Leaving { .. }, _) => Standing::Leaving,
            (Departure::Removed, Some(member)) if member.is_learner => Standing::RemovedLearner,
            (Departure::Removed, _) => Standing::Removed,
            (Departure::None, None) => Standing::Unlisted,
            (Departure::None, Some(member)) if member.is_learner => Standing::Learner,
            (Departure::None, Some(_)) => Standing::Voter,
        }
    }

    /// Returns whether the member is leaving or removed.
    pub(crate) fn is_removed(&self) -> bool {
        self.departure != Departure::None
    }

    /// Returns the latest time at which a leaving member stops.
    pub(crate) fn leaves_at(&self) -> Option<Time> {
        match self.departure {
            Departure::Leaving { until } => Some(until),
            Departure::None | Departure::Removed => None,
        }
    }

    pub(crate) fn changeover(&self, replica: &Replica) -> Changeover {
        if self.stop_reason.is_some() {
            Changeover::Diverged
        } else if replica.state.is_in_transition() {
            if replica.is_voter() { Changeover::Transition } else { Changeover::Shadow }
        } else if replica.state.is_migrating() {
            Changeover::MigrationTarget
        } else {
            Changeover::None
        }
    }

    /// A peer's state has replaced the lost database.
    pub(crate) fn state_fetched(&mut self) {
        assert_eq!(self.database, Database::Lost, "only a lost database waits for a state");
        self.database = Database::CatchingUp;
    }

    /// A command of this run of the member was applied. It follows every entry that the member applied before any
    /// damage. Returns whether that ends a repair.
    pub(crate) fn caught_up(&mut self) -> bool {
        match self.database {
            Database::CatchingUp => {
                self.database = Database::Intact;
                true
            }
            Database::Intact | Database::ReadOnly | Database::BeganEmpty => false,
            Database::Lost => unreachable!("a member without a state applies no entry"),
        }
    }

    /// The member was wiped or rolled back, so its state may be older than one that it has served.
    pub(crate) fn lose_data(&mut self) {
        assert_ne!(self.database, Database::Lost, "only a member with a state returns");
        self.database = Database::CatchingUp;
    }

    /// A member that has lost data answers for `position` from here on.
    pub(crate) fn promise(&mut self, replica: &Replica, position: LogStart) {
        let unmet = replica.last_position().unmet([self.promised(replica), Some(position)]);
        self.promise = unmet.map(|position| Promise { position, next_report: replica.now + REPORT_INTERVAL });
    }

    /// Forgets a promise that the log has met, or reports that no leader helps to meet it. Runs once per tick.
    pub(crate) fn promise_met(&mut self, replica: &Replica) -> Option<NodeEvent> {
        let (index, is_met) = (replica.consensus.last(), self.promised(replica).is_none());
        let promise = self.promise.as_mut()?;
        if is_met {
            self.promise = None;
            return Some(NodeEvent::LogCaughtUp { index });
        }
        (promise.next_report <= replica.now && replica.leader.is_none()).then(|| {
            promise.next_report = replica.now + REPORT_INTERVAL;
            NodeEvent::LogIncomplete { index }
        })
    }

    /// The member has applied its removal, and stays for the last voter.
    pub(crate) fn begin_leaving(&mut self, now: Time) {
        assert_eq!(self.departure, Departure::None, "a member leaves once");
        self.departure = Departure::Leaving { until: now + LEAVE_TIMEOUT };
    }

    /// The member must stop. Returns whether that is news.
    pub(crate) fn remove(&mut self) -> bool {
        std::mem::replace(&mut self.departure, Departure::Removed) != Departure::Removed
    }

    /// The member's state differs from etcd's.
    pub(crate) fn diverge(&mut self, reason: String) {
        self.stop_reason.get_or_insert(reason);
    }

    pub(crate) fn stop_reason(&self) -> Option<&str> {
        self.stop_reason.as_deref()
    }
}
