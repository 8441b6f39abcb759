//! `cairnctl convert` on three hosts that keep their URLs.

use std::io::Write as _;
use std::path::Path;
use std::process::Command;

use cairn_client::proto::etcdserverpb as pb;
use cairn_e2e::ctl::{Tool, ctl, run, try_ctl};
use cairn_e2e::servers::Side;
use cairn_e2e::wait::{eventually, wait_until};
use cairn_harness::{Cluster, Hosts, Ports, Process, http, initial_cluster};

use super::site::enable_auth;
use crate::migration::lives::client::Client;
use crate::migration::release::Release;
use crate::migration::site::ROOT;

const FLAGS: [&str; 4] =
    ["--bcrypt-cost=4", "--strict-reconfig-check=false", "--heartbeat-interval=50", "--election-timeout=500"];

struct Site {
    cluster: Cluster,
    hosts: Hosts,
    /// The flag with the user, if authentication is on.
    user: String,
}

impl Site {
    fn start(etcd: &Path) -> Self {
        let cluster = Cluster::start(etcd, 3, &FLAGS).unwrap();
        std::fs::write(cluster.directory().join("login"), ROOT).unwrap();
        let hosts = Hosts::new(&cluster, &Side::Cairn.binary(), etcd, cairn_flags(&cluster)).unwrap();
        Self { cluster, hosts, user: String::new() }
    }

    fn command(&self, line: &str) -> Command {
        let endpoints = self.cluster.client_urls().join(",");
        let mut command = Tool::Cairnctl.command_at(&endpoints, &format!("{} {line}", self.user));
        command.current_dir(self.cluster.directory());
        command
    }

    fn ctl(&self, line: &str) -> Result<String, String> {
        run(&mut self.command(line)).into_result()
    }

    fn spawn_run(&self, flags: &str) -> Process {
        let mut command = self.command(&format!("convert run {flags}"));
        Process::spawn(command.arg(self.hosts.flag()), &self.cluster.directory().join("run.log")).unwrap()
    }

    /// Serves the hook of a `convert run` until that command has succeeded, and returns its output.
    fn complete(&mut self, mut command: Process) -> String {
        let status = cairn_harness::poll("convert run to end", || {
            self.hosts.serve(&mut self.cluster).unwrap();
            command.exit_status()
        });
        assert!(
            status.is_ok_and(|status| status.success()),
            "{}\n{}",
            command.log(),
            self.cluster.log_tails()
        );
        command.log()
    }

    /// Kills a `convert run` while its hook stops a member, and repeats it.
    fn run_with_interruption(&mut self) -> String {
        assert!(self.ctl("convert run").unwrap_err().contains("needs --exec"));
        assert!(self.ctl("convert run --exec=true").unwrap_err().contains("cairn --version"));
        let mut command = self.spawn_run("");
        command.wait_for("a request to stop", |_| self.hosts.has_request().then_some(())).unwrap();
        assert!(self.ctl("convert run --exec=true").unwrap_err().contains("is changing the cluster"));
        command.kill();

        let plan = run(&mut self.command("convert plan")).text();
        assert!(plan.contains("tolerate no failure") && plan.contains("A replacement is open"), "{plan}");
        let elsewhere = run(self.command("convert run").current_dir(self.cluster.directory().join("hosts")));
        assert!(elsewhere.stderr.contains("the cluster has 2 voters"), "{}", elsewhere.text());
        let mut command = self.spawn_run("");
        command.wait_for_log("Waiting for the command of an earlier run").unwrap();
        self.complete(command)
    }

    /// Returns the command for replacing the member at `index`.
    fn replacement(&self, index: usize) -> String {
        let member = &self.cluster.members[index];
        let id = Client::new(member.client_url()).must(pb::StatusRequest {}).header.unwrap().member_id;
        let (name, peer_url, client_url) = (&member.name, member.peer_url(), member.client_url());
        format!("convert replace {id:x} --name {name} --peer-urls {peer_url} --client-url {client_url}")
    }

