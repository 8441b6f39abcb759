//! The `etcdctl` of the release tarball.

fn main() {
    cairn_ctl::etcdctl();
}
