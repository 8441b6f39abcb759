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
