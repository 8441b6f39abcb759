use super::*;

#[test]
fn seeds_pass_and_reach_every_situation() {
    let run = |seed| run(seed, None, false).unwrap_or_else(|what| panic!("seed {seed}: {what}"));
    let reached: BTreeSet<&str> = (0..300).flat_map(run).collect();
    let all = [
        "forced start",
        "new cluster of empty members",
        "refusal that is not stored",
        "refusal without a witness",
        "repair",
        "return",
        "rolled-back",
        "second-cluster",
        "snapshot",
        "two branches of one history",
        "two histories",
        "upgrade",
        "volume from before a return",
        "wiped",
    ];
    assert_eq!(reached, all.into());
}

/// A rolled-back quorum repeats a term, and the only member of the first branch has lost its database.
#[test]
fn a_repair_takes_no_state_from_another_branch() {
    run(336, None, false).unwrap();
}
