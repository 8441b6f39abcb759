//! Gives up a cluster in whatever state it is, and creates another from its remains with the documented tools.
//!
//! A tool may refuse damaged remains, and may report a loss. The new cluster must have the keys that the damage leaves, whatever
//! the tool prints, and also every key whose loss the tool has not reported.

use std::rc::Rc;

use bytes::Buf as _;
use cairn_machine::world::now;
use cairn_machine::{Exit, Volume};
use futures::future::join_all;

use super::calls::retry;
use super::damage::DATABASE;
use super::hosts::Host;
use super::{Era, HOME, LAB, OFFICE, Run};
use crate::judge::Excuse;
use crate::judge::losses::{Damage, Expected, Keys, Source};
use crate::plan::{Recovery, Release, Setting};
use cairn_sim::judge::{HOSTS, Harm, Standing};

const SNAPSHOT: &str = "/snapshot.db";
/// The start of a database that release 0.1.0 accepts.
const FIRST_FORMAT: &[u8] = b"CAIRN-DB\x02";

/// A volume with a snapshot, and the keys that this snapshot must have.
#[derive(Clone, Debug)]
pub(super) struct Backup {
    volume: Volume,
    keys: Keys,
}

/// What is left of a member.
pub(super) struct Remains {
    host: usize,
    state: Host,
    volume: Volume,
    source: Source,
}

/// What is left of a cluster.
struct Survivors {
    /// In a random order.
    members: Vec<Remains>,
    acknowledged: Keys,
    /// Whether every quorum has included one of the intact members.
    have_every_write: bool,
}

impl Remains {
    fn is_intact(&self) -> bool {
        self.state.harm == Harm::None && self.has_voted()
    }

    /// Returns whether the member has served as a voter.
    fn has_voted(&self) -> bool {
        self.state.standing == Standing::Voter && self.state.served_at > 0
    }

    /// Returns where the member's files are copied to.
    fn home(&self) -> String {
        format!("/old{}", self.host)
    }
}

/// Returns whether a leaf with several rows takes more than one page of a new bbolt file.
fn has_needless_overflow(file: &[u8]) -> bool {
    const LEAF: u16 = 2;
    (0u64..).zip(file.as_chunks::<4096>().0).any(|(id, page)| {
        let mut page = page.as_slice();
        (page.get_u64_le(), page.get_u16_le()) == (id, LEAF) && page.get_u16_le() > 1 && page.get_u32_le() > 0
    })
}

impl Run {
    pub(super) async fn save_snapshot(&self, host: usize) -> Result<(), String> {
        let (start, acknowledged) = (now(), self.era().ledger_revision.get());
        // The snapshot of another program has its local state, which this read brings up to date.
        if self.plan.origin != Release::Current {
            self.count_ledger(host).await?;
        }
        self.control(&[host], &format!("snapshot save {SNAPSHOT}")).await?;
        let status = self.execute(OFFICE, "cairnctl", &format!("snapshot status {SNAPSHOT}"), None).await;
        let revision = status.text.split(", ").nth(1).and_then(|revision| revision.parse::<i64>().ok());
        if self.plan.origin == Release::Current && revision < Some(acknowledged) {
            let problem = format!("the snapshot of m{host} lacks revision {acknowledged}: {}", status.text);
            self.journal.fail("durability", problem);
        }
        if self.host(host).started_at < start {
            let volume = self.machines[OFFICE].volume(|volume| volume.clone());
            if self.plan.origin == Release::Current && has_needless_overflow(&volume.read(SNAPSHOT)) {
                self.journal.fail("cost", "a snapshot wastes pages");
            }
            *self.backup.borrow_mut() =
                Some(Backup { volume, keys: self.ledger.borrow().confirmed_before(start) });
        }
        Ok(())
    }

    /// Replaces the cluster. If the first way fails, the operator salvages a member, and then restores the last snapshot.
    pub(super) async fn recover(self: &Rc<Self>, first: Recovery) {
        let survivors = self.give_up().await;
        let hosts = Vec::from_iter(survivors.members.iter().map(|remains| remains.host));
        let mut expected = Expected::default();
        for way in [first, Recovery::Salvage, Recovery::Restore] {
            self.journal.note(format_args!("recovery: {way:?} from {hosts:?}"));
            (0..HOSTS).for_each(|host| self.reset_host(host));
            match self.rebuild(way, &survivors).await {
                Ok(keys) => {
                    expected = keys;
                    break;
                }
                Err(error) => self.judge_refusal(way, &survivors, &error),
            }
        }
        self.begin_era().await;
        let found = self.ledger.borrow().confirmed_before(u64::MAX);
        self.judge_losses(&expected, &found);
    }

