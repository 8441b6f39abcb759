//! A run in which a single server of etcd is the oracle. It gets random requests, and its data takes each way to Cairn.
//! Kills and power losses interrupt those ways, and Cairn must end up with etcd's state.

use std::rc::Rc;

use cairn_core::api::{PutRequest, Request, RequestOp, TxnRequest};
use cairn_guest::ROOT;
use cairn_machine::world::sleep;
use cairn_machine::{Exit, Trigger, Volume};
use cairn_sim::judge::Standing;
use cairn_sim::time::SECOND;
use futures::future::join;
use serde_json::{Value, json};

use super::damage::DATABASE;
use super::gateway::GUEST;
use super::{HOME, LAB, OFFICE, Run};
use crate::judge::Excuse;
use crate::plan::{Release, Setting};

const ETCD: usize = 0;
const JOINER: usize = 1;
/// This many large values fill a segment of etcd's log.
const SEGMENT_VALUES: u64 = 46;
const VALUE_BYTES: usize = 1_400_000;

impl Run {
    pub(super) async fn compare_with_etcd(self: &Rc<Self>) -> Result<(), String> {
        self.is_in_transition.set(true);
        if self.dice.one_in(2) {
            self.found_etcd().await;
            self.demand_refused_join().await?;
        }
        self.found_etcd().await;
        for command in [
            format!("user add {GUEST}:{GUEST}"),
            format!("role add {GUEST}"),
            format!("user grant-role {GUEST} {GUEST}"),
        ] {
            self.control(&[ETCD], &command).await?;
        }
        // A branch that a transaction does not take is in the log, but not in the database.
        for _ in 0..SEGMENT_VALUES * u64::from(self.plan.has(Setting::FullSize)) {
            self.call_large_transaction().await?;
        }
        if self.plan.has(Setting::Auth) {
            self.enable_auth(ETCD).await?;
        }
        self.write_at_random(ETCD, self.dice.below(60)).await?;
        // A shadow refuses a cluster with v2 keys.
        if !self.plan.has(Setting::V2) {
            self.follow_as_shadow().await?;
        }
        self.is_in_transition.set(false);
        let expected = self.take_over_alone().await?;
        // A revert refuses a member with v2 keys.
        if !self.plan.has(Setting::V2) {
            self.revert_alone(&expected).await?;
        }
        match self.dice.below(3) {
            0 => self.replace_alone(&expected).await,
            1 => {
                self.undo_takeover(&expected).await?;
                self.migrate(&expected).await
            }
            _ => self.migrate(&expected).await,
        }
    }

    async fn found_etcd(&self) {
        self.reset_host(JOINER);
        self.reset_host(ETCD);
        self.found(ETCD, &[ETCD]);
        self.start_as(Release::Etcd).await;
    }

    /// Cairn must join etcd neither as a voter, nor during a downgrade.
    async fn demand_refused_join(&self) -> Result<(), String> {
        let is_learner = !self.plan.is_etcd_old;
        self.post(
            ETCD,
            "",
            "cluster/member/add",
            &json!({ "peerURLs": self.peer_urls(JOINER), "isLearner": is_learner }),
        )
        .await?;
        if is_learner {
            let enable = json!({ "action": "ENABLE", "version": "3.6" });
            self.demand("downgrade", 0, async || self.post(ETCD, "", "maintenance/downgrade", &enable).await)
                .await;
        }
        self.host(JOINER).standing = Standing::Learner;
        let start = self.execute(JOINER, "cairn", &self.server_flags(JOINER), None).await;
        let reason = if is_learner { "is being downgraded" } else { "only as a learner" };
        if start.exit == Exit::Code(1) && start.text.contains(reason) {
            Ok(())
        } else {
            Err(format!("a join is not refused: {start:?}"))
        }
    }

    async fn call_large_transaction(&self) -> Result<(), String> {
        let put =
            PutRequest { key: "a".into(), value: vec![b'.'; VALUE_BYTES].into(), ..PutRequest::default() };
        self.ask(
            ETCD,
            Request::Txn(TxnRequest { failure: vec![RequestOp::Put(put)], ..TxnRequest::default() }),
        )
        .await
        .map(drop)
    }

    async fn start_as(&self, release: Release) {
        self.host(ETCD).release = release;
        self.host(ETCD).is_enabled = true;
        self.await_start(ETCD).await;
    }

