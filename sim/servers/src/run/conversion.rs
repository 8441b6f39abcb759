//! The two ways from a cluster of etcd's own servers to Cairn: member by member, or by a takeover of all directories.

use cairn_machine::world::now;

use super::{HOME, Run};
use crate::plan::Release;

impl Run {
    pub(super) fn etcd_members(&self) -> Vec<usize> {
        self.situation()
            .members()
            .into_iter()
            .filter(|host| self.host(*host).release == Release::Etcd)
            .collect()
    }

    /// Takes the next step of a conversion. Succeeds once the cluster no longer depends on etcd.
    pub(super) async fn convert(&self) -> Result<(), String> {
        if !self.is_in_transition.get() {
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

    async fn take_over(&self, members: &[usize]) {
        self.end_faults(|_| true);
        for &host in members {
            self.stop(host).await;
        }
        for &host in members {
            self.upgrade(host);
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
            let mut state = self.host(host);
            state.is_enabled = true;
            state.awaits_takeover = true;
            state.served_at = 0;
            state.replicated_at = 0;
            state.image = None;
            state.lost_power_at = now();
        }
    }
}
