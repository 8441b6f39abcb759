//! Starts a server on a copy of a member's volume, often with a mistake in its files or flags. The copy reaches no peer.
//!
//! A dry run must change nothing and predict the start. A refused start must give the reason that the dry run gave.

use cairn_machine::world::sleep;
use cairn_machine::{Exit, Finished};
use cairn_sim::judge::{Harm, Standing};
use cairn_sim::time::SECOND;

use super::damage::DATABASE;
use super::{HOME, LAB, Run};

/// The number of mistakes. Higher numbers stand for a correct start.
const MISTAKES: u64 = 8;

impl Run {
    /// A server without flags can have peers only on its own host, so its start must take less than an election timeout.
    pub(super) async fn start_with_defaults(&self) {
        self.reset_host(LAB);
        self.machines[LAB]
            .conditions(|conditions| (conditions.sync.outliers, conditions.preemption.outliers) = (0, 0));
        let (process, output) = self.machines[LAB].spawn(self.programs.command("cairn", ""));
        sleep(SECOND).await;
        process.kill();
        let log = Finished::collect(output).await.text;
        if !log.contains("ready to serve client requests") {
            self.journal.fail("liveness", format_args!("a server without flags is not ready: {log}"));
        }
    }

    pub(super) async fn try_any_mistake(&self, host: usize) {
        self.try_mistake(host, self.dice.below(MISTAKES + 2)).await;
    }

    pub(super) async fn try_every_mistake(&self, host: usize) {
        for mistake in 0..=MISTAKES {
            self.try_mistake(host, mistake).await;
        }
    }

    async fn try_mistake(&self, host: usize, mistake: u64) {
        let (machine, source) = (&self.machines[LAB], self.machines[host].volume(|volume| volume.clone()));
        let state = self.host(host).clone();
        let lacks_files = mistake <= 1 || state.harm != Harm::None;
        self.reset_host(LAB);
        self.found(LAB, &[LAB]);
        machine.volume(|volume| {
            volume.capacity *= 16;
            volume.copy(&source, HOME, HOME)
        });
        let (mut flags, mut must_fail) = (self.server_flags(LAB), false);
        let mut add = |flag: &str, is_fatal| (flags, must_fail) = (format!("{flags} {flag}"), is_fatal);
        match mistake {
            0 => machine.volume(|volume| volume.remove(DATABASE)),
            1 => machine.volume(|volume| volume.remove(&self.log_directory())),
            2 => machine.volume(|volume| volume.remove(HOME)),
            3 => add("--force-new-cluster", false),
            4 => add("--log-outputs=/missing/log", true),
            5 => add(&format!("--listen-metrics-urls={}", self.peer_url(LAB)), true),
            6 => add(
                &format!("--data-dir=/new --wal-dir= --initial-advertise-peer-urls={}", self.peer_url(host)),
                true,
            ),
            7 => add("--data-dir=/new --wal-dir= --initial-cluster-state=existing", true),
            _ => {}
        }
        let digest = machine.volume(|volume| volume.digest());
        let dry_run = self.execute(LAB, "cairn", &format!("{flags} --dry-run"), None).await;
        if machine.volume(|volume| volume.digest()) != digest {
            self.journal.fail("dry run", "the files have changed");
        }
        let (process, output) = machine.spawn(self.programs.command("cairn", &flags));
        sleep(3 * SECOND).await;
        process.kill();
        let start = Finished::collect(output).await;
        let reason = dry_run.text.lines().find_map(|line| line.strip_prefix("FAILED: "));
        let is_predicted = match (&start.exit, reason) {
            (Exit::Killed, None) => !must_fail,
            // A member without a state and without peers runs only to report that.
            (Exit::Killed, Some(reason)) => !must_fail && lacks_files && reason.contains("salvage"),
            // The copy may have the member's removal in its log.
            (Exit::Code(0), None) => state.standing == Standing::Removing && start.text.contains("removed"),
            (Exit::Code(_), Some(reason)) => must_fail || start.text.replace('\\', "").contains(reason),
            (Exit::Code(_), None) => must_fail && dry_run.exit != Exit::Code(0),
            _ => false,
        };
        if !is_predicted {
            let last = start.text.lines().last().unwrap_or_default();
            self.journal.fail(
                "dry run",
                format_args!("after {reason:?}, the start ends with {:?}: {last}", start.exit),
            );
        }
        self.reset_host(LAB);
    }
}
