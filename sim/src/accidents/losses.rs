//! The losses of volumes that a cluster must survive without an operator. One member at a time is wiped, or gets the volume back
//! that it had before its last wipe, while other members crash and are cut off.
//!
//! In the end, all members serve, and each has every acknowledged write.

use std::collections::BTreeMap;
use std::time::Duration;

use super::site::Site;

pub(super) fn run(site: &mut Site) -> Result<(), String> {
    site.hosts.iter_mut().for_each(|host| host.is_existing = true);
    let mut unmounted = BTreeMap::new();
    for _ in 0..=site.rng.below(4) {
        let count = site.hosts.len() as u64;
        let [victim, laggard] = [(); 2].map(|()| site.rng.below(count) as usize);
        // The victim's acknowledgements count most while another member falls behind.
        site.hold_down(laggard);
        site.run_with_faults()?;
        site.crash(victim);
        let earlier = unmounted.remove(&victim).flatten();
        site.note(format_args!("{victim} loses its volume; an earlier one appears: {}", earlier.is_some()));
        if earlier.is_some() {
            site.audit.reached.insert("volume from before a return");
        } else {
            unmounted.insert(victim, site.hosts[victim].volume.take());
        }
        site.hosts[victim].replace_volume(earlier);
        for _ in 0..3 {
            disturb(site, victim, laggard)?;
        }
        site.heal()?;
        check_recovery(site)?;
    }
    Ok(())
}

/// Waits a while for the victim's return. Then the members that have its lost writes often fail, and the laggard starts.
fn disturb(site: &mut Site, victim: usize, laggard: usize) -> Result<(), String> {
    let mut was_absent = false;
    for _ in 0..site.rng.below(40) {
        site.run_for(Duration::from_millis(1))?;
        let is_absent = site.hosts[victim].record.is_some();
        if std::mem::replace(&mut was_absent, is_absent) && !is_absent {
            break;
        }
    }
    for host in site.draw_hosts().into_iter().filter(|host| ![victim, laggard].contains(host)) {
        site.hold_down(host);
    }
    site.release(laggard);
    site.run_with_faults()
}

fn check_recovery(site: &mut Site) -> Result<(), String> {
    let acknowledged = site.audit.acknowledged.clone();
    // The audit reads the databases, which need a flush.
    site.run_for(Duration::from_secs(2))?;
    let members = site.statuses();
    let serving =
        members.iter().filter(|(_, status)| status.published && status.condition.names().next().is_none());
    if serving.count() < site.hosts.len() {
        return Err("not all members serve after the loss of one volume".to_owned());
    }
    for host in &mut site.hosts {
        if let Some(key) = acknowledged.iter().find(|key| !host.applied.contains(key)) {
            return Err(format!("{:x} lacks the acknowledged key {key:?}", host.id));
        }
        host.is_harmed = false;
    }
    Ok(())
}
