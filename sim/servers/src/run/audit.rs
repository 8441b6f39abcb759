//! Holds the active faults in place, and demands the service that the judge promises under them.

use std::collections::BTreeSet;
use std::rc::Rc;

use cairn_core::api::{AlarmAction, AlarmKind, AlarmRequest, RangeRequest, Request, ResponseBody};
use cairn_core::types::MemberId;
use cairn_guest::Route;
use cairn_machine::world::{now, sleep};
use cairn_sim::time::{MS, SECOND};
use futures::future::{join_all, select_ok};

use super::calls::{TIMEOUT, retry};
use super::faults::Active;
use super::space::is_lack_of_space;
use super::{HOME, Run};
use crate::judge::Excuse;
use crate::judge::partitions::without_minorities;
use crate::plan::{Release, Setting};
use cairn_sim::judge::{Effect, Harm, Promise, Situation, Standing, service_bound};

/// The longest pause of a repair between two transfers.
pub(super) const REPAIR_PAUSE: u64 = 60 * SECOND;
/// A member notices a dead connection within this time.
const PEER_TIMEOUT: u64 = 6 * SECOND;
/// A client notices a frozen member within this time.
const FAILOVER: u64 = 20 * SECOND;
/// Cairn's bound does not hold for a cluster of etcd alone, whose leader can congest its links during a flood.
const ETCD_CONGESTION: u64 = 600 * SECOND;
/// A running member flushes its database every ten seconds.
const FLUSH_DELAY: u64 = 12 * SECOND;

impl Run {
    pub(super) fn bound(&self) -> u64 {
        service_bound(self.plan.election_timeout)
    }

    /// Repeats an attempt, which must succeed within the bound and `extra` time.
    pub(super) async fn demand<T>(
        &self,
        what: &str,
        extra: u64,
        attempt: impl AsyncFnMut() -> Result<T, String>,
    ) -> T {
        let limit = self.bound() + extra;
        match retry(limit, attempt).await {
            Ok(value) => value,
            Err(error) => {
                self.journal.fail("liveness", format_args!("no {what} within {} s: {error}", limit / SECOND));
                std::future::pending().await
            }
        }
    }

    /// Demands service under as many of the active faults as the guarantees tolerate. Returns false if the harm to the
    /// members rules out any promise.
    pub(super) async fn audit(self: &Rc<Self>) -> bool {
        self.end_unbounded_faults();
        let found = self.situation();
        self.demand_refusal_of_wiped(&found).await;
        self.demand_clean_directories(&found).await;
        let Some((situation, promise)) = self.restore_promise().await else {
            self.journal.excuse(Excuse::HarmedMajority);
            self.journal.report().audits.empty += 1;
            return false;
        };
        self.journal.note(format_args!("audit: {promise:?} from {situation:?}"));
        let is_armed = |fault: &Active| matches!(fault.effect, Effect::Armed | Effect::Storm);
        self.journal.excuses(self.faults.active().iter().any(is_armed), Excuse::PendingKill);
        let start = now();
        match found.promise() {
            None => self.journal.report().audits.eased += 1,
            Some(_) if situation.is_calm() => self.journal.report().audits.calm += 1,
            Some(_) => self.journal.report().audits.under_faults += 1,
        }
        if promise.hosts.is_empty() {
            self.journal.excuses(promise.has_space, Excuse::PartialPartition);
            self.demand_any_service(&situation).await;
            return true;
        }
        join_all(promise.hosts.iter().map(|host| self.demand_service(*host, &situation))).await;
        let is_down = |host: usize| self.faults.has(host, Effect::Down);
        if situation.is_calm() {
            self.audit_calm(&promise.hosts, start).await;
        } else if situation.members().into_iter().all(|host| promise.hosts.contains(&host) || is_down(host)) {
            let route = Route { waits: self.dice.one_in(2), ..self.route(&situation.members()) };
            self.demand("failover of a client", FAILOVER, async || {
                self.request(route.clone(), Request::Status).await
            })
            .await;
        }
        true
    }

