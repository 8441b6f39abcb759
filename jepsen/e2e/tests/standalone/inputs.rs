//! Passwords, transactions and TLS files from scripts: none is used only in part. Jobs that scripts
//! start share neither their input nor a temporary file by accident.

use std::ffi::OsStr;
use std::net::TcpListener;
use std::os::unix::ffi::OsStrExt as _;

use cairn_client::tls::Pem;
use cairn_e2e::certificates::{Ca, Spec};
use cairn_e2e::ctl::{Tool, cairnctl_as, ctl, enable_auth, run, run_with_input, try_ctl};
use cairn_e2e::servers::{Side, await_ready, logged};
use cairn_e2e::wait::wait_until;
use cairn_harness::{Ports, Process, programs};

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
fn a_missing_password_is_not_an_empty_one() {
    let cluster = Side::Cairn.start(1, &["--bcrypt-cost=4"]);
    let url = cluster.client_url(0);
    for input in ["", "\n"] {
        let add =
            run_with_input(&mut Tool::Cairnctl.command_at(&url, "user add ann --interactive=false"), input);
        assert!(add.into_result().unwrap_err().contains("empty password"));
    }
    assert!(try_ctl(&url, "user add ann:").unwrap_err().contains("empty password"));
    assert_eq!(ctl(&url, "user list"), "");
}

#[test]
fn an_unfinished_transaction_is_refused_from_a_pipe_and_from_a_file() {
    let cluster = Side::Cairn.start(1, &[]);
    let url = cluster.client_url(0);
    let txn = || Tool::Cairnctl.command_at(&url, "txn");
    let (whole, path) = ("\nput from 750\nput to 250\n\n\n", cluster.directory().join("input"));
    for length in ["\nput from 75".len(), "\nput from 750\n".len(), whole.len() - 1] {
        let piped = run_with_input(&mut txn(), &whole[..length]);
        assert!(piped.code == Some(3) && piped.stderr.starts_with("Error: EOF"), "{piped:?}");
        std::fs::write(&path, &whole[..length]).unwrap();
        assert_eq!(txn().stdin(std::fs::File::open(&path).unwrap()).output().unwrap().status.code(), Some(3));
    }
    assert_eq!(ctl(&url, "get from"), "");
    run_with_input(&mut txn(), whole).into_result().unwrap();
    assert_eq!(ctl(&url, "get from"), "from\n750\n");
}

/// A member that trusts two CAs, each with a list that revokes one client.
struct Revoking {
    scratch: tempfile::TempDir,
    lists: [String; 2],
    url: String,
    line: String,
}

impl Revoking {
    fn new() -> Self {
        let cas = ["first", "second"].map(Ca::new);
        let (scratch, ports) = (tempfile::tempdir().unwrap(), Ports::free());
        std::fs::write(scratch.path().join("cas"), [cas[0].pem.trim_end(), &cas[1].pem].concat()).unwrap();
        for (name, serial) in [("current", 6), ("revoked", 7)] {
            let files = cas[1].issue(scratch.path(), name, &Spec { serial, ..Spec::new(name) }, "");
            let joined = [files.cert, files.key].map(|path| std::fs::read(path).unwrap()).concat();
            std::fs::write(scratch.path().join(name), joined).unwrap();
        }
        let url = format!("https://127.0.0.1:{}", ports.client);
        let line = format!(
            "--listen-client-urls={url} --advertise-client-urls={url} --listen-peer-urls={} --cert-file=current \
             --key-file=current --client-cert-auth --trusted-ca-file=cas --client-crl-file=lists",
            ports.peer_url(),
        );
        Self { scratch, lists: cas.each_ref().map(|ca| ca.revoke(&[7])), url, line }
    }

    fn write(&self, lists: impl AsRef<[u8]>) {
        std::fs::write(self.scratch.path().join("lists"), lists).unwrap();
    }

    fn spawn(&self) -> Process {
        Side::Cairn.spawn(self.scratch.path(), "member", &self.line)
    }

    fn admits(&self, name: &str) -> bool {
        let mut get =
            Tool::Cairnctl.command_at(&self.url, &format!("--cacert=cas --cert={name} --key={name} get key"));
        run(get.current_dir(self.scratch.path())).success()
    }
}

