//! Scripted runs, which need the operator, the clients or the judge.

use cairn_core::api::{AlarmAction, AlarmRequest, Request};
use cairn_core::types::MemberId;
use cairn_machine::FileOperation;
use cairn_machine::world::sleep;
use cairn_sim::fault::Fault;
use cairn_sim::judge::Standing;

use super::*;
use crate::judge::Excuse;

/// Starts three voters with exactly these settings, runs `script`, and ends like any run.
fn simulate(settings: &[Setting], script: impl AsyncFnOnce(&Rc<Run>) + Send) {
    simulate_if(settings, |_| true, script);
}

fn simulate_if(settings: &[Setting], accepts: fn(&Plan) -> bool, script: impl AsyncFnOnce(&Rc<Run>) + Send) {
    let programs = Programs::find(None).expect("the programs build");
    let fits = |seed: &u64| {
        let plan = Plan::draw(*seed, &programs);
        plan.voters == 3
            && plan.election_timeout == SECOND
            && plan.settings.iter().eq(settings)
            && accepts(&plan)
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

fn keeps_little(plan: &Plan) -> bool {
    plan.flags.contains("count=5 ") && plan.flags.contains("entries=1 ")
}

/// Cuts a follower off until it needs a snapshot. Returns the leader, that follower and the other one.
async fn leave_behind(run: &Rc<Run>) -> (usize, usize, usize) {
    let leader = run.era().leader.get();
    let (behind, other) = ((leader + 1) % 3, (leader + 2) % 3);
    run.cut(|from, to| from == behind || to == behind, u64::MAX);
    run.apply_faults();
    for _ in 0..30 {
        run.demand("a write", 0, async || run.extend_ledger(other, 1).await).await;
    }
    run.flood(other, 16).await;
    sleep(12 * SECOND).await;
    (leader, behind, other)
}

#[test]
fn a_full_member_that_needs_a_snapshot_cannot_replace_a_voter_whose_removal_is_in_doubt() {
    simulate_if(&[], keeps_little, async |run| {
        let (leader, behind, other) = leave_behind(run).await;
        run.stop(leader).await;
        for host in [leader, behind] {
            run.fill_disk(host);
            run.machines[host].volume(|volume| volume.occupied += volume.free());
            // Both count as having drawn on half of their reserves.
            run.host(host).reserve_bytes *= 2;
        }
        // The other files take the space that the reserve would give to the snapshot.
        run.machines[behind].volume(|volume| volume.occupied += volume.allocated(space::RESERVE));
        run.host(leader).is_enabled = true;
        run.host(other).standing = Standing::Removing;
        run.faults.add(other, Effect::Paused, u64::MAX);
        run.end_faults(|fault| matches!(fault.effect, Effect::CutTo(_)));
        run.audit().await;
        assert_eq!(run.journal.report().excuses.get(&Excuse::FullStandIn), Some(&1));
        run.host(other).standing = Standing::Voter;
    });
}

/// The Go client sends this request when it disarms all alarms beside a sick member.
#[test]
fn disarming_an_alarm_without_a_type_shows_no_old_revision() {
    simulate_if(&[], keeps_little, async |run| {
        let (leader, sick, _) = leave_behind(run).await;
        // The member cannot store the snapshot that it needs.
        run.faults.add(sick, Effect::FullDisk, u64::MAX);
        run.machines[sick].volume(|volume| volume.occupied = volume.capacity);
        run.end_faults(|fault| matches!(fault.effect, Effect::CutTo(_)));
        run.demand("a write", 0, async || run.extend_ledger(sick, 1).await).await;
        let revision = async |host, request| run.ask(host, request).await.unwrap().header.revision;
        let disarm = AlarmRequest { action: AlarmAction::Deactivate, member_id: MemberId::NONE, alarm: None };
        // The workloads keep writing, and only a round without a write has one right revision.
        for _ in 0..20 {
            let shown = revision(leader, Request::Status).await;
            let disarmed = revision(sick, Request::Alarm(disarm.clone())).await;
            let latest = revision(leader, Request::Status).await;
            if latest == shown {
                return assert_eq!(disarmed, shown);
            }
            assert!((shown..=latest).contains(&disarmed), "revision {disarmed} between {shown} and {latest}");
        }
        panic!("a write has interrupted every round");
    });
}

#[test]
fn a_leader_whose_disk_hangs_leaves_its_snapshot_to_a_successor() {
    simulate_if(&[], keeps_little, async |run| {
        let (leader, behind, _) = leave_behind(run).await;
        run.machines[leader].conditions(|conditions| conditions.hanging.extend(FileOperation::ALL));
        run.faults.add(leader, Effect::StuckDisk, u64::MAX);
        run.end_faults(|fault| fault.effect != Effect::StuckDisk);
        run.demand("service", 0, async || run.probe(behind).await).await;
        assert_ne!(run.era().leader.get(), leader);
    });
}
