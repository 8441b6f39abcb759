//! The checks before a member leaves: `--dry-run-successor`, and the shipped hook that runs it.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use cairn_e2e::certificates::{Ca, Spec};
use cairn_e2e::ctl::{ctl, run};
use cairn_e2e::servers::{Side, await_ready};
use cairn_harness::programs::{self, Finished};
use cairn_harness::{Cluster, Ports};
use rcgen::ExtendedKeyUsagePurpose;

use crate::migration::release::Release;
use crate::migration::site::{ROOT, first_as};

const HOOK: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../server/packaging/cairn-convert-hook");

/// Runs the command in the current directory, with a lock of its own, and with Cairn where any user can reach it.
const SSH: &str = r#"#!/bin/sh
exec unshare --mount sh -ec 'mount -t tmpfs none /run; mount --bind "$SERVER" cairn; exec sh -c "$0"' "$4"
"#;
/// Describes a unit from a file, and records every other command.
const SYSTEMCTL: &str = r#"#!/bin/sh
if [ "$1" = show ]; then cat "${0%/*}/$3"; else echo "$@" >>"${0%/*}/commands"; fi
"#;

/// Starts two members of etcd whose client ports use TLS.
fn start_with_tls(flags: impl FnOnce(&Path) -> Vec<String>) -> Cluster {
    let mut cluster =
        Cluster::new(&Release::installed().server, &Ports::for_members(2), &["--bcrypt-cost=4"]).unwrap();
    let flags = flags(cluster.directory());
    for member in &mut cluster.members {
        member.client_tls = true;
        member.flags.extend(flags.clone());
    }
    cluster.spawn_all().unwrap();
    for member in &mut cluster.members {
        await_ready(member.process());
    }
    cluster
}

/// Returns the flags for a new certificate in the files `name`.
fn certificate(ca: &Ca, directory: &Path, name: &str, prefix: &str, spec: &Spec) -> Vec<String> {
    let files = ca.issue(directory, name, spec, "");
    vec![
        format!("--{prefix}cert-file={}", files.cert.display()),
        format!("--{prefix}key-file={}", files.key.display()),
    ]
}

/// Runs the dry run with the first member's flags and `more`. `ca` is the value of `SSL_CERT_FILE`.
fn dry_run(cluster: &Cluster, more: &[String], ca: Option<&Path>) -> Finished {
    let mut member = first_as(cluster, Side::Cairn);
    member.client_tls = true;
    let mut command = member.command();
    command.arg("--dry-run-successor=full").args(more).envs(ca.map(|ca| ("SSL_CERT_FILE", ca)));
    run(&mut command)
}

#[track_caller]
fn assert_fails(finished: &Finished, reason: &str) {
    assert!(!finished.success() && finished.text().contains(reason), "{}", finished.text());
}

#[track_caller]
fn assert_passes(finished: &Finished) {
    assert!(finished.success(), "{}", finished.text());
}

#[test]
fn a_successor_needs_the_private_ca_and_the_login() {
    let ca = Ca::new("ca");
    let cluster = start_with_tls(|directory| certificate(&ca, directory, "own", "", &Spec::new("own")));
    let directory = cluster.directory();
    let ca_file = ca.write_own(directory, "ca").cert;
    assert_fails(&dry_run(&cluster, &[], None), "SSL_CERT_FILE");
    assert_passes(&dry_run(&cluster, &["--dry-run-successor=keys-only".into()], None));
    let trusted = format!("--trusted-ca-file={}", ca_file.display());
    assert_fails(&dry_run(&cluster, &[trusted], None), "would lock out the clients");

    let trusting = |more: &[String]| dry_run(&cluster, more, Some(&ca_file));
    assert_passes(&trusting(&[]));
    for (spec, reason) in [
        (Spec { hosts: vec!["elsewhere".into()], ..Spec::new("other") }, "is not valid for 127.0.0.1"),
        (Spec { from: -9, until: -2, ..Spec::new("other") }, "has expired"),
    ] {
        assert_fails(&trusting(&certificate(&ca, directory, "other", "", &spec)), reason);
    }
    assert_fails(&trusting(&["--quota-backend-bytes=4096".into()]), "the cluster's database has");
    let other_port = format!("--listen-metrics-urls={}", cluster.members[1].peer_url());
    assert_fails(&trusting(&[other_port]), "another program than the running member");

    for line in [&format!("user add {ROOT}"), "user grant-role root root", "auth enable"] {
        ctl(&cluster.client_url(0), &format!("--cacert={} {line}", ca_file.display()));
    }
    let login = directory.join("login");
    let flags = [format!("--shadow-login-file={}", login.display())];
    fs::write(&login, "root:wrong").unwrap();
    assert_fails(&trusting(&flags), "authentication failed");
    fs::write(&login, ROOT).unwrap();
    assert_passes(&trusting(&flags));
}

