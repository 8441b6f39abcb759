//! Follows the copies of a database that a server writes, and aims faults at them.
//!
//! A transfer or a defragmentation takes milliseconds, so a random fault almost never makes one fail. The next attempt
//! reuses the file of a failed one, so an audit rarely sees that such a file was left behind.

use std::rc::Rc;

use cairn_machine::world::{now, sleep};
use cairn_sim::fault::Fault;
use cairn_sim::judge::{Effect, HOSTS};
use cairn_sim::time::MS;

use super::Run;
use super::damage::DATABASE;
use super::hosts::Host;
use crate::judge::Excuse;
use crate::plan::Release;

/// The messages with which a server begins a copy, and the suffixes of the copies' files.
const COPIES: [(&str, &str); 2] = [("receiving database snapshot", "incoming"), ("defragmenting", "defrag")];
/// The faults that can make a copy fail while its server keeps running.
const FAULTS: [Fault; 4] = [Fault::FullDisk, Fault::FullDisk, Fault::IsolateOne, Fault::Reset];
const POLL_INTERVAL: u64 = 100 * MS;
/// A server removes a closed copy within this time. The pause before the next transfer is longer.
const REMOVAL_TIMEOUT: u64 = 500 * MS;

impl Run {
    /// Handles a log line that may announce a copy.
    pub(super) fn follow_copies(self: &Rc<Self>, host: usize, line: &str) {
        let is_announced = |(message, _): &(&str, _)| line.contains(&format!(r#""msg":"{message}""#));
        let Some((_, suffix)) = COPIES.into_iter().find(is_announced) else { return };
        if host >= HOSTS || self.host(host).release != Release::Current {
            return;
        }
        self.spawn(async move |run| run.demand_removal(host, &format!("{DATABASE}.{suffix}")).await);
        if self.is_between_events.get() && self.dice.one_in(2) {
            self.era().leases.borrow_mut().disturb();
            self.inject(self.dice.pick(&FAULTS), host);
        }
    }

    /// Follows a copy until it has been installed or removed, or its process has ended.
    async fn demand_removal(&self, host: usize, path: &str) {
        let Host { started_at, harmed_at, .. } = *self.host(host);
        let delays = [Effect::Paused, Effect::StuckDisk, Effect::SlowDisk, Effect::SlowCpu];
        let mut excused_at = now();
        while now() < excused_at + REMOVAL_TIMEOUT {
            sleep(POLL_INTERVAL).await;
            let state = self.host(host).clone();
            // Damage can create a file of this name too.
            let is_same = (state.started_at, state.harmed_at) == (started_at, harmed_at);
            let (exists, is_open) =
                self.machines[host].volume(|volume| (!volume.files(path).is_empty(), volume.is_open(path)));
            if !exists || !is_same || self.process(host).is_none() {
                return;
            }
            if is_open || self.faults.had(host, &delays, excused_at) {
                excused_at = now();
            }
        }
        if !self.journal.excuses(self.had_failure(host), Excuse::FailedOperation) {
            self.journal.fail("temporary file", format_args!("m{host} keeps {path}"));
        }
    }
}
