//! Passwords, transactions and TLS files from scripts: none is used only in part without a message. Jobs that scripts
//! start share neither their input nor a temporary file by accident.

use std::ffi::OsStr;
use std::net::TcpListener;
use std::os::unix::ffi::OsStrExt as _;

use cairn_client::tls::Pem;
use cairn_e2e::certificates::{Ca, Spec};
use cairn_e2e::ctl::{Tool, cairnctl_as, ctl, enable_auth, run, run_with_input, try_ctl};
use cairn_e2e::servers::{Side, await_ready, logged};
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

#[test]
fn each_part_of_a_joined_file_applies_or_causes_a_warning() {
    let cas = ["first", "second"].map(Ca::new);
    let [first, second] = cas.each_ref().map(|ca| ca.revoke(&[7]));
    let der = |list: &str| Pem::parse(list.as_bytes()).blocks.remove(0).1;
    let cases: [(&str, Vec<u8>, bool); 8] = [
        ("no line end", format!("{}{second}", first.trim_end()).into(), true),
        ("a space", format!("{} {second}", first.trim_end()).into(), true),
        ("byte order marks", format!("\u{feff}{first}\u{feff}{second}").into(), true),
        ("DER", [der(&first), der(&second)].concat(), true),
        ("DER and PEM", [der(&second), first.clone().into()].concat(), true),
        ("PEM and DER", [first.clone().into(), der(&second)].concat(), false),
        ("a comment", format!("{first}# {second}").into(), false),
        ("a cut", format!("{first}{}", &second[..99]).into(), false),
    ];
    for (case, lists, applies) in cases {
        let scratch = tempfile::tempdir().unwrap();
        let (directory, ports) = (scratch.path(), Ports::free());
        std::fs::write(directory.join("lists"), lists).unwrap();
        std::fs::write(directory.join("cas"), [cas[0].pem.trim_end(), &cas[1].pem].concat()).unwrap();
        let [current, revoked] = [("current", 6), ("revoked", 7)]
            .map(|(name, serial)| cas[1].issue(directory, name, &Spec { serial, ..Spec::new(name) }, ""));
        let url = format!("https://127.0.0.1:{}", ports.client);
        let line = format!(
            "--listen-client-urls={url} --advertise-client-urls={url} --listen-peer-urls={} --cert-file={} \
             --key-file={} --client-cert-auth --trusted-ca-file=cas --client-crl-file=lists",
            ports.peer_url(),
            current.cert.display(),
            current.key.display()
        );
        let mut server = Side::Cairn.spawn(directory, "member", &line);
        await_ready(&mut server);
        let admitted = [current, revoked].map(|files| {
            let mut get = Tool::Cairnctl.command_at(&url, "--cacert=cas get key");
            get.current_dir(directory).arg("--cert").arg(files.cert).arg("--key").arg(files.key);
            run(&mut get).into_result().is_ok()
        });
        assert_eq!(admitted, [true, !applies], "{case}");
        let warnings = logged(&server, "ignoring an unreadable part of a TLS file");
        assert_eq!(warnings.iter().any(|line| line["file"] == "lists"), !applies, "{case}");
    }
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
