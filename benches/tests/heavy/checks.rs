//! The checks that several modules run, on Cairn and on etcd.

use std::path::Path;

use cairn_benches::compare::{CompareOptions, compare};
use cairn_benches::load;
use cairn_benches::options::{Consistency, HttpCall, Kind, LoadOptions};
use cairn_benches::security::Security;
use cairn_harness::programs::cairn;
use clap::{Args, Command};
use tokio::sync::Mutex;

use crate::support::{options, run, start};

/// Serializes the tests, because the scenarios measure latencies.
pub(crate) static MACHINE: Mutex<()> = Mutex::const_new(());

/// Runs the loads of the HTTP/1.1 rows of `compare`.
pub(crate) async fn check_http_loads(binary: &Path) {
    let testbed = start(binary, 1, Security::OpenWithV2).await;
    for call in [HttpCall::V2Get, HttpCall::V2Set, HttpCall::JsonRange, HttpCall::JsonPut] {
        run(Kind::Http(call), &options(&testbed)).await;
    }
}

/// Runs the loads of the TLS and authentication rows of `compare`.
pub(crate) async fn check_loads_with_credentials(binary: &Path) {
    for security in [Security::Certificates, Security::Users] {
        let testbed = start(binary, 1, security).await;
        let anonymous = options(&testbed);
        assert!(
            load::run(Kind::Put, &anonymous).await.is_err(),
            "{security:?}: an anonymous client was accepted"
        );
        let options = LoadOptions { access: testbed.access.clone(), ..anonymous };
        for kind in [Kind::Put, Kind::Range { consistency: Consistency::L, rows: 1 }, Kind::Connect] {
            run(kind, &options).await;
        }
    }
}

pub(crate) fn parse<T: Args>(flags: &str) -> T {
    let command = T::augment_args(Command::new("test").no_binary_name(true));
    T::from_arg_matches(&command.get_matches_from(flags.split(' '))).expect("valid flags")
}

/// Runs one round of `compare` with Cairn as both servers, asserts that no run fails, and returns the table.
pub(crate) async fn compare_cairn(flags: &str) -> String {
    let cairn = cairn().expect("the server is built");
    let options = CompareOptions {
        etcd: cairn.clone(),
        etcd_v2: cairn.clone(),
        cairn,
        rounds: 1,
        repeats: 0,
        ..parse(flags)
    };
    let outcome = compare(&options, |_| ()).await.expect("the rows exist");
    assert_eq!(outcome.failed_runs(), 0, "{}", outcome.table());
    outcome.table()
}
