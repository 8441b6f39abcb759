//! Helpers for the standalone and the external tests.

use cairn_harness::figures::Figures;
use cairn_harness::{Binary, Result, TIMEOUT};
use cairn_jepsen::scenario::Running;
use cairn_jepsen::{control, report};

/// The limit of every other wait, which only detects a hang.
pub(crate) const TIMEOUT_MS: u64 = TIMEOUT.as_millis() as u64;

/// Returns the server under test.
pub(crate) fn binary() -> Binary {
    Binary::under_test().expect("the server under test runs")
}

/// Prints a scenario's figures, or panics with its error.
pub(crate) fn passes(outcome: Result<Figures>) {
    println!("{}", outcome.expect("the scenario passes"));
}

/// Starts three members of `binary`, runs the `running` scenario on them and checks its report.
pub(crate) async fn check_running_cluster(binary: &Binary) {
    let cluster = control::start_cluster(binary, 3, &[]).expect("the cluster starts");
    let path = cluster.directory().join("running.html");
    let scenario = Running { endpoints: cluster.client_urls(), seconds: 2, writers: 4, seed: 1 };
    passes(report::record(scenario.run(), "running", &path).await);
    let page = std::fs::read_to_string(path).expect("the report was written");
    assert!(page.contains("\"checker\":\"durability of acknowledged writes\""));
    assert!(!page.contains("\"holds\":false"));
}
