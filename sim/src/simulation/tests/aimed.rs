//! Faults that are aimed at rare activities of a recovered cluster.

use super::*;
use crate::coverage::Activity;
use crate::fault::Fault;
use crate::time::SECOND;

#[test]
fn an_aimed_fault_hits_its_activity() {
    for (fault, activity) in [
        (Fault::FileExtended, Activity::ChangingMembership),
        (Fault::FileMissing, Activity::SendingSnapshot),
        (Fault::Wipe, Activity::ReceivingSnapshot),
        (Fault::BitRot, Activity::InstallingSnapshot),
        (Fault::FileTruncated, Activity::ExpiringLease),
        (Fault::SyncFails, Activity::TransferringLeadership),
        (Fault::MoveLeader, Activity::Defragmenting),
    ] {
        let options =
            Options { damage: true, snapshot_count: 5, catchup_entries: 1, ..Options::steady(1, 0, 50) };
        simulate(options, |sim| {
            nemesis::end_faults(&mut sim.world, &mut sim.cluster, &sim.checks.model);
            sim.run_for(5 * SECOND)?;
            let pair = format!("{fault:?} while {activity:?}");
            // Damage may find no suitable file.
            for _ in 0..super::super::aimed::ROUNDS {
                super::super::aimed::hit(sim, activity, fault)?;
                recovery::wait_for_convergence(sim, sim.world.now + 90 * SECOND)?;
                let gaps = sim.world.coverage.gaps();
                if !gaps.contains(&pair) && !gaps.contains(&format!("{fault:?}")) {
                    return Ok(());
                }
            }
            panic!("no {pair}");
        });
    }
}
