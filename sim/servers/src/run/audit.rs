//! Holds the active faults in place, and demands the service that the judge promises under them.

use std::collections::BTreeSet;

use cairn_core::api::{AlarmAction, AlarmKind, AlarmRequest, RangeRequest, Request, ResponseBody};
use cairn_core::types::MemberId;
use cairn_guest::Route;
use cairn_machine::world::{now, sleep};
use cairn_sim::time::{MS, SECOND};
use futures::future::{join_all, select_ok};

use super::calls::retry;
use super::{HOME, Run};
use crate::plan::Setting;
use cairn_sim::judge::{Effect, Harm, Situation, Standing, service_bound};

/// The longest pause of a repair between two transfers.
pub(super) const REPAIR_PAUSE: u64 = 60 * SECOND;
/// A member notices a dead connection within this time.
const PEER_TIMEOUT: u64 = 6 * SECOND;
/// A client notices a frozen member within this time.
const FAILOVER: u64 = 20 * SECOND;
/// Cairn's bound does not hold for a cluster of etcd alone, whose leader can congest its links during a flood.
const ETCD_CONGESTION: u64 = 600 * SECOND;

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
                self.fail("liveness", format_args!("no {what} within {} s: {error}", limit / SECOND));
                std::future::pending().await
            }
        }
    }

    /// Returns whether service was promised.
    pub(super) async fn audit(&self) -> bool {
        // The guarantees say nothing about the time that these faults cost.
        self.end_faults(|fault| matches!(fault.effect, Effect::Armed | Effect::Storm | Effect::Throttled));
        if self.is_in_transition.get() {
            // etcd neither relays messages nor leaves a leader whose disk hangs.
            self.end_faults(|fault| matches!(fault.effect, Effect::CutTo(_) | Effect::StuckDisk));
        }
        let (situation, start) = (self.situation(), now());
        self.note(format_args!("audit: {:?} from {situation:?}", situation.promise()));
        self.demand_refusal_of_wiped(&situation).await;
        self.demand_clean_directories(&situation).await;
        let Some(promise) = situation.promise() else { return false };
        self.report.borrow_mut().audits += u64::from(!situation.is_calm());
        if promise.hosts.is_empty() {
            self.demand_any_service(&situation).await;
            return true;
        }
        let congestion = if self.etcd_members() == situation.members() { ETCD_CONGESTION } else { 0 };
        join_all(promise.hosts.iter().map(|&host| {
            let extra = if situation.harms[host] == Harm::None { 0 } else { REPAIR_PAUSE };
            self.demand("service", extra + congestion, async move || self.probe(host).await)
        }))
        .await;
        if situation.is_calm() {
            self.audit_calm(&promise.hosts, start).await;
        } else if promise.hosts.len()
            == situation.members().iter().filter(|host| !situation.has(**host, Effect::Down)).count()
        {
            let route = Route { waits: self.one_in(2), ..self.route(&situation.members()) };
            self.demand("failover of a client", FAILOVER, async || {
                self.request(route.clone(), Request::Status).await
            })
            .await;
        }
        true
    }

    /// A member whose disk filled before the others has fallen behind, and cannot stand in for a failed voter. The
    /// operator then makes the space that this member asks for, after which the cluster must serve.
    async fn demand_any_service(&self, situation: &Situation) {
        let Err(error) = retry(self.bound(), async || self.probe_any().await).await else { return };
        let (voters, mut rest) = (situation.voters(), situation.clone());
        let is_full =
            |host: usize| situation.has(host, Effect::FullDisk) && self.host(host).has_asked_for_space;
        rest.effects.extend(voters.iter().filter(|host| is_full(**host)).map(|host| (*host, Effect::Down)));
        let needs_space = rest.promise().is_none()
            && voters.iter().any(|host| rest.is_sound(*host))
            && (situation.is_partitioned() || !voters.iter().all(|host| situation.is_sound(*host)));
        if !needs_space {
            let seconds = self.bound() / SECOND;
            self.fail("liveness", format_args!("no service at any member within {seconds} s: {error}"));
            return std::future::pending().await;
        }
        self.end_faults(|fault| fault.effect == Effect::FullDisk && is_full(fault.machine));
        self.demand("service after full disks got space", 0, async || self.probe_any().await).await;
    }

    /// Reads and writes at a member. A write that is refused for a lack of space counts, if that lack is plausible.
    pub(super) async fn probe(&self, host: usize) -> Result<(), String> {
        let may_lack_space = self.had_full_disk.get() || self.plan.has(Setting::SmallQuota);
        match self.count_ledger(host).await {
            // A full log refuses logins.
            Err(error) if may_lack_space && self.plan.has(Setting::Auth) && error.contains("must grow") => {
                return Ok(());
            }
            read => read?,
        };
        match self.extend_ledger(host, 1).await {
            Err(error)
                if may_lack_space && (error.contains("space exceeded") || error.contains("must grow")) =>
            {
                Ok(())
            }
            written => written.map(|_| self.record_service(host)),
        }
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
        let is_reachable =
            state.lost_power_at.max(self.era().hindered_at.get()) + PEER_TIMEOUT < state.started_at;
        if state.harm == Harm::Wiped
            && state.standing == Standing::Voter
            && is_reachable
            && !self.is_in_transition.get()
            && situation.voters().into_iter().any(is_witness)
        {
            self.fail("wiped member", format_args!("m{host} leads"));
        }
    }

    async fn demand_refusal_of_wiped(&self, situation: &Situation) {
        for host in situation.voters().into_iter().filter(|host| situation.harms[*host] == Harm::Wiped) {
            let is_witness = |peer: usize| situation.is_sound(peer) && situation.are_linked(host, peer);
            if situation.is_up(host) && situation.voters().into_iter().any(is_witness) {
                let has_exited = async || self.host(host).refusal.clone().ok_or(format!("m{host} runs"));
                self.demand("exit of a wiped member", 0, has_exited).await;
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
                leftovers.find(|_| has_restarted).map_or(Ok(()), |path| Err(format!("m{host} keeps {path}")))
            };
            self.demand("removal of a temporary file", 0, is_clean).await;
        }
    }

    /// Writes, or else makes room for the next attempt.
    pub(super) async fn write_with_space(&self, hosts: &[usize]) -> Result<i64, String> {
        match self.extend_ledger(self.pick(hosts), 1).await {
            Err(error) if error.contains("space exceeded") => self.free_space(hosts).await.and(Err(error)),
            written => written,
        }
    }

    /// Without faults, writes must return, the proxies must serve, and all members must agree.
    async fn audit_calm(&self, hosts: &[usize], start: u64) {
        let write = async || self.write_with_space(hosts).await;
        self.demand("write after the procedure for NOSPACE", REPAIR_PAUSE, write).await;
        let probe = async || write().await.and(self.probe_proxies().await);
        self.demand("service at the proxies", REPAIR_PAUSE, probe).await;
        self.demand("agreement of the members", REPAIR_PAUSE, async || self.compare(hosts).await).await;
        // A member may apply entries before its own sync.
        sleep(300 * MS).await;
        for &host in hosts {
            let mut state = self.host(host);
            (state.replicated_at, state.was_only_voter) = (start, hosts.len() == 1);
            if state.harm == Harm::None && (state.image.is_none() || self.one_in(2)) {
                state.image =
                    Some((self.machines[host].volume(|volume| volume.clone()), state.was_only_voter));
            }
        }
    }

    /// Checks the members' hashes, member lists, alarms and access control.
    async fn compare(&self, hosts: &[usize]) -> Result<(), String> {
        let get = Request::Range(RangeRequest { key: "none".into(), ..RangeRequest::default() });
        let revision = self.verify_ledger(self.pick(hosts)).await?;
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
                self.fail("authentication", format_args!("m{host} serves a client without a login"));
            }
        }
        if hashes.len() > BTreeSet::from_iter(hashes.iter().map(|(compacted, _)| compacted)).len() {
            self.fail("HashKV equality", format_args!("at revision {revision}: {hashes:?}"));
        }
        Ok(())
    }
}
