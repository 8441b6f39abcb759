//! Snapshot files move between etcd and Cairn.

use std::fs;

use cairn_e2e::ctl::{Tool, ctl_with_input, output, restore_command, run};
use cairn_e2e::servers::Side;
use cairn_harness::{Member, Ports};

#[test]
fn cairn_restores_a_snapshot_of_etcd() {
    let source = Side::Etcd.start(1, &[]);
    let etcd = source.client_url(0);
    let etcdctl = |url: &str, line: &str| Tool::Etcdctl.run(url, line);
    for round in 0..3 {
        for key in ["a", "b", "c"] {
            etcdctl(&etcd, &format!("put {key} {key}{round}"));
        }
    }
    etcdctl(&etcd, "del b");
    let lease = etcdctl(&etcd, "lease grant 3600").split(' ').nth(1).unwrap().to_owned();
    etcdctl(&etcd, &format!("put leased x --lease={lease}"));
    etcdctl(&etcd, "compaction 5");
    let file = source.directory().join("snapshot.db");
    etcdctl(&etcd, &format!("snapshot save {}", file.display()));
    for format in ["simple", "table", "json", "fields"] {
        let line = format!("snapshot status {} -w {format}", file.display());
        assert_eq!(
            run(&mut Tool::Cairnctl.command(&line)),
            run(&mut Tool::Etcdctl.command(&line)),
            "{format}"
        );
    }

    let mut member = Member::new(&Side::Cairn.binary(), source.directory(), "restored", Ports::free());
    let restore = |file| run(&mut restore_command(Tool::Cairnctl.binary(), file, &member)).text();
    // A truncated file must leave nothing behind.
    let (truncated, bytes) = (source.directory().join("truncated.db"), fs::read(&file).unwrap());
    fs::write(&truncated, &bytes[..bytes.len() / 2]).unwrap();
    assert!(restore(&truncated).contains("Error:"));
    assert!(!member.data_dir.exists());
    let restored = restore(&file);
    assert!(restored.contains("restored snapshot: 3 keys, 1 leases"), "{restored}");

    member.start().unwrap();
    let cairn = member.client_url();
    for revision in [0, 5, 9] {
        let [ours, theirs] = [&cairn, &etcd].map(|url| {
            let json = etcdctl(url, &format!("get '' --from-key -w json --rev={revision}"));
            json.split_once("\"kvs\"").unwrap().1.to_owned()
        });
        assert_eq!(ours, theirs, "at revision {revision}");
    }
    assert!(etcdctl(&cairn, &format!("lease timetolive {lease} --keys")).contains("attached keys([leased])"));
}

/// When etcdctl 3.4 dials a single endpoint, it sends that endpoint as the `:authority`, including its scheme.
#[test]
fn etcdctl_saves_a_snapshot_from_an_endpoint_with_or_without_a_scheme() {
    let cluster = Side::Cairn.start(1, &[]);
    let url = cluster.client_url(0);
    // The snapshot is then a stream of several large messages.
    ctl_with_input(&url, "put large", &"v".repeat(1 << 20));
    let file = cluster.directory().join("snapshot.db").display().to_string();
    for endpoint in [&url, url.trim_start_matches("http://")] {
        let status = Tool::Etcdctl.run(endpoint, "endpoint status");
        assert!(status.starts_with(&format!("{endpoint}, ")), "{status}");
        Tool::Etcdctl.run(endpoint, &format!("snapshot save {file}"));
        let status = output(&mut Tool::Etcdctl.command(&format!("snapshot status {file} -w json")));
        assert!(status.contains("\"revision\":2,"), "{status}");
        fs::remove_file(&file).unwrap();
    }
}

#[test]
fn etcd_restores_a_snapshot_of_compressed_values_with_the_same_hash() {
    let cluster = Side::Cairn.start(1, &[]);
    let (url, file) = (cluster.client_url(0), cluster.directory().join("snapshot.db"));
    (1..5).for_each(|round| {
        ctl_with_input(&url, &format!("put k{}", round % 2), &"value".repeat(round * 1000))
    });
    Tool::Etcdctl.run(&url, &format!("snapshot save {}", file.display()));
    let mut etcd = Member::new(&Side::Etcd.binary(), cluster.directory(), "etcd", Ports::free());
    output(&mut restore_command(Tool::Etcdctl.binary(), &file, &etcd));
    etcd.start().unwrap();
    let [ours, theirs] = [url, etcd.client_url()].map(|url| {
        (
            Tool::Etcdctl.run(&url, "endpoint hashkv").replace(&url, ""),
            Tool::Etcdctl.run(&url, "get k --prefix"),
        )
    });
    assert!(ours == theirs, "{} and {}", ours.0, theirs.0);
}