    /// A tool may refuse only the remains that it reads, and only if one of them is no intact voter.
    fn judge_refusal(&self, way: Recovery, survivors: &Survivors, error: &str) {
        let first = &survivors.members[0];
        let is_unfit = match way {
            Recovery::Restore => false,
            Recovery::Recover => !survivors.members.iter().all(Remains::is_intact),
            Recovery::Salvage if error.contains("nothing is readable") => {
                first.source.damage.has_lost_database && first.source.damage.has_hit_segment
                    || !first.has_voted()
            }
            // A salvage needs no particular block, unless it must keep the users.
            Recovery::Salvage if !self.plan.has(Setting::Auth) && first.state.harm <= Harm::Repairable => {
                !first.has_voted()
            }
            _ => !first.is_intact(),
        };
        if !self.journal.excuses(is_unfit, Excuse::UnfitRemains) {
            self.journal.fail("recovery", format_args!("{way:?}: {error}"));
        }
    }

    fn judge_losses(&self, expected: &Expected, found: &Keys) {
        expected.excuse.inspect(|excuse| self.journal.excuse(*excuse));
        if let Err(error) = expected.check_losses(found) {
            self.journal.fail("recovery", error);
        }
    }

    /// Ends the era, stops all members, and returns what is left.
    async fn give_up(&self) -> Survivors {
        self.end_era().await;
        let situation = self.situation();
        if self.dice.one_in(3) {
            join_all(situation.members().into_iter().map(|host| self.stop(host))).await;
        }
        situation.members().into_iter().for_each(|host| self.crash(host));
        let remains = self.copy_remains();
        self.end_faults(|_| true);
        self.close_archive_era().await;
        self.is_in_transition.set(false);
        *self.era.borrow_mut() =
            Rc::new(Era::new(self.era().number + 1, &self.machines[OFFICE], &self.programs));
        remains
    }

    /// Returns a member's volume at this instant.
    pub(super) fn remains_of(&self, host: usize) -> Remains {
        let keys_before =
            |time| if time == 0 { Keys::new() } else { self.ledger.borrow().confirmed_before(time) };
        let state = self.host(host).clone();
        let volume = self.machines[host].volume(|volume| volume.clone());
        let is_only_voter = self.situation().members() == [host] && state.replicated_at > 0;
        let source = Source {
            damage: Damage { database_blocks: volume.damaged_blocks(DATABASE), ..state.damage },
            synced: keys_before(if is_only_voter { u64::MAX } else { state.replicated_at }),
            flushed: keys_before(state.flushed_at),
        };
        Remains { host, state, volume, source }
    }

    /// Returns the volumes of some members at this instant.
    fn copy_remains(&self) -> Survivors {
        let situation = self.situation();
        let mut members = Vec::new();
        for host in situation.members().into_iter().filter(|host| situation.harms[*host] < Harm::Wiped) {
            let at = self.dice.below(members.len() as u64 + 1) as usize;
            members.insert(at, self.remains_of(host));
        }
        members.truncate(1 + self.dice.below(2 * members.len() as u64) as usize);
        let changed_at = self.era().changed_at.get();
        let is_witness = |remains: &&Remains| remains.is_intact() && remains.state.replicated_at > changed_at;
        let voters = situation.hosts(Standing::may_vote).len();
        let missing = voters - members.iter().filter(is_witness).count();
        let acknowledged = self.ledger.borrow().confirmed_before(u64::MAX);
        Survivors { members, acknowledged, have_every_write: 2 * missing <= voters }
    }

    /// Tries a tool on volumes that may lack acknowledged writes. The tool must then say so.
    pub(super) async fn drill_with(self: &Rc<Self>, way: Recovery, members: Vec<Remains>) {
        let acknowledged = self.ledger.borrow().confirmed_before(u64::MAX);
        self.try_in_lab(way, &Survivors { members, acknowledged, have_every_write: false }).await;
    }

    /// Tries a recovery on copies of the volumes, while the cluster runs on.
    pub(super) async fn drill(self: &Rc<Self>, way: Recovery) {
        let mut survivors = self.copy_remains();
        let first = &mut survivors.members[0];
        let zeroed = if way == Recovery::Salvage && first.is_intact() { 1 + self.dice.below(3) } else { 0 };
        if zeroed > 0 {
            // A file's start describes the rest, so it is hit as often as all other blocks.
            first.volume.zero_blocks(DATABASE, zeroed, |blocks| self.dice.below(2) * self.dice.below(blocks));
            first.state.harm = Harm::Repairable;
            first.source.damage.database_blocks = zeroed;
        }
        self.journal.note(format_args!("drill: {way:?} with {zeroed} zeroed blocks"));
        self.try_in_lab(way, &survivors).await;
    }

