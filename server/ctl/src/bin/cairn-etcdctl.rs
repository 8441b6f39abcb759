//! The `etcdctl` of the release archive.

fn main() {
    cairn_ctl::etcdctl();
}
