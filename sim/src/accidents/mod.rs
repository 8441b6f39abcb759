//! Simulates the accidents that Raft does not tolerate. Any number of members are wiped, rolled back, cloned, restored and
//! forced, while a supervisor restarts each process that exits. Every start takes the server's own decision.
//!
//! A run begins without accidents, often as a release without identities, which is then upgraded as a whole. All members must then
//! know their identities. `audit` has the checks of the second phase. Every fourth seed has only the tolerated `losses`.

mod audit;
mod host;
mod losses;
mod site;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use cairn_checkers::Violation;
use cairn_core::rng::Rng;

use self::host::Volume;
use self::site::Site;
use crate::planted::{self, Bug};
use crate::random::pick;
use crate::rule::Rule;

/// What can happen to a member's directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Accident {
    Wipe,
    RollBack,
    /// A copy runs at another address, and may later take the place of the original.
    Clone,
    Restore,
    Force,
    /// This fault is tolerated, but the repair must not fetch the state of another history.
    LoseDatabase,
}

/// Runs one seed, and returns the notable situations that it reached.
///
/// # Errors
/// Returns the first violation.
pub fn run(seed: u64, bug: Option<Bug>, verbose: bool) -> Result<BTreeSet<&'static str>, Violation> {
    planted::plant(bug);
    let mut site = Site::new(Rng::derive(seed, &[0x6163_6369]), verbose);
    let second_phase = if seed % 4 == 3 { losses::run } else { run_accidents };
    let result = establish(&mut site).and_then(|()| second_phase(&mut site));
    match result {
        Ok(()) => Ok(site.audit.reached),
        Err(problem) => Rule::History.fail(format!("{problem} at {:?}", site.elapsed())),
    }
}

/// Creates the cluster, and waits until it has its identities.
fn establish(site: &mut Site) -> Result<(), String> {
    site.has_older_releases = site.rng.chance(1, 3);
    site.create()?;
    for _ in 0..if site.has_older_releases { 3 } else { 1 } {
        site.run_with_faults()?;
    }
    if std::mem::take(&mut site.has_older_releases) {
        site.audit.reached.insert("upgrade");
        (0..site.hosts.len()).for_each(|host| site.crash(host));
        site.run_with_faults()?;
    }
    site.heal()?;
    site.check_identities()
}

fn run_accidents(site: &mut Site) -> Result<(), String> {
    use Accident::{Clone, Force, LoseDatabase, Restore, RollBack, Wipe};

    site.copy_volumes();
    let backup = site.hosts[0].volume.as_ref().map(Volume::copy).expect("the first member has run");
    let all = [Wipe, Wipe, RollBack, Clone, Restore, Force, LoseDatabase];
    let kinds = [(); 2].map(|()| pick(&mut site.rng, &all));
    for _ in 0..=site.rng.below(4) {
        site.run_with_faults()?;
        if site.rng.chance(1, 4) {
            site.copy_volumes();
        }
        let accident = pick(&mut site.rng, &kinds);
        let victims = site.draw_hosts();
        // The witnesses are often silent at first.
        if site.rng.chance(1, 2) {
            (0..site.hosts.len())
                .filter(|host| !victims.contains(host))
                .for_each(|host| site.hold_down(host));
        }
        site.note(format_args!("{accident:?} {victims:?}"));
        site.audit.has_accidents |= accident != LoseDatabase;
        for host in victims {
            strike(site, accident, host, &backup);
        }
        site.run_with_faults()?;
    }
    site.heal()?;
    site.check_end()
}

fn strike(site: &mut Site, accident: Accident, host: usize, backup: &Volume) {
    if accident == Accident::Clone && !site.has_clone(host) {
        return site.start_clone(host);
    }
    site.crash(host);
    let replacement = match accident {
        Accident::Wipe => None,
        Accident::RollBack => site.hosts[host].image.as_ref().map(Volume::copy),
        Accident::Clone => site.take_clone(host),
        Accident::Restore => site.may_found(host).then(|| backup.restore(&site.cluster.membership)),
        Accident::Force => return site.hosts[host].is_forced = true,
        Accident::LoseDatabase => return site.hosts[host].lose_database(),
    };
    site.audit.has_rollbacks |= matches!(accident, Accident::RollBack | Accident::Clone);
    site.hosts[host].replace_volume(replacement);
}
