use super::*;

#[test]
fn seeds_pass_and_reach_every_situation() {
    let run = |seed| run(seed, None, false).unwrap_or_else(|what| panic!("seed {seed}: {what}"));
    let reached: Reached = (0..12).flat_map(run).collect();
    let all = [
        "compaction within a step",
        "events of a revert",
        "limit on a prefix with history",
        "lost hold",
        "refusal without an entry",
        "snapshot",
        "too fast",
        "too many bytes",
        "too many keys",
        "write behind a hold",
    ];
    assert_eq!(reached, all.into());
}
