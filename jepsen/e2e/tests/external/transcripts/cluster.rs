//! member list, add, update, remove, promote.

use cairn_e2e::script::{Step, Until, all, ctl, script};
use cairn_e2e::transcript::compare;

#[test]
fn member_list() {
    let mut steps =
        all(&["member list", "member list -w json", "member list -w fields", "member list -w table"]);
    steps.extend(all(&["member list -w protobuf", "member list extra", "member", "member fly"]));
    compare(&script("member_list", steps.clone()));
    compare(&script("member_list_of_three", steps).members(3));
}

#[test]
fn member_errors() {
    compare(&script(
        "member_errors",
        all(&[
            "member add",
            "member add m9",
            "member add m9 --peer-urls=nonsense",
            "member add m9 --peer-urls=http://127.0.0.1",
            "member add m9 --peer-urls={PEER0}",
            "member add m9 --peer-urls={PEER0} --learner",
            "member add a b --peer-urls={SPARE}",
            "member update",
            "member update 123abc",
            "member update 123abc --peer-urls=http://127.0.0.1:{PORT1}",
            "member update xyz --peer-urls=http://127.0.0.1:{PORT1}",
            "member update {ID0} --peer-urls=nonsense",
            "member remove",
            "member remove 123abc",
            "member remove xyz",
            "member promote",
            "member promote 123abc",
            "member promote xyz",
            "member promote {ID0}",
            "member list",
        ]),
    ));
}

/// Returns a command that the client retries until its deadline. The number of attempts depends on timing.
fn refused(line: &str) -> Step {
    ctl(&format!("{line} --command-timeout=1500ms"))
        .replace(r#""attempt":\d+"#, r#""attempt":<n>"#)
        .replace(
            "Error: (context deadline exceeded|etcdserver: rpc not supported for learner)",
            "Error: <refused>",
        )
        .sorted()
        .collapsed()
}

#[test]
fn learner() {
    compare(&script(
        "learner",
        vec![
            ctl("member add m1 --peer-urls={SPARE} --learner").capture("L", 0, 1),
            ctl("member list").sorted(),
            ctl("member list -w table").sorted(),
            ctl("member add m2 --peer-urls=http://127.0.0.1:{PORT1} --learner"),
            // Two checks fail. Which error is returned depends on whether both IDs were derived in the same
            // second.
            ctl("member add m2 --peer-urls={SPARE}")
                .replace("Peer URLs already exists|member ID already exist", "<exists>"),
            ctl("member promote {L}"),
            ctl("put a 1"),
            // A learner never reports healthy, because it cannot serve linearizable reads.
            Step::Join(false),
            ctl("endpoint status --endpoints={SPARE_EP}").until(Until::Success),
            ctl("get a --consistency=s --endpoints={SPARE_EP}").until(Until::Lines(2)),
            refused("get a --endpoints={SPARE_EP}"),
            refused("put a 2 --endpoints={SPARE_EP}"),
            refused("member list --endpoints={SPARE_EP}"),
            refused("lease list --endpoints={SPARE_EP}"),
            ctl("move-leader {L}"),
            ctl("member list").until(Until::Contains("m1")).sorted(),
            ctl("member promote {L}").until(Until::Success),
            ctl("member promote {L}"),
            ctl("member list").sorted(),
            ctl("put a 3 --endpoints={SPARE_EP}").until(Until::Success),
            ctl("get a -w json --endpoints={SPARE_EP}"),
        ],
    ));
}

#[test]
fn learner_removed_before_it_starts() {
    compare(&script(
        "learner_removed_before_it_starts",
        vec![
            ctl("member add m1 --peer-urls=http://127.0.0.1:{PORT1},http://127.0.0.1:{PORT2} --learner")
                .capture("L", 0, 1),
            ctl("member list").sorted(),
            ctl("member update {L} --peer-urls=http://127.0.0.1:{PORT3},http://127.0.0.1:{PORT2}"),
            // etcd 3.4.23 turns an updated learner into a voter (fixed in etcd #21736).
            ctl("member list").sorted().replace(", (true|false)\n", ", <learner>\n"),
            ctl("member update {L} --peer-urls={PEER0}"),
            ctl("put a 1"),
            ctl("member remove {L}"),
            ctl("member list -w json"),
            ctl("member remove {L}"),
            ctl("member promote {L}"),
            ctl("member update {L} --peer-urls=http://127.0.0.1:{PORT4}"),
            // The only voter cannot be removed.
            ctl("member remove {ID0}"),
            ctl("put a 2 --prev-kv"),
        ],
    ));
}

#[test]
fn grow_and_shrink() {
    compare(
        &script(
            "grow_and_shrink",
            vec![
                Step::Lead(0),
                // The request is rejected until the members have been connected for five seconds.
                ctl("member add m3 --peer-urls={SPARE}").until(Until::Success).capture("NEW", 0, 1),
                ctl("member list").sorted(),
                // Until the new member has started, etcd 3.4 rejects another add as unhealthy. Since 3.5.30 a
                // quorum is enough.
                Step::Join(true),
                ctl("member list").until(Until::Contains("m3")).sorted(),
                ctl("put a 1 --endpoints={SPARE_EP}"),
                ctl("get a -w json --endpoints={SPARE_EP}"),
                ctl("member update {NEW} --peer-urls=http://localhost:{PORT1},http://127.0.0.1:{PORT1}")
                    .until(Until::Success),
                ctl("member list").sorted(),
                ctl("member remove {NEW}").until(Until::Success),
                Step::AwaitMemberExit(3),
                ctl("member list").sorted(),
                ctl("member remove {NEW}"),
                ctl("member update {NEW} --peer-urls=http://127.0.0.1:{PORT1}"),
                // Remove the leader through a follower, because etcd's leader sometimes stops before it has
                // sent the response.
                ctl("member remove {ID0} -w json --endpoints={EP1}").until(Until::Success),
                Step::AwaitMemberExit(0),
                ctl("member list --endpoints={EP1}").sorted(),
                ctl("put a 2 --endpoints={EP1}").until(Until::Success),
                ctl("get a --endpoints={EP2}"),
            ],
        )
        .members(3),
    );
}
