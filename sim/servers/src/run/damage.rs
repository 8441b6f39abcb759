//! Damages a member's files, whatever the state of the other members is.
//!
//! Damage is left out if it could amount to a fault that `docs/guarantees.md` does not tolerate, or if the member runs another release.

use cairn_machine::Volume;
use cairn_machine::world::now;
use cairn_sim::fault::Fault;

use super::{HOME, Run};
use crate::plan::Release;
use cairn_sim::judge::Harm;

pub(super) const DATABASE: &str = "/cairn/data/member/snap/db";

impl Run {
    /// Returns false if nothing has changed.
    pub(super) fn damage(&self, host: usize, fault: Fault) -> bool {
        if self.host(host).release != Release::Current || self.awaits_takeover(host) {
            return false;
        }
        let Some((harm, what)) = self.try_damage(host, fault) else { return false };
        self.note(format_args!("m{host} damage: {what}"));
        self.sync_end_record(host);
        let mut state = self.host(host);
        // A transition repairs nothing.
        let may_be_in_transition = self.is_in_transition.get() || state.replicated_at < state.converted_at;
        let harm = if may_be_in_transition { harm.max(Harm::Severe) } else { harm };
        (state.harm, state.harmed_at) = (state.harm.max(harm), now());
        true
    }

    fn try_damage(&self, host: usize, fault: Fault) -> Option<(Harm, String)> {
        let (machine, state) = (&self.machines[host], self.host(host).clone());
        // All peers must recognise a member that has lost its log. A peer that has yet to join cannot.
        let is_known =
            self.situation().members().into_iter().all(|member| self.host(member).replicated_at > 0);
        match fault {
            Fault::Wipe => is_known.then(|| {
                self.crash(host);
                machine.volume(|volume| volume.remove(HOME));
                self.host(host).refusal = None;
                (Harm::Wiped, "the volume is empty".to_owned())
            }),
            Fault::Rollback => {
                let (image, was_only_voter) = state.image?;
                self.host(host).was_only_voter |= was_only_voter;
                self.crash(host);
                let is_copied = machine.volume(|volume| volume.copy(&image, DATABASE, DATABASE));
                is_copied.then(|| (Harm::Repairable, "the database is an older copy".to_owned()))
            }
            Fault::FileMissing | Fault::FileRenamedBack => machine.volume(|volume| {
                let path = self.draw_file(volume, is_known && state.harm == Harm::None)?;
                // The loss of both files would be a wipe.
                (state.harm < Harm::Severe && !path.ends_with(".end")).then_some(())?;
                if fault == Fault::FileRenamedBack {
                    let spare = format!("{}/0000000000000bad.spare", self.log_directory());
                    volume.copy(
                        &volume.clone(),
                        &path,
                        &if path == DATABASE { format!("{path}.incoming") } else { spare },
                    );
                }
                volume.remove(&path);
                Some((
                    if path == DATABASE { Harm::Repairable } else { Harm::Severe },
                    format!("{path} is missing"),
                ))
            }),
            _ => machine.volume(|volume| {
                // After a power loss, the end record may be outdated until the member writes again.
                let path = self.draw_file(volume, state.served_at >= state.lost_power_at)?;
                let what = volume.damage(&path, fault, &mut self.rng.borrow_mut())?;
                Some((Harm::Repairable, format!("{path} {what}")))
            }),
        }
    }

    /// Draws the database, a segment or the end record. A log never loses both a segment and that record.
    fn draw_file(&self, volume: &Volume, includes_log: bool) -> Option<String> {
        let mut files = volume.files(DATABASE);
        if includes_log && self.one_in(2) {
            let (kind, other) = if self.one_in(8) { (".end", ".wal") } else { (".wal", ".end") };
            files = volume.files(&self.log_directory());
            let is_other_intact = !files.iter().any(|path| path.ends_with(other) && volume.is_damaged(path));
            files.retain(|path| path.ends_with(kind) && is_other_intact);
        }
        files.get(self.below(files.len() as u64) as usize).cloned()
    }

    /// Records that a member has served. Its harm is over if it has restarted since, and has replaced the damaged files.
    pub(super) fn record_service(&self, host: usize) {
        let is_intact = self.machines[host]
            .volume(|volume| !volume.files(HOME).iter().any(|path| volume.is_damaged(path)));
        let mut state = self.host(host);
        (state.served_at, state.refusal) = (now(), None);
        if is_intact && state.has_restarted_since_harm() && state.harm < Harm::Wiped {
            state.harm = Harm::None;
        }
    }
}
