//! `cairnctl` either passes a script's input on unchanged, or refuses it.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;

use cairn_e2e::ctl::{Tool, ctl, enable_auth, run, try_ctl};
use cairn_e2e::servers::Side;

#[test]
fn a_new_user_has_exactly_the_given_password() {
    let cluster = Side::Cairn.start(1, &["--bcrypt-cost=4"]);
    let url = cluster.client_url(0);
    ctl(&url, "user add ann:a:b");
    ctl(&url, "user add bob::b:");
    let latin1 = run(Tool::Cairnctl.command_at(&url, "user add").arg(OsStr::from_bytes(b"eve:\xe4")));
    assert!(latin1.into_result().unwrap_err().contains("UTF-8"));
    enable_auth(&url);
    for (name, whole, cut) in [("ann", "a:b", "a"), ("bob", ":b:", "")] {
        ctl(&url, &format!("--user={name}:{whole} user get {name}"));
        assert!(try_ctl(&url, &format!("--user={name}:{cut} user get {name}")).is_err());
    }
}
