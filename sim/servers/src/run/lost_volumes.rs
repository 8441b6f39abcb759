//! Leaves the operator with members that lack acknowledged writes. Each read and each tool must then fail, or report the loss.
//!
//! Each of these accidents needs several steps in the right order, which random events almost never take.

use std::rc::Rc;

use cairn_core::api::{RangeRequest, Request};
use cairn_machine::FileOperation;
use cairn_machine::world::sleep;
use cairn_sim::fault::Fault;
use cairn_sim::judge::{Effect, HOSTS};
use futures::future::join_all;

use super::Run;
use crate::plan::{Recovery, Release};

/// A member with a full disk has a reserve, and one with a hung log applies some entries ahead.
const FLOODS_MAX: usize = 3;

impl Run {
    /// Uses the data of a sick member, and then loses one volume or a quorum of them.
    pub(super) async fn tempt_with_old_data(self: &Rc<Self>) {
        if self.plan.origin != Release::Current {
            return;
        }
        for is_stranded in [true, false] {
            if let Some(voters) = self.shuffled_voters().await {
                self.use_sick_member(&voters, is_stranded).await;
            }
        }
        if let Some(voters) = self.shuffled_voters().await {
            match self.dice.one_in(2) {
                true => self.recover_with_retired_volume(&voters).await,
                false => self.wipe_quorum(&voters).await,
            }
        }
    }

    /// Makes the cluster whole, and returns its voters if it can spare one.
    async fn shuffled_voters(self: &Rc<Self>) -> Option<Vec<usize>> {
        self.make_whole().await;
        self.audit().await;
        self.era().leases.borrow_mut().disturb();
        let mut voters = self.situation().voters();
        let turn = self.dice.below(voters.len() as u64) as usize;
        voters.rotate_left(turn);
        (voters.len() >= 3).then_some(voters)
    }

    /// Writes through a sick member, which may then lose its peers. It must show no older state, also in a snapshot.
    /// With `is_stranded`, its log hangs, and it certainly loses its peers.
    async fn use_sick_member(&self, voters: &[usize], is_stranded: bool) {
        let (sick, peers) = (voters[0], &voters[1..]);
        self.journal.note(format_args!("reads and a snapshot at the sick member m{sick}"));
        if is_stranded {
            self.machines[sick].conditions(|conditions| conditions.hanging.extend(FileOperation::SYNCS));
            self.faults.add(sick, Effect::StuckDisk, u64::MAX);
        } else if self.dice.one_in(2) {
            self.fill_disk(sick);
        } else {
            self.hang_disk(sick, u64::MAX);
        }
        self.apply_faults();
        let started_at = self.host(sick).started_at;
        let shown = self.outrun(sick, peers).await;
        if is_stranded || !self.dice.one_in(3) {
            self.take_peers_away(sick, peers).await;
        }
        let range = RangeRequest { key: "none".into(), serializable: true, ..RangeRequest::default() };
        let reads = [Request::Range(range), Request::LeaseLeases].map(|read| self.ask(sick, read));
        let revisions = join_all(reads).await.into_iter().flatten().map(|response| response.header.revision);
        if let Some(oldest) = revisions.min().filter(|oldest| *oldest < shown)
            && self.host(sick).started_at == started_at
        {
            self.journal.fail("own data", format_args!("m{sick} shows revision {oldest} after {shown}"));
        }
        let _ = self.save_snapshot(sick).await;
    }

    /// Floods the cluster, and writes at a sick member, until its own state lacks such a write. Returns the last
    /// acknowledged revision.
    async fn outrun(&self, sick: usize, peers: &[usize]) -> i64 {
        let mut shown = 0;
        for _ in 0..FLOODS_MAX {
            self.flood(peers[0], 2).await;
            sleep(3 * self.plan.election_timeout).await;
            shown = self.write_some(sick).await.unwrap_or(shown);
            if self.ask(sick, Request::Status).await.is_ok_and(|own| own.header.revision < shown) {
                break;
            }
        }
        shown
    }

    /// Stops a member's peers, or cuts it off while they go on.
    async fn take_peers_away(&self, sick: usize, peers: &[usize]) {
        if self.dice.one_in(2) {
            self.hold_down(peers);
        } else {
            self.cut(|from, to| from < HOSTS && to < HOSTS && (from == sick || to == sick), u64::MAX);
            self.apply_faults();
            self.write_some(peers[0]).await;
        }
        sleep(self.dice.below(4 * self.plan.election_timeout)).await;
    }

    /// Heals a member onto a new volume, and gives `recover` its old volume beside members that have missed later writes.
    pub(super) async fn recover_with_retired_volume(self: &Rc<Self>, voters: &[usize]) {
        let (healed, laggards) = (voters[0], &voters[1..=(voters.len() - 1) / 2]);
        self.journal.note(format_args!("a recovery with the retired volume of m{healed}"));
        self.crash(healed);
        let retired = self.remains_of(healed);
        self.host(healed).founders = None;
        self.damage(healed, Fault::Wipe);
        self.make_whole().await;
        self.hold_down(laggards);
        self.write_some(healed).await;
        let others = laggards.iter().map(|host| self.remains_of(*host));
        self.drill_with(Recovery::Recover, [retired].into_iter().chain(others).collect()).await;
    }

    /// Starts a majority without its volumes while the other members are down. The ledger exposes any answer.
    pub(super) async fn wipe_quorum(&self, voters: &[usize]) {
        let (wiped, survivors) = voters.split_at(voters.len() / 2 + 1);
        self.journal.note(format_args!("a quorum loses its volumes: {wiped:?}"));
        self.hold_down(survivors);
        wiped.iter().for_each(|host| _ = self.damage(*host, Fault::Wipe));
        self.apply_faults();
        sleep(6 * self.plan.election_timeout).await;
        for host in wiped {
            let _ = self.count_ledger(*host).await;
        }
    }

    fn hold_down(&self, hosts: &[usize]) {
        for host in hosts {
            self.crash(*host);
            self.faults.add(*host, Effect::Down, u64::MAX);
        }
        self.apply_faults();
    }

    /// Returns the last acknowledged revision. The first attempts may meet an election.
    pub(super) async fn write_some(&self, host: usize) -> Option<i64> {
        let mut revision = None;
        for _ in 0..4 {
            revision = self.extend_ledger(host, 1 + self.dice.below(8)).await.ok().or(revision);
        }
        revision
    }
}