#[test]
fn each_part_of_a_joined_file_applies_or_the_start_fails() {
    type Join = fn(&str, &str) -> Vec<u8>;
    fn der(list: &str) -> Vec<u8> {
        Pem::parse(list.as_bytes()).unwrap().blocks.remove(0).1
    }
    let cases: [(&str, Join, bool); 11] = [
        ("no line end", |first, second| format!("{}{second}", first.trim_end()).into(), true),
        ("a space", |first, second| format!("{} {second}# end", first.trim_end()).into(), true),
        ("byte order marks", |first, second| format!("\u{feff}{first}\u{feff}{second}").into(), true),
        ("DER", |first, second| [der(first), der(second)].concat(), true),
        ("DER and PEM", |first, second| [der(second), first.into()].concat(), true),
        ("PEM and DER", |first, second| [first.into(), der(second)].concat(), false),
        ("a comment", |first, second| format!("{first}# {second}").into(), false),
        ("a cut", |first, second| format!("{first}{}", &second[..99]).into(), false),
        ("a cut in DER", |first, second| [&der(first)[..], &der(second)[..1]].concat(), false),
        ("a cut in a description", |first, _| format!("{first}Certificate Revocation List").into(), false),
        ("no list", |_, _| Vec::new(), false),
    ];
    for (case, join, is_whole) in cases {
        let member = Revoking::new();
        member.write(join(&member.lists[0], &member.lists[1]));
        let mut server = member.spawn();
        if is_whole {
            await_ready(&mut server);
            assert!(member.admits("current") && !member.admits("revoked"), "{case}");
        } else {
            assert_eq!(server.wait_exit().unwrap().code(), Some(1), "{case}");
            assert!(
                server.log().contains("malformed revocation list in lists: "),
                "{case}: {}",
                server.log()
            );
        }
    }
}

#[test]
fn a_member_keeps_the_last_whole_revocation_list() {
    let member = Revoking::new();
    let whole = member.lists.concat();
    member.write(&whole);
    let mut server = member.spawn();
    await_ready(&mut server);
    member.write(&whole[..whole.len() - 100]);
    // A handshake makes the member look at its files.
    wait_until("the member has read the file", || {
        member.admits("current")
            && !logged(&server, "cannot reload TLS files; keeping the previous files").is_empty()
    });
    assert!(!member.admits("revoked"));
    member.write(&member.lists[0]);
    wait_until("a whole file applies", || member.admits("revoked"));
}

#[test]
fn a_lock_passes_its_input_on_unless_the_program_is_etcdctl() {
    let cluster = Side::Cairn.start(1, &[]);
    let url = cluster.client_url(0);
    let list = cluster.directory().join("list");
    std::fs::write(&list, "next host").unwrap();
    for (program, passed) in [(Tool::Cairnctl.binary(), "next host"), (cairnctl_as("etcdctl"), "")] {
        let mut lock = programs::command(program);
        lock.args(["--endpoints", &url, "lock", "name", "cat"]).stdin(std::fs::File::open(&list).unwrap());
        let output = lock.output().unwrap();
        assert!(output.status.success(), "{output:?}");
        assert_eq!(output.stdout, passed.as_bytes());
    }

    let mut lock = Tool::Cairnctl.command_at(&url, "lock --ttl=0 name -- sh -c");
    lock.arg(r#""$0" --endpoints="$1" lease timetolive "${ETCD_LOCK_KEY##*/}""#);
    let lease = run(lock.arg(Tool::Cairnctl.binary()).arg(&url)).into_result().unwrap();
    assert!(lease.contains("TTL(60s)"), "{lease}");
}

#[test]
fn overlapping_saves_have_their_own_files_and_a_later_save_deletes_them() {
    let cluster = Side::Cairn.start(1, &[]);
    let directory = tempfile::tempdir().unwrap();
    let files = || std::fs::read_dir(directory.path()).unwrap().count();
    let line = format!("--dial-timeout=1h snapshot save {}", directory.path().join("a.db").display());
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let stalled = ["first", "second"].map(|name| {
        let mut save = Tool::Cairnctl.command_at(&silent.local_addr().unwrap().to_string(), &line);
        // The default mode does not log the steps.
        save.env("CAIRNCTL_COMPAT", "3.7");
        let mut job = Process::spawn(&mut save, &cluster.directory().join(name)).unwrap();
        job.wait_for_log("created temporary db file").unwrap();
        job
    });
    ctl(&cluster.client_url(0), &line);
    assert_eq!(files(), 3);
    drop(stalled);
    ctl(&cluster.client_url(0), &line);
    assert_eq!(files(), 1);
}

#[test]
fn an_unknown_subcommand_fails_unless_etcdctl_would_succeed() {
    for line in ["convert replace 1 --name x", "convert plan", "downgrade prepare", "backup bogus"] {
        let error = try_ctl("127.0.0.1:1", line).unwrap_err();
        assert!(error.contains("unknown command"), "{line}: {error}");
    }
    assert!(ctl("127.0.0.1:1", "member bogus").contains("promote"));
}
