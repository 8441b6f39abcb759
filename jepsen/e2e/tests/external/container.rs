//! The server as process 1 of a PID namespace, as in a container.

use std::fs;

use cairn_e2e::ctl::output;
use cairn_e2e::servers::Side;
use cairn_e2e::wait::wait_until;
use cairn_harness::{Cluster, Ports, Signal, programs};

/// Returns the ID and name of each child of a process.
fn children(parent: u32) -> Vec<(u32, String)> {
    let stat = |entry: fs::DirEntry| {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        let text = fs::read_to_string(entry.path().join("stat")).ok()?;
        // The name in parentheses may contain any character.
        let (name, rest) = text.split_once('(')?.1.rsplit_once(')')?;
        (rest.split_whitespace().nth(1)? == parent.to_string()).then(|| (pid, name.to_owned()))
    };
    fs::read_dir("/proc").unwrap().flatten().filter_map(stat).collect()
}

#[test]
fn process_1_reaps_orphans_and_exits_cleanly() {
    let mut cluster = Cluster::new(&Side::Cairn.binary(), &[Ports::free()], &[]).unwrap();
    let member = &mut cluster.members[0];
    member.wrapper = ["unshare", "--user", "--map-root-user", "--pid", "--fork", "--kill-child"]
        .map(String::from)
        .to_vec();
    member.start().unwrap();
    let (init, _) = children(member.process().pid()).remove(0);

    let mut enter = programs::command("nsenter");
    enter.args(["--target", &init.to_string(), "--user", "--pid", "--preserve-credentials"]);
    // The orphan must not inherit the output pipes, or reading them would wait for it.
    output(enter.args(["sh", "-c", "sleep 2 >/dev/null 2>&1 & exit 0"]));
    let has_orphan = || children(init).iter().any(|(_, name)| name == "sleep");
    wait_until("the orphan is adopted", has_orphan);
    wait_until("the orphan is reaped", || !has_orphan());

    cairn_harness::signal(init, Signal::TERM);
    assert_eq!(member.process().wait_exit().unwrap().code(), Some(0), "{}", member.log());
}
