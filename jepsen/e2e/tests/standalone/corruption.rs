//! Corruption checks. A member whose data differs from its peers' refuses to start if the initial check is
//! enabled; otherwise the leader raises an alarm for it. Members that agree or are unreachable raise no
//! alarm.

use std::path::Path;

use cairn_core::backend::tree::{TreeBackend, TreeOptions};
use cairn_core::backend::{Backend, Batch, Table};
use cairn_datadir::backend_file::BackendFile;
use cairn_e2e::ctl::{ctl, try_ctl};
use cairn_e2e::servers::Side;
use cairn_e2e::wait::{eventually, wait_until};
use cairn_harness::Member;

/// Kills a member after a defragmentation, which flushes all applied entries to its database.
fn flush_and_kill(member: &mut Member) {
    // After a linearizable read, the member has applied every acknowledged write.
    ctl(&member.client_url(), "get key");
    ctl(&member.client_url(), "defrag");
    member.kill();
}

fn await_corrupt_alarm(url: &str) -> String {
    eventually("the alarm is raised", || {
        try_ctl(url, "alarm list").ok().filter(|alarms| alarms.contains("CORRUPT"))
    })
}

/// Flips a bit in the first history row of a stopped member.
fn damage(data: &Path) {
    let (storage, _) = BackendFile::open(&data.join("member/snap/db")).unwrap();
    let backend = TreeBackend::open(storage, TreeOptions::default()).unwrap();
    let view = backend.view().unwrap();
    let all = (std::ops::Bound::Unbounded, std::ops::Bound::Unbounded);
    let (key, row) = view.range(Table::History, all.0, all.1).unwrap().next().unwrap().unwrap();
    let mut row = row.to_vec();
    *row.last_mut().unwrap() ^= 1;
    backend.commit(&Batch { changes: vec![(Table::History, key, Some(row.into()))] }).unwrap();
}

#[test]
fn a_corrupt_member_is_detected() {
    let flags = [
        "--corrupt-check-time=200ms",
        "--feature-gates=CompactHashCheck=true",
        "--compact-hash-check-time=200ms",
    ];
    let mut cluster = Side::Cairn.start(3, &flags);
    let url = cluster.client_url(0);
    eventually("a put succeeds", || try_ctl(&url, "put key value").ok());

    // No alarm is raised while the members agree, even if one is down.
    ctl(&url, "put key again");
    let checked = |members: &[Member], peers: usize| {
        members.iter().any(|member| member.log().contains(&format!(r#""number-of-peers-checked":{peers}"#)))
    };
    wait_until("all members are compared", || checked(&cluster.members, 2));
    flush_and_kill(&mut cluster.members[2]);
    wait_until("the remaining members are compared", || checked(&cluster.members[..2], 1));
    assert_eq!(ctl(&url, "alarm list"), "");

    let victim = &mut cluster.members[2];
    damage(&victim.data_dir);
    victim.flags.clear();
    let status = victim.spawn_with(&["--experimental-initial-corrupt-check"]).unwrap().wait_exit().unwrap();
    assert_eq!(status.code(), Some(1));
    let log = victim.log();
    assert!(log.contains("found different hash values from remote peer"), "{log}");
    assert!(log.contains("found data inconsistency with peers"), "{log}");
    assert_eq!(ctl(&url, "alarm list"), "");

    victim.spawn().unwrap();
    let alarms = await_corrupt_alarm(&url);
    assert_eq!(alarms.lines().count(), 1, "{alarms}");
    let refusal = try_ctl(&url, "put key value").unwrap_err();
    assert!(refusal.contains("etcdserver: corrupt cluster"), "{refusal}");
    let reported: u64 = alarms.trim_start_matches("memberID:").split(' ').next().unwrap().parse().unwrap();
    let members = ctl(&url, "member list");
    let line = members.lines().find(|line| line.starts_with(&format!("{reported:x},"))).unwrap();
    assert!(line.contains(&victim.peer_url()), "the alarm is for {line}");
}

#[test]
fn a_diverged_member_is_detected_with_default_flags() {
    // The member has either missed changes at the same log index, or has a different value at the same
    // revision.
    let lose_revisions = |data: &Path| {
        let (storage, _) = BackendFile::open(&data.join("member/snap/db")).unwrap();
        let row =
            (Table::Meta, cairn_core::mvcc::META_REVISION.into(), Some(2_i64.to_be_bytes().to_vec().into()));
        TreeBackend::open(storage, TreeOptions::default())
            .unwrap()
            .commit(&Batch { changes: vec![row] })
            .unwrap();
    };
    for (diverge, message) in [(lose_revisions as fn(&Path), "revisions differ"), (damage, "hashes differ")] {
        let mut cluster = Side::Cairn.start(3, &[]);
        for member in &mut cluster.members {
            eventually("a put succeeds", || try_ctl(&member.client_url(), "put key value").ok());
            member.process().wait_for_log("keys match").unwrap();
        }
        let (url, victim) = (cluster.client_url(0), &mut cluster.members[2]);
        flush_and_kill(victim);
        diverge(&victim.data_dir);
        victim.spawn().unwrap();
        await_corrupt_alarm(&url);
        victim.process().wait_for_log(message).unwrap();
    }
}

/// When all members start at once, none can respond to the initial check, and all must start anyway.
#[test]
fn the_initial_check_does_not_block_a_full_cluster_restart() {
    let mut cluster = Side::Cairn.start(3, &["--feature-gates=InitialCorruptCheck=true"]);
    eventually("a put succeeds", || try_ctl(&cluster.client_url(0), "put key value").ok());
    cluster.kill_all();
    cluster.start_all().unwrap();
    assert!(cluster.members[0].log().contains("initial corruption checking passed; no corruption"));
}
