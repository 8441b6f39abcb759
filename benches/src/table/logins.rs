//! The row of the rate of logins.

use cairn_client::proto::etcdserverpb::AuthenticateRequest;
use cairn_harness::Member;
use tonic::Status;

use super::loads::{Sample, Target};
use crate::connection::{Access, Connections};
use crate::drive::{Plan, Worker, drive};
use crate::error::BenchError;
use crate::security::{Security, USER};
use crate::testbed::Testbed;
use crate::unary::UnaryClient;

const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";
const LOGIN_CLIENTS: usize = 16;

pub(super) async fn logins(target: Target<'_>) -> Result<Sample, BenchError> {
    let same_cost = |member: &mut Member| member.flags.push("--bcrypt-cost=10".to_owned());
    let testbed =
        Testbed::start_with(target.binary(), target.parent(), 1, Security::Users, same_cost).await?;
    let connections = Connections::open(&[testbed.endpoint()], LOGIN_CLIENTS, &Access::default()).await?;
    let clients = (0..LOGIN_CLIENTS).map(|client| Login(connections.of(client))).collect();
    let plan = Plan { total: None, duration: Some(target.options.duration), rate: None };
    let measured = drive(clients, |client| connections.runtime(client), plan).await.checked()?;
    Ok(vec![measured.done() as f64 / measured.elapsed.as_secs_f64()].into())
}

struct Login(UnaryClient);

impl Worker for Login {
    async fn operate(&mut self, _: u64) -> Result<(), Status> {
        let request = AuthenticateRequest { name: USER.0.to_owned(), password: USER.1.to_owned() };
        self.0.call(AUTHENTICATE, &request).await.map(drop)
    }
}
