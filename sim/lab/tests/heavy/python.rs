//! Runs the example in Python, on Cairn and on etcd. `.ci/lab` runs all examples with many seeds.

use crate::user::{User, assert_has};

#[test]
fn a_watch_in_python_misses_compacted_events_until_it_is_fixed() {
    for server in ["cairn", "etcd"] {
        let user = User::new();
        let options =
            "--members 1 --copies 2 --replay partition-copy:2@1+3,compact@3 --check $EXAMPLES/mirror/check";
        let command = format!("cairn-lab --server {server} {options} $EXAMPLES/mirror/mirror.py");
        assert_has(&user.run(1, &command), "copy-2 disagrees with the store");
        user.run(0, &format!("{command} --fixed"));
        assert_has(&user.report("copy-2.err"), "but the oldest is");
    }
}

#[test]
fn a_machine_answers_the_usual_questions_and_lists_only_real_refusals() {
    let user = User::new();
    let program = "/usr/bin/python3 $EXAMPLES/../tests/heavy/machine.py";
    let output = user.run(0, &format!("cairn-lab --members 1 --copies 1 --replay none {program}"));
    let expected = "\
address 192.0.2.101
interfaces [(1, 'lo'), (2, 'eth0')]
route 192.0.2.101 192.0.2.101
buffer True
priority 0 0 0.0
length 2
library 10
alarm 2
timer 2 7
inotify -1 Function not implemented
";
    assert_eq!(user.report("copy-1.out"), expected);
    assert_has(&output, "so the program got an error:\n  the system call inotify_init1\n\n");
}
