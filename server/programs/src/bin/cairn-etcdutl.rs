//! The `etcdutl` of the release tarball.

fn main() {
    cairn_ctl::etcdutl();
}