    /// Reads without a login. After an undo, etcd would wait for the log index in an earlier token.
    async fn await_start(&self, host: usize) {
        let read = async || match self.post(host, "", "kv/range", &json!({ "key": "AA==" })).await {
            Err(error) if !error.contains("user name is empty") => Err(error),
            _ => Ok(()),
        };
        self.demand("start", 0, read).await;
    }

    async fn expect_dump(&self, way: &str, host: usize, expected: &[Value]) -> Result<(), String> {
        let found = self.demand("dump", 0, async || self.dump(host).await).await;
        let difference = found.iter().zip(expected).find(|(found, expected)| found != expected);
        difference.map_or(Ok(()), |(found, expected)| {
            Err(format!("after {way}, m{host} has {found} instead of {expected}"))
        })
    }

    async fn follow_as_shadow(&self) -> Result<(), String> {
        self.demand("addition", 0, async || self.add_member(JOINER, true).await).await;
        self.host(JOINER).is_enabled = false;
        self.execute(JOINER, "cairn", &format!("{} --dry-run", self.server_flags(JOINER)), None)
            .await
            .into_result()?;
        self.host(JOINER).is_enabled = true;
        for _ in 0..3 {
            self.crash(JOINER);
            sleep(self.dice.below(2 * SECOND)).await;
            self.write_at_random(ETCD, self.dice.below(120)).await?;
        }
        self.demand("comparison", 0, async || self.control(&[JOINER], "convert status").await).await;
        self.demand("promotion", 0, async || self.reconcile().await).await;
        self.expect_dump("the promotion", JOINER, &self.dump(ETCD).await?).await?;
        self.demand("removal", 0, async || self.remove_member(JOINER).await).await;
        self.reset_host(JOINER);
        Ok(())
    }

    /// Returns etcd's last state.
    async fn take_over_alone(&self) -> Result<Vec<Value>, String> {
        let flags = self.server_flags(ETCD) + &self.plan.cairn_flags;
        let dry_run =
            async || self.execute(ETCD, "cairn", &format!("{flags} --dry-run"), None).await.into_result();
        let beside_etcd = self.execute(ETCD, "cairn", &flags, None).await;
        if !beside_etcd.text.contains("is in use by a running etcd") {
            return Err(format!("a takeover beside etcd: {beside_etcd:?}"));
        }
        let earlier = self.machines[ETCD].volume(|volume| volume.clone());
        self.write_at_random(ETCD, self.dice.below(60)).await?;
        let mut expected = self.dump(ETCD).await?;
        self.host(ETCD).is_enabled = false;
        self.crash(ETCD);
        if self.plan.keeps_log() && !self.plan.is_etcd_old {
            // The takeover must apply all these requests from the log.
            self.machines[ETCD].volume(|volume| volume.copy(&earlier, DATABASE, DATABASE));
        }
        if let Err(error) = dry_run().await {
            let is_ambiguous = self.plan.is_etcd_old && error.contains("some releases of etcd apply it");
            if !is_ambiguous && !error.contains("only etcd can apply it") {
                return Err(error);
            }
            self.journal.excuse(Excuse::UnappliedByEtcd);
            self.start_as(Release::Etcd).await;
            self.write_at_random(ETCD, 0).await?;
            expected = self.dump(ETCD).await?;
            self.stop(ETCD).await;
        }
        let check = self
            .execute(ETCD, "cairnctl", &format!("utl check v2store {}", self.directory_flags("", HOME)), None)
            .await;
        if !self.plan.has(Setting::V2) {
            check.into_result()?;
        }
        if !self.plan.is_etcd_old && self.dice.one_in(2) {
            for version in ["3.6", "3.7"] {
                self.run_tool(
                    ETCD,
                    &format!("utl migrate --data-dir={HOME}/data --target-version={version}"),
                )
                .await?;
            }
        }
        self.upgrade(ETCD);
        // Few seeds get here.
        self.try_every_mistake(ETCD).await;
        self.interrupt_takeovers(&flags, &expected).await.and(Ok(expected))
    }

