//! The workloads must reach the states that their checks are written for.

use std::collections::BTreeMap;

use cairn_checkers::{Outcome, append, lock};
use cairn_core::feature::Feature;

use super::*;
use crate::checks::auth::is_auth_error;
use crate::time::SECOND;

#[test]
fn the_auth_workload_gets_requests_allowed_and_denied() {
    let mut denied = BTreeMap::new();
    let (mut allowed, mut revoked) = (0, 0);
    for seed in 1..5 {
        simulate(Options { auth_clients: 4, ..Options::steady(seed, 20, 50) }, |sim| {
            sim.run()?;
            assert!(sim.world.now > 20 * SECOND);
            for applied in sim.checks.model.results.values() {
                match &applied.result {
                    Some(Err(error)) if is_auth_error(error) => {
                        *denied.entry(format!("{error:?}")).or_insert(0) += 1
                    }
                    Some(Ok(_)) => allowed += 1,
                    _ => {}
                }
            }
            revoked += sim.world.stats.revoked_watchers;
            Ok(())
        });
    }
    assert!(allowed > 1000 && revoked > 10, "{allowed} {revoked}");
    for error in ["PermissionDenied", "UserEmpty", "AuthOldRevision"] {
        assert!(denied.get(error).is_some_and(|count| *count > 5), "{error}: {denied:?}");
    }
}

#[test]
fn a_corrupted_script_history_is_a_violation() {
    let (mut swapped, mut delayed) = (0, 0);
    for seed in 1..4 {
        let options = Options { scripts: true, clients: 16, ..Options::steady(seed, 20, 50) };
        let scripts = simulate(options, |sim| sim.run().map(|()| sim.clients.script_history.clone()));

        // One read returns a list in a different order than all other reads.
        let mut corrupted = scripts.clone();
        let steps = corrupted.appends.iter_mut().flat_map(|txn| txn.steps.iter_mut());
        let lists = steps.filter_map(|step| match step {
            append::Step::Read { list, .. } if list.len() > 4 => Some(list),
            _ => None,
        });
        if let Some(list) = lists.last() {
            list.swap(0, 1);
            let mut verdicts = Verdicts::default();
            assert_eq!(
                history::check_scripts(&corrupted, &mut verdicts).unwrap_err().rule,
                "incompatible order"
            );
            assert!(verdicts.0.last().is_some_and(|verdict| !verdict.holds));
            swapped += 1;
        }

        // A write is accepted after a write of a later lock holder.
        for claims in [&scripts.lock, &scripts.election] {
            let mut events = claims.in_order();
            let accepted = events.iter().position(|event| event.step == lock::Step::Accepted);
            let newest = events.last().map(|event| event.token);
            if let Some(at) = accepted.filter(|at| newest.is_some_and(|token| token > events[*at].token)) {
                let event = events.remove(at);
                events.push(event);
                assert!(lock::check(&events).unwrap_err().to_string().contains("was accepted after"));
                delayed += 1;
            }
        }
    }
    assert!(swapped >= 2 && delayed >= 2, "{swapped} {delayed}: the scripts did too little");
}

#[test]
fn a_feature_is_rejected_until_the_last_member_is_upgraded() {
    for seed in 1..6 {
        simulate(Options { upgrade: true, ..Options::steady(seed, 25, 50) }, |sim| {
            let last = sim.cluster.members.keys().map(|id| sim.world.options.upgrade_time(*id)).max();
            sim.run_until(last.unwrap_or(0))?;
            assert!(
                sim.cluster.members.statuses().values().all(|status| status.features.is_empty()),
                "seed {seed}"
            );
            sim.run()?;
            assert!(sim.world.now > 25 * SECOND);
            for status in sim.cluster.members.statuses().values() {
                assert_eq!(status.features, [Feature::V2], "seed {seed}");
            }
            let mut outcomes = sim.requests.history.iter().map(|operation| &operation.outcome);
            assert!(
                outcomes.any(|outcome| matches!(outcome, Outcome::Refused { .. })),
                "seed {seed}: no early attempt"
            );
            Ok(())
        });
    }
}

#[test]
fn the_lease_verdict_counts_all_granted_leases() {
    let verdicts = simulate(Options::steady(1, 40, 50), |sim| sim.run().map(|()| report::verdicts(sim)));
    let leases = verdicts.iter().find(|verdict| verdict.checker == "lease").unwrap();
    assert!(leases.checked > Some(6), "{leases:?}");
}
