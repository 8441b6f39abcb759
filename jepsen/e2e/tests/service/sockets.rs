//! Unix sockets, with and without TLS, between members and from the client.

use cairn_e2e::process::{Program, Side};

use super::run::ours;

#[test]
fn a_member_joins_and_serves_over_unix_sockets() {
    for scheme in ["unix", "unixs"] {
        let folder = tempfile::tempdir().unwrap();
        let start = |number: u8, cluster: &str, state: &str| {
            let (client, peer) = (format!("{scheme}://client:{number}"), format!("{scheme}://peer:{number}"));
            let line = format!(
                "--name=m{number} --listen-client-urls={client} --advertise-client-urls={client} --auto-tls \
                 --listen-peer-urls={peer} --initial-advertise-peer-urls={peer} --peer-auto-tls \
                 --initial-cluster={cluster} --initial-cluster-state={state}"
            );
            let args: Vec<&str> = line.split(' ').collect();
            Program::start(&Side::Ours.binary(), folder.path(), &format!("m{number}"), &args)
        };
        let ctl = |number: u8, line: &str| {
            let endpoint = format!("{scheme}:{}/client:{number}", folder.path().display());
            ours(&endpoint, &format!("{line} --insecure-skip-tls-verify --command-timeout=30s"))
        };
        let _first = start(1, &format!("m1={scheme}://peer:1"), "new");
        // Reads are retried until the member has a leader.
        ctl(1, "get key");
        ctl(1, "put key value");
        ctl(1, &format!("member add m2 --peer-urls={scheme}://peer:2"));
        let _second = start(2, &format!("m1={scheme}://peer:1,m2={scheme}://peer:2"), "existing");
        assert_eq!(ctl(2, "get key"), "key\nvalue\n");
    }
}
