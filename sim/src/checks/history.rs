//! The whole history at the end of a run, judged from outside: by what clients were told and the list of
//! changes, without a look into any member. Where this and the checks after each step disagree, one of
//! them is wrong.

use cairn_checkers::{
    Operation, Replay, Verdicts, Violation, append, durability, hash, lock, monotone, register,
    revision_order, serializable,
};

use crate::workload::script::Record;

/// Steps of the search for a linearization of one key.
const SEARCH_STEPS: u64 = 50_000;

/// Judges a history; `search` also looks for a linearization of each key.
///
/// # Errors
/// The first contradiction.
pub fn check(
    ops: &[Operation],
    replay: &Replay,
    search: bool,
    verdicts: &mut Verdicts,
) -> Result<(), Violation> {
    let effects = durability::effects(ops, replay);
    let effects = verdicts.note("durability of answered writes", "operations", effects, Vec::len)?;
    let compared = revision_order::check(ops, &effects, replay);
    verdicts.note(revision_order::RULE, "answers", compared, |count| *count)?;
    verdicts.note(serializable::RULE, "answers", serializable::check(ops, replay), |count| *count)?;
    verdicts.note(monotone::RULE, "answers", monotone::check(ops), |count| *count)?;
    verdicts.note(hash::RULE, "hashes", hash::check(ops), |count| *count)?;
    if search {
        let found = register::check(ops, SEARCH_STEPS);
        verdicts.note(register::RULE, "keys", found, |found| found.linearizable)?;
    }
    Ok(())
}

/// Judges what clients with a script did.
///
/// # Errors
/// The first contradiction.
pub fn check_scripts(record: &Record, verdicts: &mut Verdicts) -> Result<(), Violation> {
    verdicts.note("order of appends", "transactions", append::check(&record.appends), |count| *count)?;
    for (name, claims) in [("fencing of a lock", &record.lock), ("fencing of an election", &record.election)]
    {
        let events = claims.in_order();
        verdicts.note(name, "events", lock::check(&events), |()| events.len())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use cairn_checkers::append::Step as Appended;
    use cairn_checkers::lock::Step;

    use super::*;
    use crate::options::Options;
    use crate::simulation::Cluster;
    use crate::world::runtime::Runtime;

    /// What scripts did in a run without faults.
    fn scripts(seed: u64) -> Record {
        Runtime::run(seed, |runtime| {
            let options = Options { scripts: true, clients: 16, ..Options::steady(seed, 20, 50) };
            let mut cluster = Cluster::new(options, runtime);
            cluster.run();
            assert_eq!(cluster.violation, None);
            cluster.scripts
        })
    }

    #[test]
    fn what_scripts_did_reaches_the_checkers_and_a_change_of_it_is_a_contradiction() {
        let (mut swapped, mut late) = (0, 0);
        for seed in 1..4 {
            let record = scripts(seed);
            check_scripts(&record, &mut Verdicts::default()).unwrap();

            // A list that was read in another order than anybody else read it.
            let mut broken = record.clone();
            let lists = broken.appends.iter_mut().flat_map(|txn| txn.steps.iter_mut());
            let list = lists.filter_map(|step| match step {
                Appended::Read { list, .. } if list.len() > 4 => Some(list),
                _ => None,
            });
            if let Some(list) = list.last() {
                list.swap(0, 1);
                let mut verdicts = Verdicts::default();
                let found = check_scripts(&broken, &mut verdicts).unwrap_err();
                assert!(found.to_string().contains("incompatible order"));
                assert!(verdicts.0.last().is_some_and(|verdict| !verdict.holds));
                swapped += 1;
            }

            // A write that was accepted after that of a later holder.
            for claims in [&record.lock, &record.election] {
                let mut events = claims.in_order();
                let accepted = events.iter().position(|event| event.step == Step::Accepted);
                let newest = events.last().map(|event| event.token);
                if let Some(at) = accepted.filter(|at| newest.is_some_and(|token| token > events[*at].token))
                {
                    let event = events.remove(at);
                    events.push(event);
                    assert!(lock::check(&events).unwrap_err().to_string().contains("was accepted after"));
                    late += 1;
                }
            }
        }
        assert!(swapped >= 2 && late >= 2, "{swapped} {late}: the scripts did too little");
    }
}
