//! The rows with client authentication: mutual TLS, and users with roles.
//!
//! Both servers get the same kind of certificate (ECDSA P-256) and the same user, whose role covers only the
//! load's keys.

use cairn_client::proto::etcdserverpb::AuthenticateRequest;
use cairn_harness::Member;
use tonic::Status;

use super::loads::{LINEARIZABLE, Sample, Target, check_measurements, cpu_us};
use crate::connection::{Access, Connections};
use crate::drive::{Plan, Worker, drive};
use crate::error::BenchError;
use crate::options::{Kind, LoadOptions};
use crate::security::{Security, USER};
use crate::testbed::Testbed;
use crate::unary::UnaryClient;

const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";
const LOGIN_CLIENTS: usize = 16;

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

pub(super) async fn logins(target: Target<'_>) -> Result<Sample, BenchError> {
    let same_cost = |member: &mut Member| member.flags.push("--bcrypt-cost=10".to_owned());
    let testbed = Testbed::start_with(target.binary, target.parent, 1, Security::Users, same_cost).await?;
    let connections = Connections::open(&[testbed.endpoint()], LOGIN_CLIENTS, &Access::default()).await?;
    let clients = (0..LOGIN_CLIENTS).map(|client| Login(connections.of(client))).collect();
    let plan = Plan { total: None, duration: Some(target.options.duration), rate: None };
    let measured = check_measurements(drive(clients, |client| connections.runtime(client), plan).await)?;
    Ok(vec![measured.done() as f64 / measured.elapsed.as_secs_f64()].into())
}

struct Login(UnaryClient);

impl Worker for Login {
    async fn operate(&mut self, _: u64) -> Result<(), Status> {
        let request = AuthenticateRequest { name: USER.0.to_owned(), password: USER.1.to_owned() };
        self.0.call(AUTHENTICATE, &request).await.map(drop)
    }
}
