//! The transcript of `etcdctl check perf`, which loads both servers.

use cairn_e2e::script::{Step, ctl, script};
use cairn_e2e::transcript::compare_concurrently;

/// Takes a minute. Only the shape of the output is compared, because the numbers and the verdict depend on
/// the machine.
#[test]
fn check_perf() {
    let verdict: Step = ctl("check perf --load=s --prefix=perf/")
        .replace(r"(?s)^.*?((PASS|FAIL): )", "$1")
        .replace(r"(PASS|FAIL): Throughput (is|too low:) .*", "Throughput <verdict>")
        .replace(
            r"(PASS|FAIL): Slowest request took .*|Slowest request took too long: .*",
            "Slowest <verdict>",
        )
        .replace(r"(PASS|FAIL): Stddev .*|Stddev too high: .*", "Stddev <verdict>")
        .replace(r"(?m)^(PASS|FAIL)$", "<verdict>")
        .exit_unchecked();
    let steps = vec![ctl("check perf --load=unknown"), verdict, ctl("get perf/ --prefix --limit=1")];
    compare_concurrently(&script("check_perf", steps));
}
