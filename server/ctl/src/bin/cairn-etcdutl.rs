//! The `etcdutl` of the release archive.

fn main() {
    cairn_ctl::etcdutl();
}
