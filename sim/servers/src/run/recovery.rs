//! Gives up a cluster in whatever state it is, and creates another from its remains with the documented tools.
//!
//! A tool may refuse damaged remains, and may report a loss. The new cluster must have every other key that the remains hold.

use std::collections::BTreeSet;
use std::rc::Rc;

use bytes::Buf as _;
use cairn_machine::world::now;
use cairn_machine::{Exit, Volume};
use futures::future::join_all;

use super::calls::retry;
use super::damage::DATABASE;
use super::hosts::Host;
use super::{Era, HOME, LAB, OFFICE, Run};
use crate::plan::{Recovery, Release, Setting};
use cairn_sim::judge::{HOSTS, Harm, Standing};

const SNAPSHOT: &str = "/snapshot.db";
/// The start of a database that release 0.1.0 accepts.
const FIRST_FORMAT: &[u8] = b"CAIRN-DB\x02";

/// No block holds more of the ledger's values.
const BLOCK_KEYS_MAX: u64 = 30;

/// Keys of the ledger.
type Keys = BTreeSet<String>;

/// A volume with a snapshot, and the keys that this snapshot must have.
#[derive(Clone, Debug)]
pub(super) struct Backup {
    volume: Volume,
    keys: Keys,
}

/// What is left of a member.
struct Remains {
    host: usize,
    state: Host,
    volume: Volume,
    /// The keys that the member had certainly synced.
    keys: Keys,
}

impl Remains {
    fn is_intact(&self) -> bool {
        self.state.harm == Harm::None && self.state.standing == Standing::Voter && self.state.served_at > 0
    }

    /// Returns where the member's files are copied to.
    fn home(&self) -> String {
        format!("/old{}", self.host)
    }
}

/// Returns whether a leaf with several rows takes more than one page of a new bbolt file.
fn has_needless_overflow(file: &[u8]) -> bool {
    const LEAF: u16 = 2;
    (0u64..).zip(file.chunks_exact(4096)).any(|(id, mut page)| {
        (page.get_u64_le(), page.get_u16_le()) == (id, LEAF) && page.get_u16_le() > 1 && page.get_u32_le() > 0
    })
}

impl Run {
    pub(super) async fn save_snapshot(&self, host: usize) -> Result<(), String> {
        let start = now();
        // A snapshot has the member's local state, which this read brings up to date.
        self.count_ledger(host).await?;
        self.control(&[host], &format!("snapshot save {SNAPSHOT}")).await?;
        if self.host(host).started_at < start {
            let volume = self.machines[OFFICE].volume(|volume| volume.clone());
            if self.plan.origin == Release::Current && has_needless_overflow(&volume.read(SNAPSHOT)) {
                self.fail("cost", "a snapshot wastes pages");
            }
            *self.backup.borrow_mut() =
                Some(Backup { volume, keys: self.ledger.borrow().confirmed_before(start) });
        }
        Ok(())
    }

    /// Replaces the cluster. If the first way fails, the operator salvages a member, and then restores the last snapshot.
    pub(super) async fn recover(self: &Rc<Self>, first: Recovery) {
        let remains = self.give_up().await;
        let is_intact = remains.iter().all(Remains::is_intact);
        let acknowledged = self.ledger.borrow().confirmed_before(u64::MAX);
        for way in [first, Recovery::Salvage, Recovery::Restore] {
            self.note(format_args!(
                "recovery: {way:?} from {:?}",
                Vec::from_iter(remains.iter().map(|remains| remains.host))
            ));
            (0..HOSTS).for_each(|host| self.reset_host(host));
            match self.rebuild(way, &remains, &acknowledged).await {
                Ok(()) => break,
                Err(error) if is_intact || way == Recovery::Restore => {
                    self.fail("recovery", format_args!("{way:?}: {error}"))
                }
                Err(_) => {}
            }
        }
        self.begin_era().await;
    }

    /// Ends the era, stops all members, and returns what is left.
    async fn give_up(&self) -> Vec<Remains> {
        self.end_era().await;
        let situation = self.situation();
        if self.one_in(3) {
            join_all(situation.members().into_iter().map(|host| self.stop(host))).await;
        }
        situation.members().into_iter().for_each(|host| self.crash(host));
        let remains = self.copy_remains();
        self.end_faults(|_| true);
        self.is_in_transition.set(false);
        *self.era.borrow_mut() =
            Rc::new(Era::new(self.era().number + 1, &self.machines[OFFICE], &self.programs));
        remains
    }