    /// Follows the instructions of `convert replace`, and interrupts that command once.
    fn replace(&mut self, index: usize, binary: &Path) {
        let (line, log) = (self.replacement(index), self.cluster.directory().join("convert.log"));
        let other = self.replacement((index + 1) % 3);
        let start = || Process::spawn(&mut self.command(&line), &log).unwrap();
        start().wait_for_log("Removed member").unwrap();
        let elsewhere = tempfile::tempdir().unwrap();
        let second = run(self.command(&other).current_dir(&elsewhere)).text();
        assert!(second.contains("--voters 2") || second.contains("is a learner"), "{second}");
        let mut command = start();
        command.wait_for_log("ETCD_INITIAL_CLUSTER_STATE").unwrap();
        let printed = command.log();

        let cairn_flags = cairn_flags(&self.cluster);
        let member = &mut self.cluster.members[index];
        member.kill();
        std::fs::remove_dir_all(&member.data_dir).unwrap();
        let members = printed.lines().rev().find_map(|line| line.strip_prefix("ETCD_INITIAL_CLUSTER="));
        member.initial_cluster = members.unwrap().trim_matches('"').to_owned();
        (member.binary, member.existing, member.flags) =
            (binary.into(), true, FLAGS.map(String::from).into());
        if binary == Side::Cairn.binary() {
            member.flags.extend(cairn_flags);
        }
        member.spawn().unwrap();
        let is_done = command.wait_exit().is_ok_and(|status| status.success());
        assert!(is_done, "{}\n{}", command.log(), self.cluster.log_tails());
        assert!(self.ctl("get key --print-value-only").unwrap().contains("value"));
    }
}

fn cairn_flags(cluster: &Cluster) -> Vec<String> {
    let login = cluster.directory().join("login");
    vec!["--shadow-check-interval=200ms".into(), format!("--shadow-login-file={}", login.display())]
}