    /// Ends the faults under which the manual gives no time for service.
    fn end_unbounded_faults(&self) {
        let end = |excuse, matches: &dyn Fn(&Active) -> bool| {
            if self.journal.excuses(self.faults.active().iter().any(matches), excuse) {
                self.end_faults(matches);
            }
        };
        end(Excuse::SlowLink, &|fault| fault.effect == Effect::Throttled);
        end(Excuse::EtcdHungDisk, &|fault| {
            fault.effect == Effect::StuckDisk && self.host(fault.machine).release == Release::Etcd
        });
        if self.is_in_transition.get() && without_minorities(&self.situation()).is_none() {
            end(Excuse::NoRelayInTransition, &|fault| matches!(fault.effect, Effect::CutTo(_)));
        }
    }

    /// Ends one fault after another, until the guarantees promise service.
    async fn restore_promise(&self) -> Option<(Situation, Promise)> {
        loop {
            let actual = self.situation();
            let situation = without_minorities(&actual).unwrap_or_else(|| actual.clone());
            if let Some(promise) = situation.promise() {
                return Some((situation, promise));
            }
            let healed = Situation { effects: Vec::new(), ..actual.clone() };
            let is_harmed = actual.members().iter().any(|host| actual.harms[*host] != Harm::None);
            if is_harmed && healed.promise().is_none() {
                return None;
            }
            self.journal.excuse(Excuse::NoQuorum);
            if actual.effects.is_empty() {
                // The outcome of a membership change is unknown.
                self.demand("end of a membership change", REPAIR_PAUSE, async || self.reconcile().await)
                    .await;
                continue;
            }
            let chosen = self.dice.pick(&self.faults.active());
            // The links of one partition end together.
            let is_cut = |fault: &Active| matches!(fault.effect, Effect::CutTo(_));
            self.end_faults(|fault| {
                *fault == chosen || (is_cut(fault) && is_cut(&chosen) && fault.until == chosen.until)
            });
            self.end_unbounded_faults();
        }
    }

    async fn demand_service(&self, host: usize, situation: &Situation) {
        let delay = if self.etcd_members() == situation.members() {
            Some((ETCD_CONGESTION, Excuse::EtcdCongestion))
        } else {
            (situation.harms[host] != Harm::None).then_some((REPAIR_PAUSE, Excuse::RepairPause))
        };
        let start = now();
        self.demand("service", delay.map_or(0, |(extra, _)| extra), async || self.probe(host).await).await;
        if let Some((_, excuse)) = delay {
            self.journal.excuses(now() - start > self.bound(), excuse);
        }
    }

    /// A member whose disk filled before the others has fallen behind, and cannot stand in for a failed voter. The
    /// operator then makes space on its volume, after which the cluster must serve.
    async fn demand_any_service(&self, situation: &Situation) {
        let start = now();
        let Err(error) = retry(self.bound(), async || self.probe_any().await).await else { return };
        let voters = situation.voters();
        let mut behind =
            Vec::from_iter(voters.iter().copied().filter(|host| self.has_outgrown_reserve(*host)));
        // Among equally full members, a snapshot shows which one is behind.
        let needs_snapshot = |host: &usize| self.host(*host).refused_snapshot_at > start;
        if behind == voters && behind.iter().any(needs_snapshot) {
            behind.retain(needs_snapshot);
        }
        let mut rest = situation.clone();
        rest.effects.extend(behind.iter().map(|host| (*host, Effect::Down)));
        // A member whose removal is in doubt may be the failed voter, and may also be gone.
        let has_failed_voter = situation.is_partitioned()
            || !situation.hosts(Standing::may_vote).into_iter().all(|host| situation.is_sound(host));
        // If all remaining voters have used up their reserves, none is behind the others, and reads must continue.
        let is_ahead = |host: &usize| rest.is_sound(*host);
        let needs_stand_in = has_failed_voter && rest.promise().is_none() && voters.iter().any(is_ahead);
        if !self.journal.excuses(needs_stand_in, Excuse::FullStandIn) {
            let seconds = self.bound() / SECOND;
            self.journal
                .fail("liveness", format_args!("no service at any member within {seconds} s: {error}"));
            return std::future::pending().await;
        }
        self.end_faults(|fault| fault.effect == Effect::FullDisk && behind.contains(&fault.machine));
        self.demand("service after full disks got space", 0, async || self.probe_any().await).await;
    }

