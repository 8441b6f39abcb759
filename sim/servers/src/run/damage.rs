//! Damages a member's files, whatever the state of the other members is.
//!
//! Damage is left out if it could amount to a fault that `docs/guarantees.md` does not tolerate, or if the member runs another release.

use cairn_machine::Volume;
use cairn_machine::world::now;
use cairn_sim::fault::Fault;
use cairn_sim::judge::Harm;

use super::{HOME, Run};
use crate::judge::Excuse;
use crate::judge::losses::Damage;
use crate::plan::Release;

pub(super) const DATABASE: &str = "/cairn/data/member/snap/db";

impl Run {
    /// Returns whether a host's files belong to another program, which gets no faults of its disk besides delays.
    pub(super) fn spares_files(&self, host: usize) -> bool {
        let state = self.host(host).clone();
        self.journal.excuses(state.release != Release::Current || state.awaits_takeover, Excuse::OtherProgram)
    }

    /// Returns false if nothing has changed.
    pub(super) fn damage(&self, host: usize, fault: Fault) -> bool {
        if self.spares_files(host) {
            return false;
        }
        let Some((harm, what)) = self.try_damage(host, fault) else { return false };
        self.journal.note(format_args!("m{host} damage: {what}"));
        self.protect_end_record(host);
        let mut state = self.host(host);
        // A transition repairs nothing.
        let may_be_in_transition = self.is_in_transition.get() || state.replicated_at < state.converted_at;
        let harm = if may_be_in_transition { harm.max(Harm::Severe) } else { harm };
        state.harm = state.harm.max(harm);
        state.harmed_at = now();
        true
    }

    /// Kills a member, and deletes its database.
    pub(super) fn lose_database(&self, host: usize) {
        self.journal.note(format_args!("m{host} damage: {DATABASE} is missing"));
        self.process(host).inspect(cairn_machine::Process::kill);
        self.machines[host].volume(|volume| volume.remove(DATABASE));
        self.record_hit(host, DATABASE, true);
        let mut state = self.host(host);
        state.harm = state.harm.max(Harm::Repairable);
        state.harmed_at = now();
        state.killed_at = now();
    }

    /// Syncs the record of a damaged log, which a power loss would otherwise leave outdated.
    pub(super) fn protect_end_record(&self, host: usize) {
        let has_hit_segment = self.host(host).damage.has_hit_segment;
        if self.journal.excuses(has_hit_segment, Excuse::EndRecord) {
            self.machines[host]
                .volume(|volume| volume.sync_file(&format!("{}/log.end", self.log_directory())));
        }
    }

    fn try_damage(&self, host: usize, fault: Fault) -> Option<(Harm, String)> {
        let machine = &self.machines[host];
        let state = self.host(host).clone();
        // All peers must recognise a member that has lost its log. A peer that has yet to join cannot.
        let is_known =
            self.situation().members().into_iter().all(|member| self.host(member).replicated_at > 0);
        match fault {
            Fault::Wipe if self.journal.excuses(!is_known, Excuse::WipedQuorum) => None,
            Fault::Wipe => {
                self.crash(host);
                machine.volume(|volume| volume.remove(HOME));
                self.host(host).refusal = None;
                Some((Harm::Wiped, "the volume is empty".to_owned()))
            }
            Fault::Rollback => {
                let (image, was_only_voter) = state.image?;
                self.host(host).was_only_voter |= was_only_voter;
                self.crash(host);
                machine.volume(|volume| volume.copy(&image, DATABASE, DATABASE)).then_some(())?;
                self.record_hit(host, DATABASE, true);
                let harm = if state.is_image_retired { Harm::Severe } else { Harm::Repairable };
                Some((harm, "the database is an older copy".to_owned()))
            }
            Fault::FileMissing | Fault::FileRenamedBack => machine.volume(|volume| {
                let path = self.draw_file(volume, state.damage, is_known && state.harm == Harm::None)?;
                // The loss of both the database and the log would be a wipe.
                if self.journal.excuses(state.harm >= Harm::Severe, Excuse::WipedQuorum) {
                    return None;
                }
                let is_segment = path.ends_with(".wal");
                if fault == Fault::FileRenamedBack && is_segment {
                    volume.copy(
                        &volume.clone(),
                        &path,
                        &format!("{}/0000000000000bad.spare", self.log_directory()),
                    );
                } else if fault == Fault::FileRenamedBack && path == DATABASE {
                    volume.copy(&volume.clone(), &path, &format!("{path}.incoming"));
                }
                volume.remove(&path);
                self.record_hit(host, &path, true);
                Some((if is_segment { Harm::Severe } else { Harm::Repairable }, format!("{path} is missing")))
            }),
            _ => machine.volume(|volume| {
                // After a power loss, the end record may be outdated until the member writes again.
                let path = self.draw_file(volume, state.damage, state.served_at >= state.lost_power_at)?;
                let what = volume.damage(&path, fault, &mut self.dice.rng())?;
                self.record_hit(host, &path, false);
                Some((Harm::Repairable, format!("{path} {what}")))
            }),
        }
    }

