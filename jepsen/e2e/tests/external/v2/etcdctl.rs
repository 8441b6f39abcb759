//! `etcdctl` with `ETCDCTL_API=2`.

use super::run::Step::{self, Ctl};
use super::run::compare;

fn ctls(name: &'static str, lines: &[&'static str]) {
    compare(name, 1, &["--enable-v2=true"], &lines.iter().copied().map(Ctl).collect::<Vec<Step>>());
}

#[test]
fn key_commands() {
    ctls(
        "v2_etcdctl_keys",
        &[
            "set /e/a 1",
            "get /e/a",
            "get --quorum /e/a",
            "-o extended get /e/a",
            "-o json get /e/a",
            "mk /e/a 2",
            "mk /e/b 2",
            "mk --in-order /e/q x",
            "mkdir /e/d",
            "mkdir /e/d",
            "setdir /e/d",
            "setdir --ttl 100 /e/d2",
            "updatedir --ttl 50 /e/d",
            "updatedir /e/none",
            "update /e/a 3",
            "update /e/none 1",
            "set --swap-with-value 9 /e/a 4",
            "set --swap-with-value 3 /e/a 4",
            "set --swap-with-index 1 /e/a 5",
            "set --ttl 60 /e/t 1",
            "ls --sort /e",
            "ls --sort -p /e",
            "ls --sort -r /",
            "ls /none",
            "rm /e/a",
            "rm /e/a",
            "rm /e/d",
            "rm --dir /e/d",
            "rmdir /e/d2",
            "rmdir /e",
            "rm --with-value 1 /e/b",
            "rm --with-index 1 /e/b",
            "rm --recursive /e",
            "get /e",
            "get",
            "set /x",
            "member list",
            "cluster-health",
        ],
    );
}
