//! Coverage counters: which faults were injected, what effects they had, and which member activities they
//! hit.
//!
//! **Invariant:** counting never affects a run.

use std::collections::BTreeMap;
use std::fmt::Write;

use crate::fault::Fault;
use crate::judge::Excuse;

/// An effect of a fault, or of the background unreliability of the network and the disks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs)]
pub enum Point {
    MessageLost,
    MessageDuplicated,
    MessageReordered,
    MessageSlow,
    MessageThrottled,
    MessageClogged,
    MessageCut,
    /// This point and the next six count the stragglers that arrive. Renewals of leases are forwarded requests.
    LateAfterRestart,
    LateAfterElections,
    LateProposal,
    LateReadIndex,
    LateReadIndexReply,
    LateForward,
    LateForwardReply,
    RelayStarted,
    SnapshotRelayed,
    /// Counts runs, not scenarios.
    AvailabilityChecked,
    WriteInTime,
    LeaseKept,
    Chained,
    QuorumLoss,
    ConstrainedElection,
    RandomLinks,
    LeaderDiskHangs,
    LeaderFrozen,
    LeaderDeaf,
    ClockDrifts,
    PowerLost,
    WriteNotSynced,
    SectorGarbled,
    NameLost,
    SyncFailed,
    ReadFailed,
    ReadMisdirected,
    ColdRead,
    Prefetched,
    DiskFull,
    TornTailCut,
    DamageFound,
    DamagedInTransition,
    DamagedInUpgrade,
    ChangedWhileDamaged,
    LogRebuilt,
    DatabaseRepaired,
    MemberReplaced,
    Replayed,
    SnapshotInstalled,
    OutcomeUnknown,
    AutoDefragmented,
    CompactedByRevision,
    AlarmCleared,
    TransitionFinished,
    ReturnedToEtcd,
    MajorityWithStoppedVoter,
    Audited,
    CrowdCaughtUp,
    ShrunkToOneVoter,
}

impl Point {
    /// All variants, in order.
    pub const ALL: [Self; 57] = [
        Self::MessageLost,
        Self::MessageDuplicated,
        Self::MessageReordered,
        Self::MessageSlow,
        Self::MessageThrottled,
        Self::MessageClogged,
        Self::MessageCut,
        Self::LateAfterRestart,
        Self::LateAfterElections,
        Self::LateProposal,
        Self::LateReadIndex,
        Self::LateReadIndexReply,
        Self::LateForward,
        Self::LateForwardReply,
        Self::RelayStarted,
        Self::SnapshotRelayed,
        Self::AvailabilityChecked,
        Self::WriteInTime,
        Self::LeaseKept,
        Self::Chained,
        Self::QuorumLoss,
        Self::ConstrainedElection,
        Self::RandomLinks,
        Self::LeaderDiskHangs,
        Self::LeaderFrozen,
        Self::LeaderDeaf,
        Self::ClockDrifts,
        Self::PowerLost,
        Self::WriteNotSynced,
        Self::SectorGarbled,
        Self::NameLost,
        Self::SyncFailed,
        Self::ReadFailed,
        Self::ReadMisdirected,
        Self::ColdRead,
        Self::Prefetched,
        Self::DiskFull,
        Self::TornTailCut,
        Self::DamageFound,
        Self::DamagedInTransition,
        Self::DamagedInUpgrade,
        Self::ChangedWhileDamaged,
        Self::LogRebuilt,
        Self::DatabaseRepaired,
        Self::MemberReplaced,
        Self::Replayed,
        Self::SnapshotInstalled,
        Self::OutcomeUnknown,
        Self::AutoDefragmented,
        Self::CompactedByRevision,
        Self::AlarmCleared,
        Self::TransitionFinished,
        Self::ReturnedToEtcd,
        Self::MajorityWithStoppedVoter,
        Self::Audited,
        Self::CrowdCaughtUp,
        Self::ShrunkToOneVoter,
    ];
}

/// An activity of a member at the time of a fault. The order of the variants affects the trace hashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs)]
pub enum Activity {
    Leading,
    Following,
    Campaigning,
    Learning,
    Starting,
    Appending,
    Flushing,
    Compacting,
    Defragmenting,
    SendingSnapshot,
    ReceivingSnapshot,
    InstallingSnapshot,
    TransferringLeadership,
    ChangingMembership,
    ExpiringLease,
    NoSpace,
    CatchingUpWatcher,
    Reading,
}

impl Activity {
    /// All variants, in order.
    pub const ALL: [Self; 18] = [
        Self::Leading,
        Self::Following,
        Self::Campaigning,
        Self::Learning,
        Self::Starting,
        Self::Appending,
        Self::Flushing,
        Self::Compacting,
        Self::Defragmenting,
        Self::SendingSnapshot,
        Self::ReceivingSnapshot,
        Self::InstallingSnapshot,
        Self::TransferringLeadership,
        Self::ChangingMembership,
        Self::ExpiringLease,
        Self::NoSpace,
        Self::CatchingUpWatcher,
        Self::Reading,
    ];
}

/// The coverage counters of one or more runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Coverage {
    points: BTreeMap<Point, u64>,
    cells: BTreeMap<(Fault, Activity), u64>,
    injected: BTreeMap<Fault, u64>,
    excuses: BTreeMap<Excuse, u64>,
}

impl Coverage {
    /// Counts a point once.
    pub fn hit(&mut self, point: Point) {
        self.add(point, 1);
    }

    /// Counts a point `times` times.
    pub fn add(&mut self, point: Point, times: u64) {
        if times > 0 {
            *self.points.entry(point).or_default() += times;
        }
    }

    /// Counts a case in which the run demands less.
    pub fn excuse(&mut self, excuse: Excuse) {
        *self.excuses.entry(excuse).or_default() += 1;
    }

