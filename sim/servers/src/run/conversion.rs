//! The ways from a cluster of etcd's own servers to Cairn: a swap or a replacement of each member, or a takeover of all.

use cairn_machine::world::now;
use cairn_machine::{Exit, Trigger};
use cairn_sim::judge::{Harm, Standing};

use super::damage::DATABASE;
use super::{HOME, Run};
use crate::plan::{Release, Setting};
use crate::programs::is_etcd_database;

/// A swap has fewer syncs and changes of names.
const SWAP_OPERATIONS_MAX: u64 = 80;

impl Run {
    pub(super) fn etcd_members(&self) -> Vec<usize> {
        self.situation()
            .members()
            .into_iter()
            .filter(|host| self.host(*host).release == Release::Etcd)
            .collect()
    }

    /// Returns whether the operator is moving the cluster from etcd to Cairn.
    pub(super) fn is_converting(&self) -> bool {
        self.is_in_transition.get() && self.programs.only.is_none()
    }

    /// Takes the next step of a conversion. Succeeds once the cluster no longer depends on etcd.
    pub(super) async fn convert(&self) -> Result<(), String> {
        if !self.is_converting() {
            return Ok(());
        }
        self.reconcile().await?;
        let (members, etcd) = (self.situation().members(), self.etcd_members());
        match etcd[..] {
            _ if self.plan.takes_over && etcd == members => self.take_over(&members).await,
            [] => {
                self.control(&members, &format!("convert finish --voters={}", members.len())).await?;
                members.iter().for_each(|host| self.host(*host).converted_at = now());
            }
            [host] if members == [host] => {
                return self.add_member(usize::from(host == 0), true).await.and(Err("etcd runs".into()));
            }
            [host, ..] => return self.replace(host).await.and(Err("the conversion is not finished".into())),
        }
        self.is_in_transition.set(false);
        Ok(())
    }

    pub(super) fn has_files_of_etcd(&self, host: usize) -> bool {
        is_etcd_database(&self.machines[host].volume(|volume| volume.read(DATABASE)))
    }

    /// Starts Cairn on a voter's files while the faults of the other members continue, and interrupts that start. After a
    /// refusal, etcd starts again.
    pub(super) async fn swap_voter(&self) {
        let Some(host) = self.etcd_members().pop() else { return };
        let state = self.host(host).clone();
        let is_fit = state.standing == Standing::Voter && state.harm == Harm::None && state.served_at > 0;
        // In the other two cases, the start would not be a swap.
        if !is_fit || self.plan.has(Setting::V2) || self.situation().voters().len() == 1 {
            return;
        }
        self.end_faults(|fault| fault.machine == host);
        self.host(host).is_enabled = false;
        if self.dice.one_in(2) {
            self.crash(host);
        }
        self.stop(host).await;
        self.upgrade(host);
        self.await_takeover(host);
        for kill in [self.dice.below(SWAP_OPERATIONS_MAX), SWAP_OPERATIONS_MAX] {
            let finished =
                self.execute(host, "cairn", &self.server_flags(host), Some((Trigger::Disk, kill))).await;
            let is_explained = ["an alarm is active", "NOSPACE", "version is undecided", "not enough space"];
            if finished.exit != Exit::Killed && !is_explained.iter().any(|it| finished.text.contains(it)) {
                self.journal.fail("swap", format_args!("m{host}: {finished:?}"));
            }
            self.crash(host);
            if !self.has_files_of_etcd(host) {
                break;
            }
        }
        let is_swapped = !self.has_files_of_etcd(host);
        let mut state = self.host(host);
        state.release = if is_swapped { Release::Current } else { Release::Etcd };
        state.awaits_takeover = is_swapped;
        state.is_enabled = true;
    }

    async fn take_over(&self, members: &[usize]) {
        self.end_faults(|_| true);
        for &host in members {
            self.stop(host).await;
        }
        for &host in members {
            self.upgrade(host);
            self.host(host).takes_over_whole_cluster = true;
            if self.dice.one_in(2) {
                self.execute(host, "cairn", &format!("{} --dry-run", self.server_flags(host)), None).await;
            }
            // A first attempt is interrupted, and perhaps undone. Alone, a member of several cannot commit anything.
            if members.len() > 1 && self.dice.one_in(2) {
                self.execute(host, "cairn", &self.server_flags(host), self.draw_kill(60)).await;
                self.crash(host);
                if self.dice.one_in(2) {
                    let undo = format!("takeover undo --yes {}", self.directory_flags("", HOME));
                    self.execute(host, "cairnctl", &undo, self.draw_kill(30)).await;
                    self.crash(host);
                    self.execute(host, "cairnctl", &undo, None).await;
                }
            }
        }
        for &host in members {
            self.await_takeover(host);
            self.host(host).is_enabled = true;
        }
        // No member enters a transition.
        for &host in members {
            let has_finished = async || match self.http(self.peer_url(host), "GET", "/raft/probing").await {
                Err(answer) if answer.contains("status: 404") => Ok(()),
                answer => Err(format!("m{host}: {answer:?}")),
            };
            self.demand("end of the takeover", 0, has_finished).await;
            self.host(host).converted_at = now();
        }
    }

    /// Forgets what was known about etcd's files.
    fn await_takeover(&self, host: usize) {
        let mut state = self.host(host);
        state.awaits_takeover = true;
        state.served_at = 0;
        state.replicated_at = 0;
        state.image = None;
        state.lost_power_at = now();
    }
}