#[test]
fn a_successor_needs_a_certificate_for_clients() {
    let ca = Ca::new("ca");
    let cluster = start_with_tls(|directory| {
        let spec = Spec { usages: vec![ExtendedKeyUsagePurpose::ServerAuth], ..Spec::new("own") };
        let mut flags = certificate(&ca, directory, "own", "", &spec);
        flags.push(format!("--trusted-ca-file={}", ca.write_own(directory, "ca").cert.display()));
        flags
    });
    assert_fails(&dry_run(&cluster, &[], None), "the usage clientAuth");
    let client = certificate(&ca, cluster.directory(), "client", "client-", &Spec::new("client"));
    assert_passes(&dry_run(&cluster, &client, None));
}

#[test]
fn a_successor_needs_its_own_name_and_addresses() {
    let cluster = start_with_tls(|_| vec!["--auto-tls".into()]);
    let [own, other] = [&cluster.members[0], &cluster.members[1]];
    for (flag, reason) in [
        ("--force-new-cluster".to_owned(), "next restart"),
        (format!("--name={}", other.name), "--name selects member"),
        (format!("--listen-peer-urls={}", other.peer_url()), "listens at"),
        (
            format!("--listen-peer-urls={}", own.peer_url().replace("http:", "https:")),
            "lacks the scheme and the port",
        ),
        ("--listen-client-urls=https://127.0.0.1:0".to_owned(), "lacks the scheme and the port"),
    ] {
        let flags = [flag, "--peer-auto-tls".into(), "--initial-cluster-state=existing".into()];
        assert_fails(&dry_run(&cluster, &flags, None), reason);
    }
}

#[test]
fn a_successor_accepts_unknown_generated_certificates_only_without_a_login() {
    let cluster = start_with_tls(|_| vec!["--auto-tls".into()]);
    assert_passes(&dry_run(&cluster, &[], None));

    for line in [&format!("user add {ROOT}"), "user grant-role root root", "auth enable"] {
        ctl(&cluster.client_url(0), &format!("--insecure-skip-tls-verify {line}"));
    }
    let login = cluster.directory().join("login");
    fs::write(&login, ROOT).unwrap();
    let flags = [format!("--shadow-login-file={}", login.display())];
    assert_fails(&dry_run(&cluster, &flags, None), "a login needs a verified certificate");
    let generated = cluster.members.iter().map(|member| member.data_dir.join("fixtures/client/cert.pem"));
    let joined = cluster.directory().join("generated.pem");
    fs::write(&joined, generated.map(|path| fs::read_to_string(path).unwrap()).collect::<String>()).unwrap();
    assert_passes(&dry_run(&cluster, &flags, Some(&joined)));
}

/// The host of a cluster's first member, on which both units run as `nobody`.
struct Host {
    cluster: Cluster,
    directory: PathBuf,
    /// The settings that both units share.
    shared: String,
}

impl Host {
    fn start() -> Self {
        let etcd = Release::installed().server;
        let cluster = Cluster::start(&etcd, 2, &[]).unwrap();
        let directory = cluster.directory().to_owned();
        let first = &cluster.members[0];
        let client = first.client_url();
        let peer = first.peer_url();
        let shared = format!(
            "# It's a comment.\n  ETCD_LISTEN_CLIENT_URLS = {client} \r\nETCD_ADVERTISE_CLIENT_URLS=\"{client}\"\n\
             ETCD_LISTEN_PEER_URLS='{peer}'\nETCD_INITIAL_ADVERTISE_PEER_URLS=\\\n{peer}\n\
             ETCD_INITIAL_CLUSTER=\"old=http://127.0.0.1:1,\\\nolder=http://127.0.0.1:2\"\nETCD_INITIAL_CLUSTER_STATE=new\n"
        );
        let host = Self { cluster, directory, shared };
        host.write("ssh", SSH, 0o755);
        host.write("systemctl", SYSTEMCTL, 0o755);
        host.write("cairn", "", 0o755);
        host.allow("", 0o755);
        fs::create_dir(host.directory.join("new data")).unwrap();
        host.allow("new data", 0o777);
        let place = host.directory.display();
        let name = &host.cluster.members[0].name;
        for (unit, program) in [("etcd", etcd), ("cairn", host.directory.join("cairn"))] {
            let program = program.display();
            let properties = format!(
                "ExecStart={{ path={program} ; argv[]={program} $DAEMON_ARGS ; ignore_errors=no ; pid=0 }}\n\
                 Environment=DAEMON_ARGS= ETCD_NAME={name} \"ETCD_DATA_DIR=new data\"\n\
                 EnvironmentFiles={place}/{unit}.env (ignore_errors=yes)\nWorkingDirectory={place}\n\
                 User=nobody\nGroup=\nSupplementaryGroups=\nLoadState=loaded\n"
            );
            host.write(&format!("{unit}.service"), &properties, 0o644);
        }
        host.configure("etcd", &format!("ETCD_DATA_DIR='{}'", host.cluster.data_dir(0).display()));
        host
    }