    /// Returns the volumes of some members at this instant, in a random order.
    fn copy_remains(&self) -> Vec<Remains> {
        let situation = self.situation();
        let mut remains = Vec::new();
        for host in situation.members().into_iter().filter(|host| situation.harms[*host] < Harm::Wiped) {
            let (state, volume) =
                (self.host(host).clone(), self.machines[host].volume(|volume| volume.clone()));
            let is_only_voter = situation.members() == [host] && state.replicated_at > 0;
            let until = if is_only_voter { u64::MAX } else { state.replicated_at };
            let keys = if until == 0 { Keys::new() } else { self.ledger.borrow().confirmed_before(until) };
            remains
                .insert(self.below(remains.len() as u64 + 1) as usize, Remains { host, state, volume, keys });
        }
        remains.truncate(1 + self.below(2 * remains.len() as u64) as usize);
        remains
    }

    /// Tries a recovery on copies of the volumes, while the cluster runs on.
    pub(super) async fn drill(self: &Rc<Self>, way: Recovery) {
        let (mut remains, acknowledged) =
            (self.copy_remains(), self.ledger.borrow().confirmed_before(u64::MAX));
        let zeroed = if way == Recovery::Salvage && remains[0].is_intact() { 1 + self.below(3) } else { 0 };
        if zeroed > 0 {
            // A file's start describes the rest, so it is hit as often as all other blocks.
            remains[0].volume.zero_blocks(DATABASE, zeroed, |blocks| self.below(2) * self.below(blocks));
            remains[0].state.harm = Harm::Repairable;
        }
        self.note(format_args!("drill: {way:?} with {zeroed} zeroed blocks"));
        self.reset_host(LAB);
        self.found(LAB, &[LAB]);
        match self.create_from_copies(way, LAB, &remains, &acknowledged).await {
            Ok(keys) => {
                self.start_unsupervised(LAB, &self.server_flags(LAB));
                let (_, found) =
                    self.demand("read after a drill", 0, async || self.read_ledger(LAB, &keys).await).await;
                // The v2 store is lost as a whole.
                let lost = remains[0]
                    .keys
                    .iter()
                    .filter(|key| !key.starts_with('/') && !found.contains(key))
                    .count() as u64;
                if zeroed > 0 && lost > zeroed * BLOCK_KEYS_MAX {
                    self.fail("recovery", format_args!("{zeroed} zeroed blocks have cost {lost} keys"));
                }
            }
            Err(error) if remains.iter().all(Remains::is_intact) => {
                self.fail("recovery", format_args!("{way:?}: {error}"))
            }
            Err(_) => {}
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
            self.fail("recovery", format_args!("a salvage from a complete log: {findings:?}"));
        }
    }

    async fn rebuild(&self, way: Recovery, remains: &[Remains], acknowledged: &Keys) -> Result<(), String> {
        let source = &remains[0];
        let is_forced = way.is_forced();
        let hosts = if is_forced { vec![source.host] } else { Vec::from_iter(0..self.plan.voters.min(3)) };
        for &host in &hosts {
            self.found(host, &hosts);
            if host == 2 && !is_forced && self.one_in(8) {
                self.note("the operator forgets m2");
                continue;
            }
            let keys = self.create_from_copies(way, host, remains, acknowledged).await?;
            self.ledger.borrow_mut().expect(keys);
            self.host(host).forces_new_cluster = is_forced;
        }
        hosts.iter().for_each(|host| self.host(*host).is_enabled = true);
        if is_forced {
            retry(self.bound(), async || self.probe(source.host).await).await?;
            // The flags of the forced start describe another cluster, so the manual advises those of a member that joins.
            let mut state = self.host(source.host);
            (state.forces_new_cluster, state.founders) = (false, None);
        }
        Ok(())
    }