    /// Counts a fault, and each activity of the member that it hit.
    pub fn count_fault(&mut self, fault: Fault, activities: &[Activity]) {
        *self.injected.entry(fault).or_default() += 1;
        for activity in activities {
            *self.cells.entry((fault, *activity)).or_default() += 1;
        }
    }

    /// Adds another run's counters.
    pub fn merge(&mut self, other: &Self) {
        for (point, times) in &other.points {
            *self.points.entry(*point).or_default() += times;
        }
        for (cell, times) in &other.cells {
            *self.cells.entry(*cell).or_default() += times;
        }
        for (fault, times) in &other.injected {
            *self.injected.entry(*fault).or_default() += times;
        }
        for (excuse, times) in &other.excuses {
            *self.excuses.entry(*excuse).or_default() += times;
        }
    }

    /// Returns the counters as one line, for [`Coverage::decode`].
    pub fn encode(&self) -> String {
        let mut text = String::new();
        for point in Point::ALL {
            let _ = write!(text, "{} ", self.points.get(&point).copied().unwrap_or(0));
        }
        for fault in Fault::ALL {
            let _ = write!(text, "{} ", self.injected.get(&fault).copied().unwrap_or(0));
            for activity in Activity::ALL {
                let _ = write!(text, "{} ", self.cells.get(&(fault, activity)).copied().unwrap_or(0));
            }
        }
        for excuse in Excuse::ALL {
            let _ = write!(text, "{} ", self.excuses.get(excuse).copied().unwrap_or(0));
        }
        text
    }

    /// Parses the output of [`Coverage::encode`]. Missing counters are 0.
    pub fn decode(text: &str) -> Self {
        let mut numbers = text.split_whitespace().map(|word| word.parse().unwrap_or(0));
        let mut next = || numbers.next().unwrap_or(0);
        let mut coverage = Self::default();
        for point in Point::ALL {
            coverage.add(point, next());
        }
        for fault in Fault::ALL {
            let times = next();
            if times > 0 {
                coverage.injected.insert(fault, times);
            }
            for activity in Activity::ALL {
                let times = next();
                if times > 0 {
                    coverage.cells.insert((fault, activity), times);
                }
            }
        }
        let excuses = Excuse::ALL.iter().map(|excuse| (*excuse, next()));
        coverage.excuses.extend(excuses.filter(|(_, times)| *times > 0));
        coverage
    }

    /// Returns the points and combinations that must be reached but were not.
    pub fn gaps(&self) -> Vec<String> {
        let points = Point::ALL.into_iter().filter(|point| !self.points.contains_key(point));
        let mut gaps: Vec<String> = points.map(|point| format!("{point:?}")).collect();
        for fault in Fault::ALL {
            if !self.injected.contains_key(&fault) {
                gaps.push(format!("{fault:?}"));
                continue;
            }
            for activity in Activity::ALL {
                if !self.cells.contains_key(&(fault, activity)) {
                    gaps.push(format!("{fault:?} while {activity:?}"));
                }
            }
        }
        gaps
    }

    /// Returns a table with one row per fault and one column per activity, and the excuses that were used.
    pub fn table(&self) -> String {
        let mut text = String::from("coverage points:");
        for (at, point) in Point::ALL.into_iter().enumerate() {
            let times = self.points.get(&point).copied().unwrap_or(0);
            let _ = write!(
                text,
                "{}{:<20}{times:>9}",
                if at % 3 == 0 { "\n  " } else { "   " },
                format!("{point:?}")
            );
        }
        text.push_str("\n\nfaults by the member's activity:\n  ");
        for (at, activity) in Activity::ALL.into_iter().enumerate() {
            let _ = write!(text, "{}{}={activity:?}", if at == 0 { "" } else { " " }, letter(at));
        }
        let _ = write!(text, "\n  {:<20}{:>8}", "", "all");
        for at in 0..Activity::ALL.len() {
            let _ = write!(text, "{:>6}", letter(at));
        }
        for fault in Fault::ALL {
            let injected = self.injected.get(&fault).copied().unwrap_or(0);
            let _ = write!(text, "\n  {:<20}{injected:>8}", format!("{fault:?}"));
            for activity in Activity::ALL {
                let _ = write!(text, "{:>6}", self.cells.get(&(fault, activity)).copied().unwrap_or(0));
            }
        }
        text.push_str("\n\nexcuses (see `cargo servers excuses`):");
        for (excuse, times) in &self.excuses {
            let _ = write!(text, "\n  {:<20}{times:>8}", format!("{excuse:?}"));
        }
        text
    }
}

fn letter(at: usize) -> char {
    char::from(b'a' + at as u8)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_round_trip_through_text_and_report_gaps() {
        let mut coverage = Coverage::default();
        coverage.add(Point::DiskFull, 3);
        coverage.count_fault(Fault::Crash, &[Activity::Leading, Activity::Appending]);
        coverage.count_fault(Fault::Crash, &[]);
        coverage.excuse(Excuse::EndRecord);
        let mut read = Coverage::decode(&coverage.encode());
        assert_eq!(read, coverage);
        read.merge(&coverage);
        assert_eq!(read.points[&Point::DiskFull], 6);
        assert_eq!(read.injected[&Fault::Crash], 4);
        assert_eq!(read.excuses[&Excuse::EndRecord], 2);
        let gaps = read.gaps();
        assert!(!gaps.contains(&"DiskFull".to_owned()) && gaps.contains(&"NameLost".to_owned()));
        assert!(!gaps.contains(&"Crash while Leading".to_owned()));
        assert!(gaps.contains(&"Crash while Flushing".to_owned()));
        assert!(read.table().lines().any(|line| line.trim_start().starts_with("Crash ")));
    }
}