    fn write(&self, name: &str, text: &str, mode: u32) {
        fs::write(self.directory.join(name), text).unwrap();
        self.allow(name, mode);
    }

    fn allow(&self, name: &str, mode: u32) {
        fs::set_permissions(self.directory.join(name), fs::Permissions::from_mode(mode)).unwrap();
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.directory.join(name)).unwrap_or_default()
    }

    /// Writes a unit's settings, without a last line end.
    fn configure(&self, unit: &str, more: &str) {
        self.write(&format!("{unit}.env"), &format!("{}{more}", self.shared), 0o600);
    }

    fn hook(&self, action: &str, program: &str) -> Finished {
        let first = &self.cluster.members[0];
        let mut command = programs::command(HOOK);
        command.current_dir(&self.directory).env("SERVER", Side::Cairn.binary());
        command.env("PATH", format!("{}:{}", self.directory.display(), std::env::var("PATH").unwrap()));
        run(command.envs([
            ("CONVERT_ACTION", action),
            ("CONVERT_PROGRAM", program),
            ("CONVERT_HOST", "127.0.0.1"),
            ("CONVERT_NAME", &first.name),
            ("CONVERT_COMPARISON", "full"),
            ("CONVERT_INITIAL_CLUSTER", &first.initial_cluster),
        ]))
    }
}

#[test]
fn the_hook_uses_the_settings_and_the_user_of_the_unit() {
    let mut host = Host::start();
    let files = Ca::new("ca").issue(&host.directory, "peer", &Spec::new("peer"), "");
    host.allow(files.cert.to_str().unwrap(), 0o644);
    host.allow(files.key.to_str().unwrap(), 0o600);
    let key = files.key.display().to_string();
    let tls = format!("ETCD_PEER_CERT_FILE={}\nETCD_PEER_KEY_FILE={key}", files.cert.display());
    for (more, reason) in [
        (tls.as_str(), key.as_str()),
        ("ETCD_DATA_DIR=forbidden", "cannot use the data directory"),
        ("ETCD_ELECTION_TIMEOUT=5000", "ETCD_ELECTION_TIMEOUT is \"5000\" for cairn.service"),
        ("ETCD_LISTEN_CLIENT_URLS=http://127.0.0.1:1", "ETCD_LISTEN_CLIENT_URLS is"),
        ("ETCD_CONFIG_FILE=cairn.yaml", "has ETCD_CONFIG_FILE"),
        ("DAEMON_ARGS=--name=other", "has the argument $DAEMON_ARGS"),
        ("ETCD_LOG_LEVEL='info", "ends within a value"),
    ] {
        host.configure("cairn", more);
        assert_fails(&host.hook("check", "cairn"), reason);
    }
    host.configure("cairn", "ETCD_LOG_LEVEL=info");
    assert_passes(&host.hook("check", "cairn"));
    assert_eq!(host.read("commands"), "");

    host.cluster.members[0].kill();
    for action in ["stop", "stop", "start", "start"] {
        assert_passes(&host.hook(action, "cairn"));
    }
    let kept: Vec<_> = fs::read_dir(host.cluster.data_dir(0)).unwrap().map(|it| it.unwrap().path()).collect();
    assert!(kept.len() == 1 && kept[0].join("member/snap/db").exists(), "{kept:?}");
    assert!(host.read("commands").ends_with("enable --now --no-block cairn\n"));
    let members = &host.cluster.members[0].initial_cluster;
    let added = format!(
        "2\"\nETCD_LOG_LEVEL=info\nETCD_INITIAL_CLUSTER='{members}'\nETCD_INITIAL_CLUSTER_STATE=existing\n"
    );
    assert!(host.read("cairn.env").ends_with(&added), "{}", host.read("cairn.env"));

    // The way back.
    assert_fails(&host.hook("check", "etcd"), "has no member");
    fs::create_dir(host.directory.join("new data/member")).unwrap();
    host.configure("etcd", "ETCD_DATA_DIR=forbidden");
    assert_fails(&host.hook("check", "etcd"), "cannot write to forbidden");
    host.configure("etcd", &tls);
    assert_fails(&host.hook("check", "etcd"), &format!("cannot read {key}"));
    host.allow(&key, 0o644);
    assert_passes(&host.hook("check", "etcd"));
}
