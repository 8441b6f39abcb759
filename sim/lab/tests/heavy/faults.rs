//! Each kind of fault has its documented effect on a program.

use crate::user::{User, assert_has};

/// Returns the command that runs `cairnctl` against the first member.
fn cairnctl_under(fault: &str, members: u8, arguments: &str) -> String {
    let options = format!("--copies 1 --members {members} --put k=old --replay {fault}:1@0+9");
    format!("cairn-lab {options} cairnctl --endpoints 192.0.2.1:2379 --command-timeout 4s {arguments}")
}

#[test]
fn a_kill_does_not_complete_a_line() {
    let user = User::new();
    let script = r#"test -e mark || { : >mark; printf "ticket 1"; exec sleep 100; }; echo ticket 13"#;
    user.run(0, &format!("cairn-lab --members 1 --copies 1 --replay kill-copy:1@1+0 sh -c '{script}'"));
    assert_eq!(user.report("copy-1.out"), "ticket 13\n");
    assert_has(&user.report("timeline.html"), "ticket 1 [unfinished]");
}

#[test]
fn a_replay_names_the_faults_that_hit_nothing() {
    let faults = "partition-member:1@0+1,pause-copy:1@0+0.1,kill-copy:1@9+1";
    let output = User::new().run(0, &format!("cairn-lab --members 1 --copies 1 --replay {faults} sleep 0.5"));
    assert_has(&output, "Not injected: partition-member:1@0+1");
    assert_has(&output, "Not injected: kill-copy:1@9+1");
    assert_eq!(output.matches("Not injected").count(), 2);
}

#[test]
fn a_paused_copy_stands_still() {
    let user = User::new();
    user.run(0, "cairn-lab --members 1 --copies 1 --replay pause-copy:1@0.5+4 sleep 1");
    assert_has(&user.report("timeline.html"), r#"["simulated time","4.5"#);
}

#[test]
fn a_copy_gets_no_response_through_a_broken_network_or_from_a_stopped_member() {
    for fault in ["partition-copy", "drop-replies", "kill-member", "pause-member"] {
        let output = User::new().run(1, &cairnctl_under(fault, 1, "get k --consistency s"));
        assert_has(&output, "deadline exceeded");
    }
}

#[test]
fn a_partitioned_member_serves_only_stale_reads() {
    let user = User::new();
    user.run(0, &cairnctl_under("partition-member", 2, "get k --consistency s"));
    assert_eq!(user.report("copy-1.out"), "k\nold\n");
    user.run(1, &cairnctl_under("partition-member", 2, "put k new"));
}

#[test]
fn a_compaction_removes_the_history() {
    let user = User::new();
    let program = "--put k=1 --put k=2 cairnctl --endpoints {endpoints} get k --rev 2";
    user.run(0, &format!("cairn-lab --members 1 --copies 1 --replay pause-copy:1@0+2 {program}"));
    let command = format!("cairn-lab --members 1 --copies 1 --replay pause-copy:1@0+2,compact@1 {program}");
    assert_has(&user.run(1, &command), "required revision has been compacted");
}
