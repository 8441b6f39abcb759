//! Cairn's command-line client.

fn main() {
    cairn_ctl::cairnctl();
}
