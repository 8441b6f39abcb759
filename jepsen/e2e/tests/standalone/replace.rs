//! `cairnctl member replace` and `--auto-promote`, with real members.

use cairn_e2e::ctl::{Tool, ctl, try_ctl};
use cairn_e2e::servers::Side;
use cairn_e2e::wait::eventually;
use cairn_harness::{Ports, Process};

#[test]
fn a_member_is_replaced_by_one_command() {
    let mut cluster = Side::Cairn.start(3, &[]);
    let url = cluster.client_url(0);
    ctl(&url, "put key value");
    let new = Ports::free();
    let log = cluster.directory().join("cairnctl.log");
    let replace = || {
        let line = format!("member replace m2 m3 --peer-urls={}", new.peer_url());
        Process::spawn(&mut Tool::Cairnctl.command_at(&url, &line), &log).unwrap()
    };
    // The first command is killed while it waits for the new member, and the second resumes the replacement.
    let mut first = replace();
    eventually("the learner is added", || ctl(&url, "member list").contains(&new.peer_url()).then_some(()));
    first.kill();
    let mut second = replace();
    cluster.add_member(new).spawn().unwrap();
    assert!(second.wait_exit().unwrap().success(), "{}", second.log());

    let list = ctl(&url, "member list");
    assert_eq!(list.lines().count(), 3, "{list}");
    assert!(list.contains(", m3, ") && !list.contains(", m2, ") && !list.contains(", true"), "{list}");
    eventually("the new member serves", || {
        try_ctl(&new.client_url(), "get key").ok().filter(|got| got == "key\nvalue\n")
    });
}

#[test]
fn the_peer_url_of_another_member_is_refused() {
    let ports = [Ports::free(), Ports::free(), Ports::free()];
    let cluster = Side::Cairn.start_on(&ports, &[]);
    let url = cluster.client_url(0);
    let started = || ctl(&url, "member list").matches(", started, ").count();
    eventually("all members have started", || (started() == 3).then_some(()));
    let error =
        try_ctl(&url, &format!("member replace m2 m3 --peer-urls={}", ports[1].peer_url())).unwrap_err();
    assert!(error.contains("belongs to member m1"), "{error}");
    assert_eq!(started(), 3);
}

#[test]
fn a_repeated_command_does_not_remove_the_new_member() {
    let mut cluster = Side::Cairn.start(1, &[]);
    let (url, new) = (cluster.client_url(0), Ports::free());
    ctl(&url, &format!("member add m1 --learner --peer-urls={}", new.peer_url()));
    cluster.add_member(new).spawn().unwrap();
    eventually("the learner has started", || ctl(&url, "member list").contains(", m1, ").then_some(()));
    let error = try_ctl(&url, &format!("member replace m1 m1 --peer-urls={}", new.peer_url())).unwrap_err();
    assert!(error.contains("member promote") && ctl(&url, "member list").contains(", m1, "), "{error}");
}

#[test]
fn learners_are_promoted_automatically() {
    let mut cluster = Side::Cairn.start(1, &["--auto-promote"]);
    let url = cluster.client_url(0);
    let new = Ports::free();
    ctl(&url, &format!("member add m1 --learner --peer-urls={}", new.peer_url()));
    cluster.add_member(new).spawn().unwrap();
    eventually("both members vote", || {
        let list = ctl(&url, "member list");
        (list.matches(", started, ").count() == 2 && !list.contains(", true")).then_some(())
    });
}

#[test]
fn the_only_member_is_replaced() {
    let mut cluster = Side::Cairn.start(1, &[]);
    let (url, new) = (cluster.client_url(0), Ports::free());
    ctl(&url, "put key value");
    let (endpoint, line) = (url.clone(), format!("member replace m0 m1 --peer-urls={}", new.peer_url()));
    let replace = std::thread::spawn(move || ctl(&endpoint, &line));
    eventually("the learner is added", || ctl(&url, "member list").contains(&new.peer_url()).then_some(()));
    cluster.add_member(new).spawn().unwrap();
    assert!(replace.join().unwrap().ends_with("is replaced by m1\n"));
    let read = eventually("the new member serves", || try_ctl(&new.client_url(), "get key").ok());
    assert_eq!(read, "key\nvalue\n");
    assert_eq!(ctl(&new.client_url(), "member list").lines().count(), 1);
}
