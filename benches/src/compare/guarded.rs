//! The rows with client authentication: mutual TLS, and users with roles.
//!
//! Both servers get the same kind of certificate (ECDSA P-256) and the same user, whose role covers only the
//! load's keys.

use super::loads::{LINEARIZABLE, Site, Taken, cpu_us};
use crate::connection::BenchError;
use crate::options::{Kind, LoadOptions};
use crate::server::{Cluster, Guard};

async fn start(site: Site<'_>, guard: Guard) -> Result<Cluster, BenchError> {
    Cluster::start_guarded(site.program, site.parent, 1, guard).await
}

pub(super) async fn put(site: Site<'_>, guard: Guard) -> Result<Taken, BenchError> {
    let cluster = start(site, guard).await?;
    let load = site.load(&cluster, 100, 1000);
    site.warm_up(&load).await?;
    let (report, columns) = site.measure(Kind::Put, &load).await?;
    Ok(Taken { values: vec![cpu_us(&report), report.throughput], loads: vec![("put", columns)] })
}

pub(super) async fn get(site: Site<'_>, guard: Guard) -> Result<Taken, BenchError> {
    let cluster = start(site, guard).await?;
    let load = LoadOptions { keys: 100, ..site.load(&cluster, 100, 1000) };
    let (report, columns) = site.measure(LINEARIZABLE, &load).await?;
    Ok(Taken { values: vec![cpu_us(&report), report.throughput], loads: vec![("get", columns)] })
}

pub(super) async fn connections(site: Site<'_>) -> Result<Taken, BenchError> {
    let cluster = start(site, Guard::Certificates).await?;
    let load = site.load(&cluster, 10, 10);
    let (report, columns) = site.measure(Kind::Connect, &load).await?;
    Ok(Taken { values: vec![cpu_us(&report), report.throughput], loads: vec![("connect", columns)] })
}
