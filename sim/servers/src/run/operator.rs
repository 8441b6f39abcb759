//! The operator's actions on a running cluster. They overlap with faults, so any of them may fail.

use cairn_guest::ROOT;
use cairn_machine::world::now;
use cairn_machine::{Exit, Trigger};
use futures::future::join_all;

use super::{HOME, Run};
use crate::judge::Excuse;
use crate::plan::{Action, Release};
use cairn_sim::judge::{Harm, Standing};

const FLOOD_CLIENTS: u64 = 4;

impl Run {
    /// Returns the host for an action, unless the action makes no sense at present.
    pub(super) fn target(&self, action: Action) -> Option<usize> {
        let situation = self.situation();
        let is_changing = !situation
            .hosts(|standing| matches!(standing, Standing::Adding { .. } | Standing::Removing))
            .is_empty();
        let hosts = match action {
            Action::AddLearner | Action::AddVoter | Action::Remove if is_changing => return None,
            Action::AddLearner | Action::AddVoter => {
                situation.hosts(|standing| standing == Standing::Outside)
            }
            // The operator keeps a voter with a data directory.
            Action::Remove => {
                let has_data = |voter: &usize| situation.harms[*voter] < Harm::Wiped;
                let kept: Vec<usize> = situation.voters().into_iter().filter(has_data).collect();
                situation.members().into_iter().filter(|host| kept != [*host]).collect()
            }
            Action::Inspect | Action::StartTwice => {
                situation.members().into_iter().filter(|host| self.host(*host).runs_cairn()).collect()
            }
            _ => situation.members().into_iter().filter(|host| self.host(*host).is_enabled).collect(),
        };
        (!hosts.is_empty()).then(|| self.dice.pick(&hosts))
    }

    pub(super) async fn act(&self, action: Action, host: usize) -> Result<(), String> {
        self.journal.note(format_args!("action: {action:?} at m{host}"));
        match action {
            Action::AddLearner | Action::AddVoter => {
                self.add_member(host, action == Action::AddLearner).await?
            }
            Action::Remove => self.remove_member(host).await?,
            Action::Reconcile => self.reconcile().await?,
            Action::Defragment => {
                self.enable_compression(host).await;
                self.defragment(host).await?;
            }
            Action::SaveSnapshot => self.save_snapshot(host).await?,
            Action::Flood => self.flood(host, 1 + self.dice.below(16)).await,
            Action::StartTwice => self.start_twice(host).await,
            Action::Restart | Action::Inspect => {
                self.stop(host).await;
                if self.host(host).release == Release::Previous {
                    self.upgrade(host);
                }
                if action == Action::Inspect {
                    self.inspect(host).await;
                }
                self.host(host).is_enabled = true;
            }
        }
        Ok(())
    }

    /// Lets a cluster that began with another program mix plain and compressed rows. Its older members prevent that.
    pub(super) async fn enable_compression(&self, host: usize) {
        if self.plan.origin != Release::Current && !self.is_in_transition.get() {
            let _ = self.control(&[host], "compression enable").await;
        }
    }

    /// The second server is killed after a few disk operations, in case the first one has just ended.
    async fn start_twice(&self, host: usize) {
        let Some(first) = self.process(host).filter(|_| self.situation().is_sound(host)) else { return };
        let state = self.host(host).clone();
        if state.served_at > state.started_at {
            self.host(host).is_enabled = false;
            let second =
                self.execute(host, "cairn", &self.server_flags(host), Some((Trigger::Disk, 3))).await;
            self.host(host).is_enabled = true;
            if second.exit == Exit::Code(0) && first.is_running() {
                self.journal.fail("refusal", format_args!("a second server on m{host} reported no error"));
            }
        }
    }

    /// Runs an offline tool, which may be abandoned. Without harm, no tool may find the files unusable.
    async fn inspect(&self, host: usize) {
        let directories = self.directory_flags("", HOME);
        let (program, args) = match self.dice.below(4) {
            0 => ("cairn", format!("{} --dry-run", self.server_flags(host))),
            1 => ("cairnctl", format!("verify {directories}")),
            2 => ("cairnctl", format!("hashkv {HOME}/data/member/snap/db")),
            _ => ("cairnctl", format!("defrag --data-dir={HOME}/data")),
        };
        let kill = self.draw_kill(8).filter(|_| self.dice.one_in(3));
        let start = now();
        let failures = self.failures(host);
        let finished = self.execute(host, program, &args, kill).await;
        if matches!(finished.exit, Exit::Code(1..)) {
            let state = self.host(host).clone();
            let is_unfit = state.harm != Harm::None || state.served_at == 0;
            let lacked_space = self.has_lacked_space(host, start) && finished.text.contains("space");
            if !self.journal.excuses(is_unfit, Excuse::UnfitRemains)
                && !self.journal.excuses(self.failures(host) > failures, Excuse::FailedOperation)
                && !self.journal.excuses(lacked_space, Excuse::NoSpaceToStart)
            {
                self.journal.fail("tool", format_args!("{program} {args}: {}", finished.text));
            }
        }
        if self.dice.one_in(3) {
            self.power_off(host);
        }
    }

    /// Writes large values.
    pub(super) async fn flood(&self, host: usize, rounds: u64) {
        let (era, bytes) = (self.era(), (self.plan.scale * 60_000) as usize);
        era.floods.update(|floods| floods + 1);
        join_all((0..FLOOD_CLIENTS).map(async |client| {
            for _ in (0..rounds).take_while(|_| !era.is_over.get()) {
                self.fill(host, client, bytes).await;
            }
        }))
        .await;
        era.floods.update(|floods| floods - 1);
        era.flooded_at.set(now());
    }

    /// Succeeds if the recorded changes cover every response so far, so that the checkers see the whole history.
    pub(super) fn check_recording(&self) -> Result<(), String> {
        let is_incomplete = self.era().recording.borrow().is_incomplete();
        if is_incomplete { Err("the watcher lags behind the responses".to_owned()) } else { Ok(()) }
    }

    pub(super) fn check_recorded(&self, revision: i64) -> Result<(), String> {
        let recorded = self.era().recording.borrow().revision;
        if recorded >= revision {
            Ok(())
        } else {
            Err(format!("the watcher is at revision {recorded} of {revision}"))
        }
    }

    pub(super) async fn enable_auth(&self, host: usize) -> Result<(), String> {
        // The user may exist already, and the last command fails without it.
        let _ = self.control(&[host], &format!("user add {ROOT}:{ROOT}")).await;
        self.control(&[host], "auth enable").await.map(drop)
    }
}
