//! The operator's membership changes. A change with an unknown outcome is repeated until it has certainly happened.

use std::collections::BTreeMap;

use cairn_core::api::{Request, ResponseBody};
use cairn_machine::Process;
use cairn_machine::world::now;

use super::{HOME, Run};
use crate::judge::exits::{HEALING, REPLACEMENT};
use crate::plan::{Release, Setting};
use cairn_sim::judge::{HOSTS, Harm, Standing};

/// The manual's two ways to get back a member that has lost its data.
enum Remedy {
    Heal,
    Replace,
}

/// Returns whether a command's output proves that its change has not happened.
fn is_refusal(output: &str) -> bool {
    ["unhealthy cluster", "due to not enough started members", "too many learner members"]
        .iter()
        .any(|error| output.contains(error))
}

impl Run {
    /// Reads the current members at a host, and records their IDs.
    pub(super) async fn list_members(&self, host: usize) -> Result<BTreeMap<usize, Standing>, String> {
        let response = self.ask(host, Request::MemberList { linearizable: true }).await?;
        let ResponseBody::Members { members } = response.body else { unreachable!("the request is a list") };
        let listed = members.into_iter().map(|member| {
            let host = (0..HOSTS)
                .find(|host| member.peer_urls == self.peer_urls(*host))
                .ok_or(format!("{member:?} is unknown"))?;
            self.host(host).id = Some(member.id);
            Ok((host, if member.is_learner { Standing::Learner } else { Standing::Voter }))
        });
        listed.collect()
    }

    /// Returns a running voter, preferably another one than `host`.
    fn contact(&self, host: usize) -> usize {
        let mut voters = self.situation().voters();
        voters.retain(|voter| *voter != host && self.process(*voter).is_some());
        if voters.is_empty() { host } else { self.dice.pick(&voters) }
    }

    pub(super) async fn add_member(&self, host: usize, is_learner: bool) -> Result<(), String> {
        self.reset_host(host);
        self.host(host).joins_etcd_as_voter = self.is_in_transition.get() && !is_learner;
        self.begin_change(host, Standing::Adding { is_learner }).await
    }

    pub(super) async fn remove_member(&self, host: usize) -> Result<(), String> {
        if self.host(host).id.is_none() {
            self.list_members(self.contact(host)).await?;
        }
        self.begin_change(host, Standing::Removing).await
    }

    async fn begin_change(&self, host: usize, standing: Standing) -> Result<(), String> {
        let before = std::mem::replace(&mut self.host(host).standing, standing);
        self.advance(host).await.inspect_err(|error| {
            if is_refusal(error) {
                self.host(host).standing = before;
            }
        })
    }

    /// Takes the next step of a host's change.
    async fn advance(&self, host: usize) -> Result<(), String> {
        let (contact, standing) = (self.contact(host), self.host(host).standing);
        if let [voter] = self.situation().voters()[..] {
            self.host(voter).was_only_voter = true;
        }
        if !matches!(standing, Standing::Outside | Standing::Voter) {
            self.era().changed_at.set(now());
        }
        let id = || self.host(host).id.ok_or("the member has no ID");
        match standing {
            Standing::Outside | Standing::Voter => {}
            Standing::Adding { is_learner } => {
                let command = format!(
                    "member add m{host} --peer-urls={} --learner={is_learner}",
                    self.peer_urls(host).join(",")
                );
                let added = self.control(&[contact], &command).await;
                // A new voter may be needed for the quorum that could confirm its addition.
                self.host(host).is_enabled |= !added.as_ref().is_err_and(|error| is_refusal(error));
                if added.is_err()
                    && !self.list_members(contact).await.is_ok_and(|listed| listed.contains_key(&host))
                {
                    return added.map(drop);
                }
                let stays_learner = is_learner && !self.plan.has(Setting::AutoPromote);
                self.host(host).standing =
                    if stays_learner { Standing::Learner } else { Standing::Promoting };
            }
            Standing::Learner | Standing::Promoting => {
                if self.list_members(contact).await?.get(&host) == Some(&Standing::Learner) {
                    if self.plan.has(Setting::AutoPromote) && !self.is_in_transition.get() {
                        return Err(format!("m{host} is still a learner"));
                    }
                    self.host(host).standing = Standing::Promoting;
                    self.control(&[contact], &format!("member promote {:x}", id()?)).await?;
                }
                self.count_ledger(host).await?;
                self.host(host).standing = Standing::Voter;
            }
            Standing::Removing => {
                let removed = self.control(&[contact], &format!("member remove {:x}", id()?)).await;
                match self.list_members(contact).await {
                    Ok(listed) if !listed.contains_key(&host) => {}
                    listed => return removed.and(listed).and(Err(format!("m{host} is still a member"))),
                }
                // A wiped member never learns of its removal, and could form a quorum with another one.
                self.process(host).filter(|_| self.host(host).harm == Harm::Wiped).inspect(Process::kill);
                let mut state = self.host(host);
                (state.standing, state.is_enabled) = (Standing::Outside, false);
            }
        }
        Ok(())
    }

    /// Heals or replaces the members whose error advises that, and advances all changes. Succeeds if nothing is left to do.
    pub(super) async fn reconcile(&self) -> Result<(), String> {
        let mut result = Ok(());
        for host in self.situation().members() {
            let step = match self.remedy(host) {
                Some(Remedy::Heal) => self.heal(host).await,
                Some(Remedy::Replace) => self.replace(host).await,
                None => self.advance(host).await,
            };
            result = result.and(step);
        }
        let situation = self.situation();
        result.and(if situation.members() == situation.voters() {
            Ok(())
        } else {
            Err(format!("{:?}", situation.standings))
        })
    }

    /// Returns what the operator must do for a member that has reported a loss of its data.
    fn remedy(&self, host: usize) -> Option<Remedy> {
        let state = self.host(host).clone();
        let error = state.refusal.filter(|_| state.harm != Harm::None)?;
        if state.standing == Standing::Removing || self.contact(host) == host {
            return None;
        }
        let says = |phrases: &[&str]| phrases.iter().any(|phrase| error.contains(phrase));
        let is_wiped = state.harm == Harm::Wiped;
        let can_heal = self.plan.origin == Release::Current && state.standing == Standing::Voter;
        if can_heal && is_wiped && state.founders.is_none() && !says(HEALING) {
            // This member has the flags that the manual asks for, so it must heal without help.
            return None;
        }
        // The old flags of a wiped member may no longer match the cluster, and that error has no advice.
        let has_lost_data = is_wiped || says(HEALING);
        if can_heal && has_lost_data && !self.dice.one_in(4) {
            return Some(Remedy::Heal);
        }
        let is_lost = has_lost_data || says(REPLACEMENT) || error.contains("already been bootstrapped");
        is_lost.then_some(Remedy::Replace)
    }

    /// Starts a member on an empty data directory, with `--initial-cluster-state=existing` and all members.
    pub(super) async fn heal(&self, host: usize) -> Result<(), String> {
        // Without a quorum, a recovery could still need the member's files.
        self.list_members(self.contact(host)).await?;
        self.journal.note(format_args!("m{host} gets an empty directory and the flags for healing"));
        self.process(host).inspect(Process::kill);
        self.machines[host].volume(|volume| volume.remove(HOME));
        let mut state = self.host(host);
        state.founders = None;
        state.refusal = None;
        state.harm = Harm::Wiped;
        state.harmed_at = now();
        state.killed_at = now();
        Ok(())
    }

    pub(super) async fn replace(&self, host: usize) -> Result<(), String> {
        self.remove_member(host).await?;
        self.add_member(host, true).await
    }
}
