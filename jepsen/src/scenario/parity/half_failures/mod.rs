//! Measures how Cairn and etcd serve a client while a process, a link or a disk fails without a crash.

pub(super) mod case;
mod medians;
mod run;

use std::num::NonZeroU16;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_harness::figures::Figures;
use cairn_harness::{Binary, Result};

use self::case::Case;
use self::medians::Medians;
use self::run::Sample;
use super::limits::Measurement;
use crate::testbed::{Testbed, sandbox};
use crate::{control, report};

const RUNS: u32 = 10;
/// The least time for which the client runs before the fault.
const WARM_UP: Duration = Duration::from_secs(1);
const FAULT_TIME: Duration = Duration::from_secs(12);

/// Runs a fault several times on both servers at once, so that they see the same host.
pub(super) async fn measure(case: Case, servers: [&Binary; 2], logs: &Path) -> Result<Measurement> {
    let mut samples = [Vec::new(), Vec::new()];
    for number in 0..RUNS {
        // The runs' faults start at evenly spaced times between two renewals.
        let warm_up = WARM_UP + run::TTL / 3 * number / RUNS;
        let runs = servers
            .map(|it| run_once(it.clone(), case, warm_up, logs.join(format!("{}.{number}", it.label()))));
        for (samples, sample) in
            samples.iter_mut().zip(sandbox::in_parallel(NonZeroU16::MAX, runs.into_iter()).await?)
        {
            samples.push(sample?);
        }
    }
    let [cairn, etcd] = samples.map(|samples| Medians::of(&samples));
    Ok(Measurement {
        candidate: cairn.to_string(),
        etcd: Some(etcd.to_string()),
        misses: cairn.misses(&etcd, case),
    })
}

/// Performs a run, and leaves its report and the members' logs in `logs`.
async fn run_once(server: Binary, case: Case, warm_up: Duration, logs: PathBuf) -> Result<Sample> {
    let (mut sample, path) = (None, logs.join("report.html"));
    let scenario = async {
        let measure = async move |testbed: &mut Testbed| {
            let sample = run::measure(testbed, case, warm_up, FAULT_TIME).await?;
            control::copy_logs(testbed.cluster(), &logs)?;
            Ok(sample)
        };
        sample = Some(Testbed::run(&server, case.members(), &[], measure).await?);
        Ok(Figures::default())
    };
    report::record(scenario, &format!("cairn-jepsen parity --only gap.{case}"), &path).await?;
    Ok(sample.expect("a run that passes has a sample"))
}