    /// Reads and writes at a member. A refusal for a lack of space counts only while the volumes do lack space.
    pub(super) async fn probe(&self, host: usize) -> Result<(), String> {
        let lacks_space = self.lacks_space(&self.situation());
        let is_excused =
            |error: &str| self.journal.excuses(lacks_space && is_lack_of_space(error), Excuse::NoSpace);
        match self.count_ledger(host).await {
            // A full log refuses logins.
            Err(error) if self.plan.has(Setting::Auth) && is_excused(&error) => return Ok(()),
            read => read?,
        }
        let written = if lacks_space {
            self.extend_ledger(host, 1).await
        } else {
            self.write_with_space(&[host]).await
        };
        match written {
            Ok(_) => {
                self.check_own_state(host).await?;
                self.record_service(host);
            }
            Err(error) if is_excused(&error) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// A sick member passes requests on, so only its status shows that the member itself has applied them.
    async fn check_own_state(&self, host: usize) -> Result<(), String> {
        if self.host(host).release != Release::Current {
            return Ok(());
        }
        let get = Request::Range(RangeRequest { key: "none".into(), ..RangeRequest::default() });
        let served = self.ask(host, get).await?.header.revision;
        let has_applied = async || {
            let own = self.ask(host, Request::Status).await?.header.revision;
            if own >= served { Ok(()) } else { Err(format!("m{host} has revision {own} of {served}")) }
        };
        retry(TIMEOUT, has_applied).await
    }

    pub(super) async fn probe_any(&self) -> Result<(), String> {
        select_ok(self.situation().members().into_iter().map(|host| Box::pin(self.probe(host))))
            .await
            .map(drop)
    }

    /// A wiped member must not win an election while a peer that knows it has been free to connect.
    pub(super) fn check_new_leader(&self, host: usize) {
        let (situation, state) = (self.situation(), self.host(host).clone());
        let is_witness = |peer: usize| {
            let has_run =
                self.process(peer).is_some() && self.host(peer).started_at + SECOND < state.started_at;
            has_run && situation.is_sound(peer) && situation.are_linked(host, peer)
        };
        let since = state.started_at.saturating_sub(PEER_TIMEOUT);
        let is_reachable = state.lost_power_at < since && !self.faults.have_hindered(since);
        if state.harm == Harm::Wiped
            && state.standing == Standing::Voter
            && is_reachable
            && !self.is_in_transition.get()
            && situation.voters().into_iter().any(is_witness)
        {
            self.journal.fail("wiped member", format_args!("m{host} leads"));
        }
    }

    async fn demand_refusal_of_wiped(&self, situation: &Situation) {
        for host in situation.voters().into_iter().filter(|host| situation.harms[*host] == Harm::Wiped) {
            let is_witness = |peer: usize| situation.is_sound(peer) && situation.are_linked(host, peer);
            if situation.is_up(host) && situation.voters().into_iter().any(is_witness) {
                let is_exposed = async || {
                    let state = self.host(host);
                    let is_exposed = state.refusal.is_some() || state.harm != Harm::Wiped;
                    is_exposed.then_some(()).ok_or(format!("m{host} takes part"))
                };
                self.demand("exit or withdrawal of a wiped member", 0, is_exposed).await;
            }
        }
    }

    /// A running member must not keep an unfinished database that it no longer writes.
    async fn demand_clean_directories(&self, situation: &Situation) {
        for host in situation.members().into_iter().filter(|host| situation.is_up(*host)) {
            let is_clean = async || {
                let files = self.machines[host].volume(|volume| {
                    Vec::from_iter(volume.files(HOME).into_iter().filter(|path| !volume.is_open(path)))
                });
                let has_restarted =
                    self.process(host).is_some() && self.host(host).has_restarted_since_harm();
                let mut leftovers =
                    files.into_iter().filter(|path| path.ends_with(".incoming") || path.ends_with(".defrag"));
                match leftovers.find(|_| has_restarted) {
                    Some(_) if self.journal.excuses(self.had_failure(host), Excuse::FailedOperation) => {
                        Ok(())
                    }
                    Some(path) => Err(format!("m{host} keeps {path}")),
                    None => Ok(()),
                }
            };
            self.demand("removal of a temporary file", 0, is_clean).await;
        }
    }

    /// Without faults, writes must return, the proxies must serve, and all members must agree.
    async fn audit_calm(self: &Rc<Self>, hosts: &[usize], start: u64) {
        let write = async || self.write_with_space(hosts).await;
        self.demand("write after the procedure for NOSPACE", REPAIR_PAUSE, write).await;
        let probe = async || write().await.and(self.probe_proxies().await);
        self.demand("service at the proxies", REPAIR_PAUSE, probe).await;
        self.demand("agreement of the members", REPAIR_PAUSE, async || self.compare(hosts).await).await;
        // A member may apply entries before its own sync.
        sleep(300 * MS).await;
        for &host in hosts {
            self.spawn(async move |run| run.await_flush(host, start).await);
            let mut state = self.host(host);
            state.replicated_at = start;
            state.was_only_voter = hosts.len() == 1;
            if state.harm == Harm::None && (state.image.is_none() || self.dice.one_in(2)) {
                state.image =
                    Some((self.machines[host].volume(|volume| volume.clone()), state.was_only_voter));
                state.is_image_retired = false;
            }
        }
    }

    /// Records that a member's database has the keys from before `replicated_at`, if the member keeps running.
    async fn await_flush(&self, host: usize, replicated_at: u64) {
        let Some(process) = self.process(host) else { return };
        let start = now();
        sleep(FLUSH_DELAY).await;
        if process.is_running() && self.has_run_undisturbed(host, start) {
            let mut state = self.host(host);
            state.flushed_at = state.flushed_at.max(replicated_at);
        }
    }

    /// Checks the members' hashes, member lists, alarms and access control.
    async fn compare(&self, hosts: &[usize]) -> Result<(), String> {
        let get = Request::Range(RangeRequest { key: "none".into(), ..RangeRequest::default() });
        let revision = self.verify_ledger(self.dice.pick(hosts)).await?;
        let mut hashes = BTreeSet::new();
        for &host in hosts {
            let listed = self.list_members(host).await?;
            if listed != hosts.iter().map(|host| (*host, Standing::Voter)).collect() {
                return Err(format!("m{host} lists {listed:?}"));
            }
            if let ResponseBody::HashKv { hash, compact_revision, .. } =
                self.ask(host, Request::HashKv { revision }).await?.body
            {
                hashes.insert((compact_revision, hash));
            }
            let alarms = AlarmRequest { action: AlarmAction::Get, member_id: MemberId::NONE, alarm: None };
            if let ResponseBody::Alarm { alarms } = self.ask(host, Request::Alarm(alarms)).await?.body
                && alarms.iter().any(|alarm| alarm.alarm == AlarmKind::Corrupt)
            {
                return Err(format!("m{host} lists {alarms:?}"));
            }
            let anonymous = Route { logs_in: false, ..self.route(&[host]) };
            if self.plan.has(Setting::Auth) && self.request(anonymous, get.clone()).await.is_ok() {
                self.journal.fail("authentication", format_args!("m{host} serves a client without a login"));
            }
        }
        if hashes.len() > BTreeSet::from_iter(hashes.iter().map(|(compacted, _)| compacted)).len() {
            self.journal.fail("HashKV equality", format_args!("at revision {revision}: {hashes:?}"));
        }
        Ok(())
    }
}