    fn record_hit(&self, host: usize, path: &str, is_lost: bool) {
        let mut state = self.host(host);
        state.damage.has_hit_segment |= path.ends_with(".wal");
        state.damage.has_hit_end_record |= path.ends_with(".end");
        if path == DATABASE {
            state.damage.has_lost_database |= is_lost;
            state.flushed_at = 0;
        }
    }

    /// Draws the database, a segment or the end record. A log never loses both a segment and that record.
    fn draw_file(&self, volume: &Volume, damage: Damage, includes_log: bool) -> Option<String> {
        let mut files = volume.files(DATABASE);
        if includes_log && self.dice.one_in(2) {
            let (kind, other, has_hit_other) = if self.dice.one_in(8) {
                (".end", ".wal", damage.has_hit_segment)
            } else {
                (".wal", ".end", damage.has_hit_end_record)
            };
            files = volume.files(&self.log_directory());
            let is_other_damaged = files.iter().any(|path| path.ends_with(other) && volume.is_damaged(path));
            if self.journal.excuses(has_hit_other || is_other_damaged, Excuse::EndRecord) {
                return None;
            }
            files.retain(|path| path.ends_with(kind));
        }
        files.get(self.dice.below(files.len() as u64) as usize).cloned()
    }

    /// A wiped member that has returned is like one whose log has lost its entries.
    pub(super) fn record_return(&self, host: usize) {
        let mut state = self.host(host);
        state.refusal = None;
        state.is_image_retired = true;
        state.harm = state.harm.min(Harm::Severe);
        drop(state);
        self.apply_cuts();
    }

    /// Records that a member has accepted a write. A start checks the whole log, so the harm is over if the member has
    /// restarted since, and has no damaged database.
    pub(super) fn record_service(&self, host: usize) {
        let is_intact = self.machines[host].volume(|volume| !volume.is_damaged(DATABASE));
        let mut state = self.host(host);
        state.served_at = now();
        state.refusal = None;
        state.awaits_takeover = false;
        if is_intact && state.has_restarted_since_harm() && state.harm < Harm::Wiped {
            state.harm = Harm::None;
            state.damage = Damage::default();
        }
    }

    /// Makes a serving member meet the damage that it has not noticed yet. Succeeds once no member is harmed.
    pub(super) async fn expose_damage(&self) -> Result<(), String> {
        let situation = self.situation();
        let is_harmed = |host: &usize| situation.harms[*host] != Harm::None;
        let Some(host) = situation.members().into_iter().find(is_harmed) else { return Ok(()) };
        if !self.host(host).has_restarted_since_harm() {
            self.stop(host).await;
            self.host(host).is_enabled = true;
        } else if self.machines[host].volume(|volume| volume.is_damaged(DATABASE)) {
            // The copy needs room.
            self.enlarge_volume(host);
            self.control(&[host], "defrag").await?;
        } else {
            self.write_with_space(&situation.members()).await?;
        }
        Err(format!("m{host} has damaged files"))
    }
}
