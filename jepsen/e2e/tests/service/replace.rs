//! `cairnctl member replace` and `--auto-promote`, with real members.

use std::process::{Command, Stdio};

use cairn_e2e::process::{Cluster, Ports, Side, cairnctl};

use super::run::{ctl, eventually};

#[test]
fn a_member_is_replaced_by_one_command() {
    let mut cluster = Cluster::start(Side::Ours, &[Ports::free(), Ports::free(), Ports::free()], &[]);
    let url = cluster.client_url(0);
    ctl(&url, "put key value");
    let new = Ports::free();
    let replace = || {
        let mut command = Command::new(cairnctl());
        command.args(["--endpoints", &url, "member", "replace", "m2", "m3"]);
        command.arg(format!("--peer-urls={}", new.peer_url()));
        command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().expect("cairnctl starts")
    };
    // Interrupted while it waits for the new member; the next one goes on.
    let mut first = replace();
    eventually("the learner is added", || ctl(&url, "member list").contains(&new.peer_url()).then_some(()));
    first.kill().expect("it waits");
    first.wait().expect("it has ended");
    let second = replace();
    cluster.join(new, false);
    let output = second.wait_with_output().expect("it ends");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let list = ctl(&url, "member list");
    assert_eq!(list.lines().count(), 3, "{list}");
    assert!(list.contains(", m3, ") && !list.contains(", m2, ") && !list.contains(", true"), "{list}");
    eventually("the new member serves", || {
        super::run::try_ctl(&new.client_url(), "get key").ok().filter(|got| got == "key\nvalue\n")
    });
}

#[test]
fn the_peer_url_of_another_member_is_refused() {
    let ports = [Ports::free(), Ports::free(), Ports::free()];
    let cluster = Cluster::start(Side::Ours, &ports, &[]);
    let url = cluster.client_url(0);
    let started = || ctl(&url, "member list").matches(", started, ").count();
    eventually("all members have started", || (started() == 3).then_some(()));
    let mut command = Command::new(cairnctl());
    command.args(["--endpoints", &url, "member", "replace", "m2", "m3", "--peer-urls", &ports[1].peer_url()]);
    let output = command.output().expect("cairnctl runs");
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && error.contains("belongs to member m1"), "{error}");
    assert_eq!(started(), 3);
}

#[test]
fn learners_are_promoted_without_being_asked() {
    let flags = ["--auto-promote".to_owned()];
    let mut cluster = Cluster::start(Side::Ours, &[Ports::free()], &flags);
    let url = cluster.client_url(0);
    let new = Ports::free();
    ctl(&url, &format!("member add m1 --learner --peer-urls={}", new.peer_url()));
    cluster.join(new, false);
    eventually("both vote", || {
        let list = ctl(&url, "member list");
        (list.matches(", started, ").count() == 2 && !list.contains(", true")).then_some(())
    });
}

#[test]
fn the_only_member_is_replaced() {
    let mut cluster = Cluster::start(Side::Ours, &[Ports::free()], &[]);
    let (url, new) = (cluster.client_url(0), Ports::free());
    ctl(&url, "put key value");
    let (endpoint, line) = (url.clone(), format!("member replace m0 m1 --peer-urls={}", new.peer_url()));
    let replace = std::thread::spawn(move || super::run::ours(&endpoint, &line));
    eventually("the learner is added", || ctl(&url, "member list").contains(&new.peer_url()).then_some(()));
    cluster.join(new, false);
    assert!(replace.join().unwrap().ends_with("is replaced by m1\n"));
    let read = eventually("the new member serves", || super::run::try_ctl(&new.client_url(), "get key").ok());
    assert_eq!(read, "key\nvalue\n");
    assert_eq!(ctl(&new.client_url(), "member list").lines().count(), 1);
}
