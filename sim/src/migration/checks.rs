//! The invariants of a migration. The checks inspect the clusters and the clients, not the switch's own
//! state.

use cairn_core::switch::End;
use cairn_core::types::MemberId;

use super::{CORRUPT_MEMBER, CheckResult, Faults, SOURCE, World};

pub(super) fn ensure(holds: bool, otherwise: &str) -> CheckResult {
    if holds { Ok(()) } else { Err(otherwise.to_owned()) }
}

impl World {
    /// Runs after every request of a command.
    pub(super) fn check_clusters(&mut self) -> CheckResult {
        let writable: Vec<usize> =
            (0..self.sites.len()).filter(|site| self.sites[*site].is_writable()).collect();
        ensure(writable.len() <= 1, "two clusters accept writes")?;
        let source = &self.sites[SOURCE];
        let has_alarm = source.state.alarms().any(|alarm| alarm.member_id == MemberId(CORRUPT_MEMBER));
        ensure(has_alarm == self.corrupt, "a member's CORRUPT alarm was cleared")?;
        if let (None, Some(&opened @ 1..)) = (self.open, writable.first()) {
            self.open = Some(opened);
            let target = &self.sites[opened];
            ensure(!self.corrupt, "a corrupt source was copied")?;
            ensure(
                source.changes_after(0) == target.changes_after(0),
                "the target opened with a different history",
            )?;
            ensure(
                source.unwatched() == target.unwatched(),
                "the target opened with different leases or v2 nodes",
            )?;
        }
        Ok(())
    }

    pub(super) fn check_lock(&mut self) -> CheckResult {
        let holders: Vec<_> = self.clients.iter().filter(|client| client.holds_lock(self.now)).collect();
        if self.open.is_some() && holders.iter().any(|client| client.site == SOURCE) {
            self.reached.insert("lock held at the source after the switch");
        }
        ensure(holders.len() <= 1, "two clients hold the lock")
    }

    pub(super) fn check_end(&mut self, end: &End) -> CheckResult {
        self.reached.insert(match end {
            End::Open(_) => "open",
            End::NotStarted => "not started",
            End::RolledBack => "rolled back",
            End::BlockedByOther => "blocked by another alarm",
            End::StillFenced(_) => "still fenced",
            End::Unconfirmed(_) => "unconfirmed",
        });
        match end {
            End::Open(_) => ensure(self.open.is_some(), "a command reports a closed target as open"),
            _ => ensure(self.faults != Faults::Transient, "a switch gave up after transient faults"),
        }
    }
}