#[test]
fn a_waiting_replacement_logs_in_once() {
    let cluster = Cluster::start(&Release::installed().server, 1, &FLAGS).unwrap();
    let (url, ports) = (cluster.client_url(0), Ports::free());
    let id = Client::new(url.clone()).must(pb::StatusRequest {}).header.unwrap().member_id;
    let (peer_url, client_url) = (ports.peer_url(), ports.client_url());
    let line = format!(
        "--user={ROOT} convert replace {id:x} --name new --peer-urls {peer_url} --client-url {client_url}"
    );
    let log = cluster.directory().join("convert.log");
    let mut command =
        Process::spawn(Tool::Cairnctl.command_at(&url, &line).current_dir(cluster.directory()), &log)
            .unwrap();
    command.wait_for_log("Waiting for the new member to join").unwrap();

    let calls = |service: &str, method: &str| {
        let labels =
            format!(r#"grpc_method="{method}",grpc_service="etcdserverpb.{service}",grpc_type="unary""#);
        http::metric(&url, &format!("grpc_server_started_total{{{labels}}}")).unwrap()
    };
    let (logins, polls) = (calls("Auth", "Authenticate"), calls("Cluster", "MemberList"));
    wait_until("the command has polled", || calls("Cluster", "MemberList") >= polls + 3.0);
    assert!(logins > 0.0);
    assert_eq!(calls("Auth", "Authenticate"), logins);
    let refusal = try_ctl(&url, "convert plan").unwrap_err();
    assert!(refusal.contains("(unstarted)") && refusal.contains(&peer_url), "{refusal}");
}

#[test]
fn a_cluster_is_converted_returned_and_finished() {
    Release::all().iter().for_each(convert_return_and_finish);
}

#[test]
fn a_cluster_of_the_current_etcd_is_converted_returned_and_finished() {
    const SKIPPED: &str = "SKIPPED: the conversion from etcd 3.7, because CAIRN_ETCD_DIR is not set";
    match Release::current() {
        Some(release) => convert_return_and_finish(&release),
        // The test runner would hide the output of `eprintln!`.
        None => writeln!(std::io::stderr(), "{SKIPPED}").unwrap(),
    }
}

fn convert_return_and_finish(release: &Release) {
    let mut site = Site::start(&release.server);
    let (cairn, url) = (Side::Cairn.binary(), site.cluster.client_url(0));
    Client::new(url.clone()).must(pb::LeaseGrantRequest { id: 7, ttl: 3600 });
    ctl(&url, "put key value --lease=7");
    enable_auth(&url);
    site.user = format!("--user={ROOT}");
    if !release.has_strict_permissions() {
        assert!(site.ctl("convert plan").unwrap_err().contains("checks fewer permissions"));
        site.ctl("auth disable").unwrap();
        site.user.clear();
    }
    let plan = eventually("there is a plan", || site.ctl("convert plan").ok());
    assert!((0..3).any(|index| plan.contains(&site.replacement(index))), "{plan}");

    let mistyped =
        "convert replace 1 --name new --peer-urls http://127.0.0.1:1 --client-url http://127.0.0.1:2";
    assert!(site.ctl(mistyped).unwrap_err().contains("has no member 1"));

    site.replace(0, &cairn);
    let (previous, next) = (site.replacement(0), site.replacement(1));
    let recalled =
        format!("{} --{}", next.split_once(" --").unwrap().0, previous.split_once(" --").unwrap().1);
    assert!(site.ctl(&recalled).unwrap_err().contains("would only lose a voter"));
    assert!(site.ctl("convert finish").unwrap_err().contains("every member must run Cairn"));
    assert!(site.run_with_interruption().contains("The conversion is not finished"));
    let plan = run(&mut site.command("convert plan"));
    let way_back = format!("convert run --to etcd --endpoints={}", site.cluster.client_urls().join(","));
    assert!(plan.stderr.contains(&way_back), "{}", plan.text());
    // A script that runs the last line must not get the way back.
    let plan = plan.into_result().unwrap();
    assert!(plan.lines().last().unwrap().contains("convert finish"), "{plan}");
    // etcd gets its snapshot from Cairn.
    site.replace(1, &release.server);
    let hashes = |site: &Site| {
        let hash = |url| Client::new(url).must(pb::HashKvRequest { revision: 0 }).hash;
        site.cluster.client_urls().into_iter().map(hash).collect::<std::collections::BTreeSet<u32>>().len()
    };
    assert_eq!(hashes(&site), 1);
    let output = site.complete(site.spawn_run("--finish"));
    assert!(
        output.matches("Verified member").count() == 2 && output.contains("The conversion is finished."),
        "{output}"
    );
    for url in site.cluster.client_urls() {
        let status = try_ctl(&url, "convert status").unwrap_err();
        assert!(status.contains("the conversion is finished"), "{status}");
    }
    assert_eq!(site.ctl("convert finish").unwrap().trim(), "The conversion is finished.");
    assert!(site.ctl(&site.replacement(0)).unwrap_err().contains("not being converted"));

    site.cluster.kill_all();
    site.cluster.start_all().unwrap();
    let (ports, client) = (Ports::free(), Client::new(url.clone()));
    let _ = client.call(pb::MemberAddRequest { peer_ur_ls: vec![ports.peer_url()], is_learner: false });
    site.cluster.add_member(ports);
    site.cluster.members[3].initial_cluster = initial_cluster(&site.cluster.members);
    site.cluster.members[3].start().unwrap();
    wait_until("the members agree", || hashes(&site) == 1);
    assert_eq!(client.must(pb::LeaseTimeToLiveRequest { id: 7, keys: true }).keys, ["key"]);
    assert!(http::get(&format!("{url}/shadow")).is_err());
}

#[test]
fn a_cluster_with_separate_http_ports_is_converted_and_returned() {
    const SEPARATE: &str = "--listen-client-http-urls=http://127.0.0.1:0";
    for release in Release::all() {
        let etcd = &release.server;
        // Beside a release without the flag, only Cairn has a separate port.
        let has_flag = run(Command::new(etcd).arg("--help")).text().contains("--listen-client-http-urls");
        let flags: Vec<_> = FLAGS.into_iter().chain(has_flag.then_some(SEPARATE)).collect();
        let mut cluster = Cluster::new(etcd, &Ports::for_members(3), &flags).unwrap();
        cluster.spawn_all().unwrap();
        let mut own = vec!["--shadow-check-interval=200ms".to_owned()];
        own.extend((!has_flag).then(|| SEPARATE.to_owned()));
        let hosts = Hosts::new(&cluster, &Side::Cairn.binary(), etcd, own).unwrap();
        let mut site = Site { cluster, hosts, user: String::new() };
        wait_until("etcd serves", || site.ctl("endpoint health").is_ok());
        site.ctl("put key value").unwrap();

        let output = site.complete(site.spawn_run(""));
        // The second member has just been verified for its promotion.
        assert_eq!(output.matches("Verified member").count(), 1, "{output}");
        // All hosts are checked at first, and each later one again before its member leaves.
        assert_eq!(output.matches("Checking the host").count(), 3 + 2, "{output}");
        assert!(!output.contains("the request for a comparison failed"), "{output}");
        assert!(site.complete(site.spawn_run("--to etcd")).contains("All members run etcd."));
        assert!(site.ctl("get key").unwrap().contains("value"));
    }
}
