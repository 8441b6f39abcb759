//! `cairnctl` either passes a script's input on unchanged, or refuses it.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;

use cairn_e2e::ctl::{Tool, ctl, enable_auth, run, run_with_input, try_ctl};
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

#[test]
fn an_unterminated_deletion_is_refused_only_from_a_pipe() {
    let cluster = Side::Cairn.start(1, &[]);
    let url = cluster.client_url(0);
    let txn = || Tool::Cairnctl.command_at(&url, "txn");
    for (input, warns) in [("\ndel a\n\n\n", false), ("\ndel a\n", true), ("\ndel a\nput key 1", true)] {
        let finished = run_with_input(&mut txn(), input);
        assert_eq!(finished.stderr.contains("Warning"), warns, "{input:?}");
        finished.into_result().unwrap();
    }
    let input = "\ndel --prefix k";
    assert!(run_with_input(&mut txn(), input).into_result().unwrap_err().contains("has no line end"));
    assert!(ctl(&url, "get key").contains("key"));

    let path = cluster.directory().join("input");
    std::fs::write(&path, input).unwrap();
    assert!(txn().stdin(std::fs::File::open(path).unwrap()).output().unwrap().status.success());
    assert!(!ctl(&url, "get key").contains("key"));
}
