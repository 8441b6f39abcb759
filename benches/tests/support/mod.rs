//! Starts servers and runs small loads, for both test targets.

use std::path::Path;

use cairn_benches::load;
use cairn_benches::options::{Kind, LoadOptions};
use cairn_benches::report::Report;
use cairn_benches::security::Security;
use cairn_benches::testbed::Testbed;

/// The number of operations in each load.
pub(crate) const OPERATIONS: u64 = 200;

pub(crate) async fn start(binary: &Path, members: usize, security: Security) -> Testbed {
    let started = Testbed::start(binary, &std::env::temp_dir(), members, security).await;
    started.unwrap_or_else(|error| panic!("{security:?}: {error}"))
}

/// Returns the options of a small load without credentials.
pub(crate) fn options(testbed: &Testbed) -> LoadOptions {
    LoadOptions {
        endpoints: vec![testbed.endpoint()],
        conns: 3,
        clients: 7,
        keys: 50,
        total: Some(OPERATIONS),
        server_pids: testbed.pids(),
        ..LoadOptions::default()
    }
}

/// Runs a load and asserts that all its operations succeed.
pub(crate) async fn run(kind: Kind, options: &LoadOptions) -> Report {
    let report = load::run(kind, options).await.unwrap_or_else(|error| panic!("{kind:?}: {error}"));
    assert_eq!((report.operations, report.failures()), (OPERATIONS, 0), "{}", report.table());
    report
}