    async fn interrupt_takeovers(&self, flags: &str, expected: &[Value]) -> Result<(), String> {
        // Each attempt gets a little further, until one has completed the takeover.
        let (original, mut operations) = (self.machines[ETCD].volume(|volume| volume.clone()), 0);
        while !self.machines[ETCD]
            .volume(|volume| volume.files(HOME))
            .iter()
            .any(|path| path.contains("/member.etcd"))
        {
            operations += 1 + self.dice.below(5);
            let finished = self.execute(ETCD, "cairn", flags, Some((Trigger::Name, operations))).await;
            if finished.exit != Exit::Killed {
                return Err(finished.text);
            }
            self.crash(ETCD);
        }
        self.complete_takeover(&original, expected).await?;
        // Those attempts pass the last steps only once.
        for _ in 0..4 {
            self.stop(ETCD).await;
            self.machines[ETCD].volume(|volume| *volume = original.clone());
            let kill = (Trigger::Name, operations - self.dice.below(operations * 2 / 3));
            self.execute(ETCD, "cairn", flags, Some(kill)).await;
            self.power_off(ETCD);
            self.complete_takeover(&original, expected).await?;
        }
        Ok(())
    }

    /// Starts Cairn, which must have etcd's state, and must keep etcd's log for an undo.
    async fn complete_takeover(&self, original: &Volume, expected: &[Value]) -> Result<(), String> {
        self.start_as(Release::Current).await;
        let segments = |volume: &Volume, part| {
            volume.files(HOME).iter().filter(|path| path.ends_with(".wal") && path.contains(part)).count()
        };
        if self.machines[ETCD].volume(|volume| segments(volume, "etcd")) != segments(original, "") {
            return Err("the takeover has not kept etcd's log".to_owned());
        }
        self.expect_dump("the takeover", ETCD, expected).await
    }

    /// Whichever program fits the files after an interrupted revert must have all data. Cairn then takes over again.
    async fn revert_alone(&self, expected: &[Value]) -> Result<(), String> {
        for _ in 0..4 {
            self.revert(ETCD).await?;
            let release = self.host(ETCD).release;
            self.start_as(release).await;
            self.expect_dump("a revert", ETCD, expected).await?;
            if release == Release::Etcd {
                self.stop(ETCD).await;
                self.upgrade(ETCD);
                self.start_as(Release::Current).await;
                self.expect_dump("the takeover after a revert", ETCD, expected).await?;
            }
        }
        Ok(())
    }

    async fn undo_takeover(&self, expected: &[Value]) -> Result<(), String> {
        self.stop(ETCD).await;
        let undo = format!("takeover undo --yes {}", self.directory_flags("", HOME));
        self.execute(ETCD, "cairnctl", &undo, self.draw_kill(30)).await;
        self.crash(ETCD);
        let second = self.execute(ETCD, "cairnctl", &undo, None).await;
        if !second.text.contains("there is no takeover to undo") {
            second.into_result()?;
        }
        self.start_as(Release::Etcd).await;
        self.expect_dump("the undo", ETCD, expected).await
    }

    async fn replace_alone(&self, expected: &[Value]) -> Result<(), String> {
        self.reset_host(JOINER);
        self.host(ETCD).standing = Standing::Removing;
        let start = async {
            sleep(SECOND).await;
            let mut state = self.host(JOINER);
            (state.standing, state.is_enabled) = (Standing::Promoting, true);
        };
        let command =
            format!("member replace m{ETCD} m{JOINER} --peer-urls={}", self.peer_urls(JOINER).join(","));
        join(self.control(&[ETCD], &command), start).await.0?;
        self.reset_host(ETCD);
        self.expect_dump("the replacement", JOINER, expected).await
    }

    async fn migrate(self: &Rc<Self>, expected: &[Value]) -> Result<(), String> {
        self.reset_host(LAB);
        self.found(LAB, &[LAB]);
        self.start_unsupervised(LAB, &self.server_flags(LAB));
        let (from, to) = (self.client_url(ETCD), self.client_url(LAB));
        let command =
            format!("migrate --switch --from={from} --to={to} --user={ROOT}:{ROOT} --to-user={ROOT}:{ROOT}");
        self.await_start(LAB).await;
        self.execute(OFFICE, "cairnctl", &command, Some((Trigger::Send, self.dice.below(100)))).await;
        self.execute(OFFICE, "cairnctl", &command, None).await.into_result()?;
        // The v2 keys get new expiry times.
        self.expect_dump("the migration", LAB, &expected[..expected.len() - 1]).await
    }
}
