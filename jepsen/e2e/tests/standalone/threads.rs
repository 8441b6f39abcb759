//! The threads that serve connections leave the disk to other threads, so that a stalled disk does not block them.

use std::fs;

use cairn_e2e::servers::Side;
use cairn_harness::block_on;
use cairn_harness::random_text;

const PUTS: usize = 50;
const VALUE_BYTES: usize = 10_000;

#[test]
fn the_log_thread_writes_even_a_lone_put_to_a_fast_disk() {
    let cluster = Side::Cairn.start(1, &["--unsafe-no-fsync"]);
    block_on(async {
        let (client, value) = (cluster.client(0), random_text(VALUE_BYTES));
        for _ in 0..PUTS {
            client.put("key", &value).await.ok().unwrap();
        }
    });
    let pid = cluster.members[0].pid().unwrap();
    assert!(written_bytes(pid, "log") >= PUTS * VALUE_BYTES);
    // The responses count too.
    assert!(written_bytes(pid, "clients") < PUTS * VALUE_BYTES / 10);
}

/// Returns the bytes that the threads whose names start with `prefix` have written to files and sockets.
fn written_bytes(pid: u32, prefix: &str) -> usize {
    let of_thread = |thread: fs::DirEntry| {
        let read = |name| fs::read_to_string(thread.path().join(name)).ok();
        read("comm").filter(|name| name.starts_with(prefix))?;
        read("io")?.lines().find_map(|line| line.strip_prefix("wchar: "))?.parse::<usize>().ok()
    };
    fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten().filter_map(of_thread).sum()
}