    /// Copies the remains to a host, and creates a member from them just before a power loss.
    async fn create_from_copies(
        &self,
        way: Recovery,
        host: usize,
        remains: &[Remains],
        acknowledged: &Keys,
    ) -> Result<Keys, String> {
        self.machines[host]
            .volume(|volume| remains.iter().for_each(|old| _ = volume.copy(&old.volume, HOME, &old.home())));
        // The tools need room for several copies of the data.
        self.machines[host].volume(|volume| volume.capacity *= 16);
        let keys = self.create_member(way, host, remains, acknowledged).await?;
        self.power_off(host);
        let has_first_format =
            self.machines[host].volume(|volume| volume.read(DATABASE).starts_with(FIRST_FORMAT));
        // The users are older than any key.
        if has_first_format && !way.is_forced() && !keys.is_empty() && self.plan.has(Setting::Auth) {
            self.fail("format", "release 0.1.0 would open this database, and drop its users");
        }
        self.machines[host].volume(|volume| volume.capacity = self.plan.volume_bytes);
        self.machines[host].volume(|volume| remains.iter().for_each(|old| volume.remove(&old.home())));
        Ok(keys)
    }

    /// Creates a host's data directory, and returns the keys that it must have.
    async fn create_member(
        &self,
        way: Recovery,
        host: usize,
        remains: &[Remains],
        acknowledged: &Keys,
    ) -> Result<Keys, String> {
        let (source, identity) = (&remains[0], self.identity_flags(host));
        let (home, mut keys) = (source.home(), source.keys.clone());
        let restore =
            async |file: &str| self.run_tool(host, &format!("snapshot restore {file} {identity}")).await;
        match way {
            Recovery::Restore => {
                let backup = self.backup.borrow().clone().expect("a run starts with a snapshot");
                self.machines[host].volume(|volume| volume.copy(&backup.volume, SNAPSHOT, SNAPSHOT));
                restore(SNAPSHOT).await?;
                keys = backup.keys;
            }
            Recovery::Export => {
                if self.export(host, source).await?.contains("warn") {
                    keys.clear();
                }
                restore(&format!("{home}.db --bump-revision=1000 --mark-compacted")).await?;
            }
            Recovery::CopyDatabase => {
                restore(&format!("{home}/data/member/snap/db --skip-hash-check")).await?;
                // The database alone may lack any recent write.
                keys.clear();
            }
            Recovery::Recover => {
                let mut sources = String::new();
                for survivor in remains {
                    let suffix = if self.plan.has(Setting::WalDir) {
                        self.export(host, survivor).await.and(Ok(".db"))?
                    } else {
                        "/data"
                    };
                    sources += &format!(" {}{suffix}", survivor.home());
                }
                if !self
                    .run_tool(host, &format!("recover {sources} {identity}"))
                    .await?
                    .contains("may be lost")
                {
                    keys.clone_from(acknowledged);
                } else if !source.is_intact() {
                    keys.clear();
                }
            }
            Recovery::Salvage => {
                let findings = self
                    .run_tool(host, &format!("salvage {} {identity}", self.directory_flags("from-", &home)))
                    .await?;
                let losses = findings
                    .lines()
                    .filter(|line| line.starts_with("lost:") || line.starts_with("doubtful:"));
                let is_exact =
                    losses.into_iter().all(|line| line.contains(" key ") || line.contains(" lease "));
                keys.retain(|key| is_exact && !findings.contains(key));
                self.ledger.borrow_mut().distrust(|key| findings.contains(key));
            }
            Recovery::CopyDirectory => {
                let target = self.directory_flags("backup-", HOME).replace("backup-data-dir", "backup-dir");
                self.run_tool(host, &format!("utl backup {} {target}", self.directory_flags("", &home)))
                    .await?;
            }
            Recovery::ForceNewCluster => {
                self.machines[host].volume(|volume| volume.copy(&source.volume, HOME, HOME));
                let mut state = self.host(host);
                (state.harm, state.harmed_at) = (source.state.harm, source.state.harmed_at);
            }
        }
        Ok(keys)
    }

    async fn export(&self, host: usize, source: &Remains) -> Result<String, String> {
        let home = source.home();
        self.run_tool(host, &format!("snapshot export {home}.db {}", self.directory_flags("", &home))).await
    }

    /// Runs an offline command. The operator sometimes abandons it first, and sometimes repeats it by mistake.
    pub(super) async fn run_tool(&self, host: usize, args: &str) -> Result<String, String> {
        let kill = self.draw_kill(40).filter(|_| self.one_in(4));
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
        if finished.exit == Exit::Code(0) && self.one_in(8) {
            self.execute(host, "cairnctl", args, None).await;
        }
        finished.into_result()
    }
}