    /// Tries a tool on a copy of an intact member whose last writes have reached only the end record of its log.
    pub(super) async fn drill_with_short_log(self: &Rc<Self>, host: usize) {
        let mut copy = self.remains_of(host);
        self.write_some(host).await;
        self.audit().await;
        let (later, end_record) = (self.remains_of(host), format!("{}/log.end", self.log_directory()));
        copy.volume.copy(&later.volume, &end_record, &end_record);
        copy.state.harm = Harm::Repairable;
        copy.source.synced = later.source.synced;
        copy.source.damage.has_hit_segment = true;
        let way = self.dice.pick(&[Recovery::Export, Recovery::Salvage]);
        self.journal.note(format_args!("drill: {way:?} with a short log of m{host}"));
        self.drill_with(way, vec![copy]).await;
    }

    async fn try_in_lab(self: &Rc<Self>, way: Recovery, survivors: &Survivors) {
        self.reset_host(LAB);
        self.found(LAB, &[LAB]);
        match self.create_from_copies(way, LAB, survivors).await {
            Ok(expected) => {
                let start = now();
                self.start_unsupervised(LAB, &self.server_flags(LAB));
                let read = async || self.read_ledger(LAB, &expected.certain, &expected.doubtful).await;
                let (_, found) = self.demand("read after a drill", 0, read).await;
                self.judge_losses(&expected, &Keys::from_iter(found));
                if matches!(way, Recovery::Restore | Recovery::Export | Recovery::CopyDatabase) {
                    self.demand("leases after a drill", 0, async || self.check_full_ttls(LAB, start).await)
                        .await;
                }
            }
            Err(error) => self.judge_refusal(way, survivors, &error),
        }
        self.reset_host(LAB);
    }

    /// Salvages a copy of a young member without its database. Its log reaches back to the first start, so nothing is lost.
    pub(super) async fn salvage_from_log(&self, host: usize) {
        let source = self.machines[host].volume(|volume| volume.clone());
        self.reset_host(LAB);
        self.found(LAB, &[LAB]);
        self.machines[LAB].volume(|volume| {
            volume.copy(&source, HOME, "/old");
            volume.remove(&DATABASE.replace(HOME, "/old"));
        });
        let command =
            format!("salvage {} {}", self.directory_flags("from-", "/old"), self.identity_flags(LAB));
        let findings = self.run_tool(LAB, &command).await;
        if !findings.as_ref().is_ok_and(|text| !text.contains("lost:")) {
            self.journal.fail("recovery", format_args!("a salvage from a complete log: {findings:?}"));
        }
    }

    async fn rebuild(&self, way: Recovery, survivors: &Survivors) -> Result<Expected, String> {
        let source = &survivors.members[0];
        let mut expected = Expected::default();
        let is_forced = way.is_forced();
        let hosts = if is_forced { vec![source.host] } else { Vec::from_iter(0..self.plan.voters.min(3)) };
        for &host in &hosts {
            self.found(host, &hosts);
            if host == 2 && !is_forced && self.dice.one_in(8) {
                self.journal.note("the operator forgets m2");
                continue;
            }
            expected = self.create_from_copies(way, host, survivors).await?;
            self.ledger.borrow_mut().expect(expected.certain.clone());
            self.ledger.borrow_mut().distrust(&expected.doubtful);
            self.host(host).forces_new_cluster = is_forced;
        }
        hosts.iter().for_each(|host| self.host(*host).is_enabled = true);
        if is_forced {
            retry(self.bound(), async || self.probe(source.host).await).await?;
            // The flags of the forced start describe another cluster, so the manual advises those of a member that joins.
            let mut state = self.host(source.host);
            (state.forces_new_cluster, state.founders) = (false, None);
        }
        Ok(expected)
    }

    /// Copies the remains to a host, and creates a member from them just before a power loss.
    async fn create_from_copies(
        &self,
        way: Recovery,
        host: usize,
        survivors: &Survivors,
    ) -> Result<Expected, String> {
        let remains = &survivors.members;
        self.machines[host]
            .volume(|volume| remains.iter().for_each(|old| _ = volume.copy(&old.volume, HOME, &old.home())));
        // The tools need room for several copies of the data.
        self.machines[host].volume(|volume| volume.capacity *= 16);
        let expected = self.create_member(way, host, survivors).await?;
        self.power_off(host);
        let has_first_format =
            self.machines[host].volume(|volume| volume.read(DATABASE).starts_with(FIRST_FORMAT));
        // The users are older than any key.
        if has_first_format
            && !way.is_forced()
            && !expected.certain.is_empty()
            && self.plan.has(Setting::Auth)
        {
            self.journal.fail("format", "release 0.1.0 would open this database, and drop its users");
        }
        self.machines[host].volume(|volume| volume.capacity = self.plan.volume_bytes);
        self.machines[host].volume(|volume| remains.iter().for_each(|old| volume.remove(&old.home())));
        Ok(expected)
    }

