//! The way back to etcd with `cairnctl revert`, which kills and power losses interrupt.

use cairn_machine::{Exit, Trigger};
use cairn_sim::judge::Harm;

use super::{HOME, Run};
use crate::plan::Release;

/// A revert has about this many changes of names and syncs of directories.
const NAME_CHANGES_MAX: u64 = 48;

impl Run {
    /// Returns a voter of an unfinished conversion to etcd, while the faults of the other members continue.
    pub(super) async fn revert_voter(&self) {
        let is_fit = |host: &usize| {
            let state = self.host(*host);
            state.runs_cairn() && state.harm == Harm::None && state.served_at > 0
        };
        let voters: Vec<usize> = self.situation().voters().into_iter().filter(is_fit).collect();
        // The operator's previous step may have finished the conversion.
        if voters.is_empty() || !self.is_in_transition.get() {
            return;
        }
        let host = self.dice.pick(&voters);
        self.end_faults(|fault| fault.machine == host);
        if let Err(error) = self.revert(host).await {
            // These members must first run Cairn again.
            let is_explained = ["lacks entries", "space", "finish of the conversion", "has confirmed"]
                .iter()
                .any(|it| error.contains(it));
            if !is_explained {
                self.journal.fail("revert", format_args!("m{host}: {error}"));
            }
        }
        self.host(host).is_enabled = true;
    }

    /// Stops or kills a member, and interrupts its revert. Afterwards the host has the program that fits its files, and
    /// its service is disabled.
    pub(super) async fn revert(&self, host: usize) -> Result<(), String> {
        self.host(host).is_enabled = false;
        if self.dice.one_in(2) {
            self.crash(host);
        }
        self.stop(host).await;
        let command = format!("revert {}", self.directory_flags("", HOME));
        let kill = (Trigger::Name, self.dice.below(NAME_CHANGES_MAX));
        let mut finished = self.execute(host, "cairnctl", &command, Some(kill)).await;
        if self.dice.one_in(2) {
            self.power_off(host);
        }
        if finished.exit == Exit::Killed && self.dice.one_in(2) {
            finished = self.execute(host, "cairnctl", &command, None).await;
        }
        let is_etcd = self.has_files_of_etcd(host);
        if is_etcd {
            self.journal.note(format_args!("m{host} has returned to etcd"));
            let mut state = self.host(host);
            state.release = Release::Etcd;
            state.awaits_takeover = false;
            state.image = None;
        }
        match finished.exit {
            Exit::Killed => Ok(()),
            Exit::Code(0) if is_etcd => Ok(()),
            _ => Err(format!("{finished:?}")),
        }
    }
}
