//! Full volumes, as the machines show them, and the operator's remedies.

use cairn_core::api::{DeleteRangeRequest, Request};
use cairn_machine::world::now;
use cairn_sim::judge::{Effect, Situation};
use cairn_sim::time::SECOND;

use super::Run;
use super::calls::{TIMEOUT, retry};
use super::damage::DATABASE;
use crate::judge::Excuse;
use crate::plan::{Release, Setting};

pub(super) const RESERVE: &str = "/cairn/data/member/snap/db.reserve";

impl Run {
    /// Lets another program take nearly all free space. That lasts longer than other faults.
    pub(super) fn fill_disk(&self, host: usize) {
        let left = self.plan.scale * self.dice.pick(&[0, 8 << 10, 64 << 10, 512 << 10]);
        self.machines[host].volume(|volume| volume.occupied += volume.free().saturating_sub(left));
        if !self.faults.has(host, Effect::FullDisk) {
            self.host(host).reserve_bytes = self.machines[host].volume(|volume| volume.allocated(RESERVE));
        }
        self.faults.add(host, Effect::FullDisk, now() + self.dice.below(40 * SECOND));
    }

    /// Returns whether a fault or the load has left too little space for a reserve and a copy of the database.
    pub(super) fn is_short_of_space(&self, host: usize) -> bool {
        self.faults.has(host, Effect::FullDisk)
            || self.machines[host]
                .volume(|volume| volume.free() < volume.capacity / 4 + volume.allocated(DATABASE))
    }

    /// Returns whether a volume has been short of space at any time from `since` on.
    pub(super) fn has_lacked_space(&self, host: usize, since: u64) -> bool {
        self.is_short_of_space(host) || self.faults.had(host, &[Effect::FullDisk], since)
    }

    /// Returns whether a full member has drawn on most of its reserve, or needs more than the rest for a snapshot.
    pub(super) fn has_outgrown_reserve(&self, host: usize) -> bool {
        let before = self.host(host).reserve_bytes;
        let left = self.machines[host].volume(|volume| volume.allocated(RESERVE));
        let databases =
            self.machines.iter().map(|machine| machine.volume(|volume| volume.allocated(DATABASE)));
        self.faults.has(host, Effect::FullDisk) && 2 * left <= databases.fold(before, u64::max)
    }

    /// Returns whether no connected quorum of intact members has free space.
    pub(super) fn lacks_space(&self, situation: &Situation) -> bool {
        let mut situation = situation.clone();
        let short =
            Vec::from_iter(situation.members().into_iter().filter(|host| self.is_short_of_space(*host)));
        situation.effects.extend(short.iter().map(|host| (*host, Effect::FullDisk)));
        !short.is_empty() && situation.promise().is_none_or(|promise| !promise.has_space)
    }

    /// Follows a member's advice to enlarge its volume, if the load has filled that volume.
    pub(super) fn enlarge_volume(&self, host: usize) {
        if self.is_short_of_space(host) && !self.faults.has(host, Effect::FullDisk) {
            self.journal.note(format_args!("the operator enlarges the volume of m{host}"));
            self.journal.excuse(Excuse::OutgrownVolume);
            self.machines[host].volume(|volume| volume.capacity = 2 * self.plan.volume_bytes);
        }
    }

    /// Writes at one of the hosts, or else makes room for the next attempt.
    pub(super) async fn write_with_space(&self, hosts: &[usize]) -> Result<i64, String> {
        let written = self.extend_ledger(self.dice.pick(hosts), 1).await;
        if written.as_ref().is_err_and(|error| is_lack_of_space(error))
            && let Some(excuse) = self.explain_lasting_alarm()
        {
            self.journal.excuse(excuse);
            self.free_space(hosts).await?;
        }
        written
    }

    /// Returns why NOSPACE may need the operator. In all other cases, the alarm must end by itself.
    fn explain_lasting_alarm(&self) -> Option<Excuse> {
        let had_full_disk = self.faults.any_since(0, |fault| fault.effect == Effect::FullDisk);
        let may_have_filled = had_full_disk || self.plan.has(Setting::SmallVolume);
        if self.plan.has(Setting::SmallQuota) {
            Some(Excuse::Quota)
        } else if self.lacks_space(&self.situation()) {
            Some(Excuse::NoSpace)
        } else {
            (may_have_filled && self.plan.origin != Release::Current).then_some(Excuse::OtherOrigin)
        }
    }

    /// Follows the procedure for NOSPACE in `docs/alarms.md`.
    async fn free_space(&self, hosts: &[usize]) -> Result<(), String> {
        let era = self.era();
        let host = self.dice.pick(hosts);
        let bulk = DeleteRangeRequest { key: "bulk/".into(), range_end: "bulk0".into(), prev_kv: false };
        let revision = self.ask(host, Request::DeleteRange(bulk)).await?.header.revision;
        // During a recovery, the new era has no watcher yet whose events the compaction could remove.
        if era.recording.borrow().revision > 0 {
            retry(TIMEOUT, async || self.check_recorded(revision)).await?;
        }
        let compacted = era.recording.borrow().compacted;
        era.recording.borrow_mut().compacted = compacted.max(revision);
        // The revision may be compacted already.
        let _ = self.ask(host, Request::Compact { revision, physical: true }).await;
        // An automatic defragmentation waits while a member is down.
        let is_automatic =
            self.plan.has(Setting::AutoDefrag) && !self.is_in_transition.get() && self.situation().is_calm();
        if !is_automatic {
            // A full volume has no room for the copy.
            let _ = self.control(hosts, "defrag").await;
            self.control(&[host], "alarm disarm").await?;
        }
        Ok(())
    }
}

/// Returns whether an error refuses a request for a lack of space.
pub(super) fn is_lack_of_space(error: &str) -> bool {
    error.contains("space exceeded") || error.contains("must grow")
}
