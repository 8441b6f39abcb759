//! The checks that several modules run, on Cairn and on etcd.

use std::path::Path;

use cairn_benches::load;
use cairn_benches::options::{Consistency, HttpCall, Kind, LoadOptions};
use cairn_benches::security::Security;
use cairn_benches::table::{TableOptions, table};
use cairn_harness::Binary;
use clap::Args;
use tokio::sync::Mutex;

use crate::support::{options, run, start};

/// Serializes the tests, because the scenarios measure latencies.
pub(crate) static MACHINE: Mutex<()> = Mutex::const_new(());

/// Runs the loads of the HTTP/1.1 rows of `table`.
pub(crate) async fn check_http_loads(binary: &Path) {
    let testbed = start(binary, 1, Security::OpenWithV2).await;
    for call in [HttpCall::V2Get, HttpCall::V2Set, HttpCall::JsonRange, HttpCall::JsonPut] {
        run(Kind::Http(call), &options(&testbed)).await;
    }
}

/// Runs the loads of the TLS and authentication rows of `table`.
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
    cairn_benches::options::parse(&Vec::from_iter(flags.split(' ')))
}

/// Runs one round of `table` with Cairn as both servers, asserts that no run fails, and returns the table.
pub(crate) async fn compare_cairn(flags: &str) -> String {
    let cairn = Binary::under_test().expect("the server is built");
    let options = TableOptions { etcd: vec![cairn.path.clone()], ..parse(&format!("--rounds 1 {flags}")) };
    let outcome = table(&options, &cairn, |_| ()).await.expect("the rows exist");
    assert_eq!(outcome.failed_runs(), 0, "{}", outcome.table());
    outcome.table()
}
