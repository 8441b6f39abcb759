//! The rows with client authentication: mutual TLS, and users with roles.
//!
//! Both servers get the same kind of certificate (ECDSA P-256) and the same user, whose role covers only the
//! load's keys.

use super::loads::{LINEARIZABLE, Sample, Target, cpu_us};
use crate::error::BenchError;
use crate::options::{Kind, LoadOptions};
use crate::security::Security;
use crate::testbed::Testbed;

async fn start(target: Target<'_>, security: Security) -> Result<Testbed, BenchError> {
    Testbed::start(target.binary, target.parent, 1, security).await
}

pub(super) async fn put(target: Target<'_>, security: Security) -> Result<Sample, BenchError> {
    let testbed = start(target, security).await?;
    let load = target.load(&testbed, 100, 1000);
    target.warm_up(&load).await?;
    let (report, columns) = target.measure(Kind::Put, &load).await?;
    Ok(Sample { values: vec![cpu_us(&report), report.throughput], loads: vec![("put", columns)] })
}

pub(super) async fn get(target: Target<'_>, security: Security) -> Result<Sample, BenchError> {
    let testbed = start(target, security).await?;
    let load = LoadOptions { keys: 100, ..target.load(&testbed, 100, 1000) };
    let (report, columns) = target.measure(LINEARIZABLE, &load).await?;
    Ok(Sample { values: vec![cpu_us(&report), report.throughput], loads: vec![("get", columns)] })
}

pub(super) async fn connections(target: Target<'_>) -> Result<Sample, BenchError> {
    let testbed = start(target, Security::Certificates).await?;
    let load = target.load(&testbed, 10, 10);
    let (report, columns) = target.measure(Kind::Connect, &load).await?;
    Ok(Sample { values: vec![cpu_us(&report), report.throughput], loads: vec![("connect", columns)] })
}
