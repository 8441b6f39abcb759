//! A member whose reads all miss the caches.

use cairn_core::api::{DeleteRangeRequest, Request};

use super::*;
use crate::disk::Engine;
use crate::time::{Latency, MS, SECOND};

#[test]
fn a_restarted_member_reads_the_rows_of_its_backlog_in_parallel() {
    const COMMANDS: u64 = 100;
    const READ: u64 = 30 * MS;
    for (cache_misses, cache_bytes) in [(100, 0), (100, 1 << 20), (30, 0)] {
        let options = Options {
            cache_misses,
            engine: Engine::Tree { cache_bytes },
            append: Latency { min: READ, max: READ, outliers: 0, outlier_max: 0 },
            power_loss: 0,
            ..Options::steady(1, 5, 50)
        };
        simulate(options, |sim| {
            sim.run_until(5 * SECOND)?;
            nemesis::end_faults(&mut sim.world, &mut sim.cluster, &sim.checks.model);
            sim.run_for(5 * SECOND)?;
            let id = sim.cluster.members.leader().expect("a steady cluster has a leader");
            let progress = |sim: &Simulation| sim.cluster.members.process(id).unwrap().node.progress();
            // The log learns of the first batch's commit with the second batch.
            for numbers in [0..COMMANDS, COMMANDS..COMMANDS + 1] {
                let applied = progress(sim).applied + (numbers.end - numbers.start);
                for number in numbers {
                    // A deletion of an absent key reads the index, and leaves nothing in the overlay.
                    let key = format!("absent/{number}").into();
                    sim.send_as_operator(
                        id,
                        Request::DeleteRange(DeleteRangeRequest { key, ..Default::default() }),
                    );
                }
                while progress(sim).applied < applied {
                    sim.run_for(MS)?;
                }
            }

            sim.cluster.crash(&mut sim.world, id);
            sim.cluster.start(&mut sim.world, &sim.checks.model, id);
            let start = progress(sim);
            assert!(start.committed - start.applied > COMMANDS / 2, "{start:?}");
            sim.run_for(3 * READ)?;
            assert!(progress(sim).applied >= start.committed, "{:?} after {start:?}", progress(sim));
            Ok(())
        });
    }
}
