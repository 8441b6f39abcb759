//! Clusters on slow, partly silent and IPv6-only networks. `hosts.py` builds the network, and `scenarios.py` has the tests.

use cairn_e2e::ctl::{Tool, output};
use cairn_e2e::servers::Side;
use cairn_harness::programs;

fn run(scenario: &str) {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("hosts.py"), include_str!("hosts.py")).unwrap();
    std::fs::write(directory.path().join("scenarios.py"), include_str!("scenarios.py")).unwrap();
    let mut command = programs::command("unshare");
    command.args(["--map-root-user", "--mount-proc", "--net", "--pid", "--fork", "--kill-child"]);
    command.args(["python3", "scenarios.py", scenario]);
    output(
        command
            .env("SERVER", Side::Cairn.binary())
            .env("CTL", Tool::Cairnctl.binary())
            .current_dir(&directory),
    );
}

macro_rules! scenarios {
    ($($name:ident,)*) => {$(
        #[test]
        fn $name() {
            run(stringify!($name));
        }
    )*};
}

scenarios! {
    slow_lookups,
    slow_lookups_of_certificate_names,
    slow_lookups_and_a_wiped_first_member,
    a_silent_first_address,
    only_ipv6,
    long_round_trips_with_tls,
}
