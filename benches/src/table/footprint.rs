//! The rows that measure how much a server writes to its device, and how much space long keys take.

use std::sync::Arc;

use cairn_client::proto::etcdserverpb::PutRequest;
use cairn_core::rng::Rng;
use tonic::Status;

use super::disk::start_on_disks;
use super::loads::{Sample, Target};
use crate::connection::{Access, Connections};
use crate::disk::Disk;
use crate::drive::{Plan, Worker, drive};
use crate::error::BenchError;
use crate::maintenance::database_bytes;
use crate::report::mebibytes;
use crate::steady::{RATE, SteadyLoad};
use crate::unary::UnaryClient;
use crate::workload::PUT;

/// The updates per second and the compaction intervals of each load of `device-bytes`.
const LOADS: [(f64, u32); 2] = [(10.0, 1), (RATE, 2)];
const PUTTERS: usize = 100;

/// Returns the bytes per update of each load and the MiB per idle hour, summed over the members, and the failed updates.
pub(super) async fn device_bytes(target: Target<'_>) -> Result<Sample, BenchError> {
    let (disks, testbed) = start_on_disks(target, target.parent()).await?;
    let interval = target.options.compaction_interval;
    let mut load = SteadyLoad::create(&testbed, target.options.keys as usize / 10, interval).await?;
    let written = || disks.iter().map(Disk::written_bytes).sum::<Result<u64, _>>();
    let (mut values, mut failures) = (Vec::new(), 0);
    for (rate, intervals) in LOADS {
        load.build_history(rate).await?;
        testbed.settle().await?;
        let before = written()?;
        let report = load.run(rate, intervals * interval).await?.report;
        failures += report.failures();
        testbed.settle().await?;
        values.push((written()? - before) as f64 / report.operations as f64);
    }
    let before = written()?;
    tokio::time::sleep(interval).await;
    values.push(mebibytes(written()? - before) * 3_600.0 / interval.as_secs_f64());
    values.push(failures as f64);
    Ok(values.into())
}

/// Returns the database sizes after writing the keys in ascending and in random order.
pub(super) async fn long_keys(target: Target<'_>) -> Result<Sample, BenchError> {
    let random: Vec<_> = (0..target.options.keys / 50).map(long_key).collect();
    let mut ascending = random.clone();
    ascending.sort();
    Ok(vec![database_mib(target, ascending.into()).await?, database_mib(target, random.into()).await?].into())
}

async fn database_mib(target: Target<'_>, keys: Arc<[String]>) -> Result<f64, BenchError> {
    let testbed = target.start(1).await?;
    let members = Connections::open(&[testbed.endpoint()], 1, &Access::default()).await?;
    let putters = (0..PUTTERS).map(|_| Putter { member: members.of(0), keys: keys.clone() }).collect();
    let plan = Plan { total: Some(keys.len() as u64), duration: None, rate: None };
    drive(putters, |client| members.runtime(client), plan).await.checked()?;
    // The database size omits what the server has not flushed yet.
    testbed.settle().await?;
    Ok(mebibytes(database_bytes(&members.of(0)).await?))
}

struct Putter {
    member: UnaryClient,
    keys: Arc<[String]>,
}

impl Worker for Putter {
    async fn operate(&mut self, number: u64) -> Result<(), Status> {
        let put = PutRequest {
            key: self.keys[number as usize].clone().into(),
            value: number.to_string().into(),
            ..PutRequest::default()
        };
        self.member.call(PUT, &put).await.map(drop)
    }
}

/// Returns a key of 185 bytes: one of 100 paths and a random digest, which no prefix compression shortens.
fn long_key(number: u64) -> String {
    let mut rng = Rng::derive(0, &[number]);
    let digest = [(); 4].map(|()| format!("{:016x}", rng.next_u64())).concat();
    let namespace = rng.below(100);
    format!(
        "/registry/reports.security.example.com/vulnerabilityreports/production-namespace-{namespace:02}/\
         replicaset-checkout-container-sha256-{digest}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_keys_differ_and_have_185_bytes() {
        assert_ne!(long_key(0), long_key(1));
        assert_eq!(long_key(0).len(), 185);
    }
}
