//! The lab sees requests, writes and expiries, and aims faults at them.

use crate::user::{User, assert_has};

const LAB: &str = "cairn-lab --members 1 --copies 1";
const CAIRNCTL: &str = "cairnctl --endpoints {endpoints} --command-timeout 1s";

#[test]
fn an_aimed_fault_loses_either_the_request_or_its_response() {
    let user = User::new();
    user.run(1, &format!("{LAB} --replay drop-replies@before:put:1+3 {CAIRNCTL} put k v"));
    let timeline = user.report("timeline.html");
    assert_has(&timeline, r#"to member 1: put \"k\" = \"v\""#);
    assert_has(&timeline, r#"revision 2: \"k\" = \"v\""#);
    assert!(!timeline.contains("from member 1: put"));

    user.run(1, &format!("{LAB} --replay partition-copy@before:put:1+3 {CAIRNCTL} put k v"));
    assert!(!user.report("timeline.html").contains("revision 2"));

    let output = user.run(0, &format!("{LAB} --replay partition-copy@before:put:2+3 {CAIRNCTL} put k v"));
    assert_has(&output, "Not injected: partition-copy@before:put:2+3");
    assert_has(&user.report("timeline.html"), "from member 1: put: done at revision 2");
}

#[test]
fn an_expiry_is_shown_and_a_revocation_is_none() {
    let user = User::new();
    let program =
        format!("--run-for 1 --allow-exit 1 --allow-exit 2 --restart never {CAIRNCTL} lock door --ttl 2");
    let output = user.run(0, &format!("{LAB} --replay none {program}"));
    assert_has(&output, "0 expired leases");
    assert_has(&output, "the expiry of a lease with a TTL of 2 s");

    let output = user.run(0, &format!("{LAB} --replay pause-copy:1@0.5+4 {program}"));
    assert_has(&output, "1 expired lease");
    assert!(!output.contains("the expiry of"), "{output}");
    let timeline = user.report("timeline.html");
    assert!(timeline.find("of copy 1 expires").unwrap() < timeline.find("is deleted").unwrap());
}