    /// Creates a host's data directory, and returns the keys that it must have.
    async fn create_member(
        &self,
        way: Recovery,
        host: usize,
        survivors: &Survivors,
    ) -> Result<Expected, String> {
        let first = &survivors.members[0];
        let identity = self.identity_flags(host);
        let home = first.home();
        let mut expected = first.source.expect(way);
        let exactly = |keys: &Keys| Expected { certain: keys.clone(), ..Expected::default() };
        let restore =
            async |file: &str| self.run_tool(host, &format!("snapshot restore {file} {identity}")).await;
        match way {
            Recovery::Restore => {
                let backup = self.backup.borrow().clone().expect("a run starts with a snapshot");
                self.machines[host].volume(|volume| volume.copy(&backup.volume, SNAPSHOT, SNAPSHOT));
                restore(SNAPSHOT).await?;
                expected = exactly(&backup.keys);
            }
            Recovery::Export => {
                if !self.export(host, first).await?.contains("warn") {
                    expected = exactly(&first.source.synced);
                }
                restore(&format!("{home}.db --bump-revision=1000 --mark-compacted")).await?;
            }
            Recovery::CopyDatabase => {
                restore(&format!("{home}/data/member/snap/db --skip-hash-check")).await?;
            }
            Recovery::Recover => {
                let mut sources = String::new();
                for survivor in &survivors.members {
                    let suffix = if self.plan.has(Setting::WalDir) {
                        self.export(host, survivor).await.and(Ok(".db"))?
                    } else {
                        "/data"
                    };
                    sources += &format!(" {}{suffix}", survivor.home());
                    expected.certain.extend(survivor.source.expect(way).certain);
                }
                expected.excuse = Some(Excuse::MissingVoters);
                let findings = self.run_tool(host, &format!("recover {sources} {identity}")).await?;
                if survivors.have_every_write || !findings.contains("may be lost") {
                    expected = exactly(&survivors.acknowledged);
                }
            }
            Recovery::Salvage => {
                let command = format!("salvage {} {identity}", self.directory_flags("from-", &home));
                let findings = match self.run_tool(host, &command).await {
                    // The operator knows that the cluster has no users.
                    Err(error) if error.contains("--discard-auth") && !self.plan.has(Setting::Auth) => {
                        self.run_tool(host, &format!("{command} --discard-auth")).await?
                    }
                    findings => findings?,
                };
                let is_loss = |line: &&str| line.starts_with("lost:") || line.starts_with("doubtful:");
                if findings
                    .lines()
                    .filter(is_loss)
                    .all(|line| line.contains(" key ") || line.contains(" lease "))
                {
                    let unnamed = first.source.synced.iter().filter(|key| !findings.contains(*key));
                    expected.certain.extend(unnamed.cloned());
                }
                if first.source.damage != Damage::default() {
                    expected.doubtful = &self.ledger.borrow().named_in(&findings) - &expected.certain;
                }
            }
            Recovery::CopyDirectory => {
                let target = self.directory_flags("backup-", HOME).replace("backup-data-dir", "backup-dir");
                self.run_tool(host, &format!("utl backup {} {target}", self.directory_flags("", &home)))
                    .await?;
            }
            Recovery::ForceNewCluster => {
                self.machines[host].volume(|volume| volume.copy(&first.volume, HOME, HOME));
                let mut state = self.host(host);
                state.harm = first.state.harm;
                state.harmed_at = first.state.harmed_at;
                state.damage = first.state.damage;
            }
        }
        Ok(expected)
    }

    async fn export(&self, host: usize, source: &Remains) -> Result<String, String> {
        let home = source.home();
        self.run_tool(host, &format!("snapshot export {home}.db {}", self.directory_flags("", &home))).await
    }

    /// Runs an offline command. The operator sometimes abandons it first, and sometimes repeats it by mistake.
    pub(super) async fn run_tool(&self, host: usize, args: &str) -> Result<String, String> {
        let kill = self.draw_kill(40).filter(|_| self.dice.one_in(4));
        let mut finished = self.execute(host, "cairnctl", args, kill).await;
        if finished.exit == Exit::Killed {
            self.crash(host);
            finished = self.execute(host, "cairnctl", args, None).await;
            // The first command may have been killed just after its last change.
            if finished.text.contains("not empty") || finished.text.contains("exists") {
                self.machines[host].volume(|volume| volume.remove(HOME));
                finished = self.execute(host, "cairnctl", args, None).await;
            }
        }
        if finished.exit == Exit::Code(0) && self.dice.one_in(8) {
            let digest = || self.machines[host].volume(|volume| volume.digest());
            let before = digest();
            if self.execute(host, "cairnctl", args, None).await.exit != Exit::Code(0) && digest() != before {
                self.journal.fail("refusal", format_args!("the refused repetition of {args} changes files"));
            }
        }
        finished.into_result()
    }
}
