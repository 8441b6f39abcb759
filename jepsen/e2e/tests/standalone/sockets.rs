//! Unix sockets for peers and clients, with and without TLS.

use cairn_e2e::ctl::ctl;
use cairn_e2e::servers::Side;

#[test]
fn a_member_joins_and_serves_over_unix_sockets() {
    for scheme in ["unix", "unixs"] {
        let directory = tempfile::tempdir().unwrap();
        let start = |number: u8, cluster: &str, state: &str| {
            let (client, peer) = (format!("{scheme}://client:{number}"), format!("{scheme}://peer:{number}"));
            let line = format!(
                "--name=m{number} --listen-client-urls={client} --advertise-client-urls={client} --auto-tls \
                 --listen-peer-urls={peer} --initial-advertise-peer-urls={peer} --peer-auto-tls \
                 --initial-cluster={cluster} --initial-cluster-state={state}"
            );
            Side::Cairn.spawn(directory.path(), &format!("m{number}"), &line)
        };
        let ctl_at = |number: u8, line: &str| {
            let endpoint = format!("{scheme}:{}/client:{number}", directory.path().display());
            ctl(&endpoint, &format!("{line} --insecure-skip-tls-verify --command-timeout=30s"))
        };
        let _first = start(1, &format!("m1={scheme}://peer:1"), "new");
        // Reads are retried until the member has a leader.
        ctl_at(1, "get key");
        ctl_at(1, "put key value");
        ctl_at(1, &format!("member add m2 --peer-urls={scheme}://peer:2"));
        let _second = start(2, &format!("m1={scheme}://peer:1,m2={scheme}://peer:2"), "existing");
        assert_eq!(ctl_at(2, "get key"), "key\nvalue\n");
    }
}
