//! The lab follows a program's TTLs, with both servers and both protocols.

use crate::user::{User, assert_has};

#[test]
fn a_copy_may_wait_for_the_lease_of_a_killed_copy() {
    for server in ["cairn", "etcd"] {
        let options = "--members 1 --copies 1 --timeout 2 --replay kill-copy:1@0.5+0.1";
        let program = "/usr/bin/python3 $EXAMPLES/../tests/heavy/lock.py";
        let user = User::new();
        assert_has(
            &user.run(0, &format!("cairn-lab --server {server} {options} {program}")),
            "1 expired lease",
        );
        let timeline = user.report("timeline.html");
        assert_has(&timeline, r#"txn (compare \"lock\", put \"lock\" = \"}\\\"{\")"#);
        assert_has(&timeline, "txn: a comparison is false");
        assert_has(&timeline, "of copy 1 expires; its TTL is 12 s");
    }
}

#[test]
fn faults_outlast_the_ttl_unless_the_user_limits_them() {
    for server in ["cairn", "etcd"] {
        let user = User::new();
        let options =
            "--members 1 --copies 1 --seeds 3 --faults pause-copy --run-for 1 --allow-exit 1 --allow-exit 2";
        let program = "cairnctl --endpoints {endpoints} lock door --ttl 20";
        let output = user.run(0, &format!("cairn-lab --server {server} {options} {program}"));
        assert_has(&output, "Some faults will outlast the TTL of its leases, 20 s.");
        assert!(!output.contains("the expiry of"), "{output}");
        let output =
            user.run(0, &format!("cairn-lab --server {server} {options} --longest-fault 1 {program}"));
        assert_has(&output, "the expiry of a lease with a TTL of 20 s");
    }
}
