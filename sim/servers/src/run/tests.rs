//! Scripted runs, which need the operator, the clients or the judge.

use cairn_machine::world::sleep;
use cairn_sim::fault::Fault;

use super::*;

/// Starts three voters with exactly these settings, runs `script`, and ends like any run.
fn simulate(settings: &[Setting], script: impl AsyncFnOnce(&Rc<Run>) + Send) {
    let programs = Programs::find(None).expect("the programs build");
    let fits = |seed: &u64| {
        let plan = Plan::draw(*seed, &programs);
        plan.voters == 3 && plan.election_timeout == SECOND && plan.settings.iter().eq(settings)
    };
    let seed = (1..).find(fits).expect("some seed has these settings");
    let report = run_script(seed, &programs, Verbosity::Events, async move |run| {
        run.start_machines();
        run.bootstrap().await;
        script(run).await;
        run.finish().await;
    });
    assert!(report.violation.is_none() && report.has_final_checks, "{report}");
}

#[test]
fn clients_reach_a_wiped_founder_once_it_has_the_flags_for_healing() {
    simulate(&[Setting::Grown], async |run| {
        assert!(run.inject(Fault::Wipe, 0) && run.is_wiped_founder(0));
        run.demand("healing", 0, async || run.heal(0).await).await;
        // No fault begins or ends meanwhile.
        run.demand("service", 0, async || run.probe(0).await).await;
    });
}

/// In the later rounds, no space that the member frees becomes available.
#[test]
fn a_member_on_a_full_volume_that_copies_on_write_serves_its_clients() {
    simulate(&[Setting::CopyOnWrite], async |run| {
        for (round, offset, is_greedy) in [(0, 0, false), (1, 0, true), (2, 1, true)] {
            let host = (run.era().leader.get() + offset) % 3;
            let server = run.process(host).expect("the member runs");
            let application = run.start_application(round, 12 * SECOND, Some(host)).await;
            sleep(SECOND).await;
            application.record_fault(now());
            run.faults.add(host, Effect::FullDisk, u64::MAX);
            run.machines[host].volume(|volume| {
                volume.occupied = if is_greedy { volume.capacity } else { volume.free() };
            });
            sleep(8 * SECOND).await;
            run.end_faults(|_| true);
            run.finish_application(&application).await;
            assert!(server.is_running());
            run.audit().await;
        }
    });
}

#[test]
fn a_stop_early_in_a_start_is_no_needless_exit() {
    simulate(&[], async |run| {
        run.stop(0).await;
        run.host(0).is_enabled = true;
        while run.process(0).is_none() {
            sleep(cairn_sim::time::MS / 100).await;
        }
        run.stop(0).await;
        // A recovery forgets the state of the host right after the stop.
        let mut state = run.host(0);
        (state.is_stopping, state.is_enabled) = (false, true);
    });
}
