//! Compares the servers in one case. They run at the same time, so that they see the same host. Only the worse cells
//! run again, and only on the servers concerned.

use std::num::NonZeroU16;
use std::path::PathBuf;
use std::sync::Arc;

use cairn_harness::{Error, Result};

use super::cases::Case;
use super::clients::Clients;
use super::known::Known;
use super::run::{CLUSTER, Run, StartLine};
use super::server::{Role, Server};
use super::verdict::{Difference, Round, Verdict};
use crate::testbed::sandbox;

/// What all cases share.
pub(super) struct Comparison {
    pub(super) servers: [Server; 3],
    pub(super) clients: Arc<Clients>,
    pub(super) known: &'static [Known],
    pub(super) rounds: NonZeroU16,
    pub(super) logs: PathBuf,
}

impl Comparison {
    pub(super) async fn judge(&self, mut case: Case) -> Result<Verdict> {
        let mut servers: Vec<&Server> = self.servers.iter().collect();
        servers.retain(|server| server.role != Role::Etcd || case.applies_to_etcd());
        let first = self.round(&case, &servers, 1).await?;
        let mut verdict = Verdict::new(first, |difference| self.excuse(&case, difference));
        for number in 2..=self.rounds.get() {
            let worse: Vec<&Difference> = verdict.worse().collect();
            if worse.is_empty() {
                break;
            }
            // Any client may have caused a failure of the cluster.
            case.cells
                .retain(|cell| worse.iter().any(|it| it.cell == cell.to_string() || it.cell == CLUSTER));
            servers.retain(|server| {
                server.role == Role::Candidate || worse.iter().any(|it| it.than == server.role)
            });
            verdict.repeat(&self.round(&case, &servers, number).await?);
        }
        Ok(verdict)
    }

    fn excuse(&self, case: &Case, difference: &Difference) -> Option<&'static Known> {
        let other = self.servers.iter().find(|server| server.role == difference.than)?;
        self.known
            .iter()
            .find(|known| known.covers(&case.name, &difference.cell, difference.harm, &other.title))
    }

    /// A round without a result gets a second attempt.
    async fn round(&self, case: &Case, servers: &[&Server], number: u16) -> Result<Round> {
        match self.attempt(case, servers, &number.to_string()).await {
            Ok(round) => Ok(round),
            Err(error) => {
                eprintln!("{}: round {number} starts again: {error}", case.name);
                self.attempt(case, servers, &format!("{number}-again")).await
            }
        }
    }

    async fn attempt(&self, case: &Case, servers: &[&Server], label: &str) -> Result<Round> {
        let mut runs = Vec::new();
        for (server, start) in servers.iter().zip(vec![StartLine::default(); servers.len()]) {
            let run =
                Run { case: case.clone(), server: server.binary.clone(), clients: self.clients.clone() };
            let logs = self.logs.join(format!("{}/{}.{label}", case.name, server.role.name()));
            runs.push(run.perform(start, logs));
        }
        let outcomes = sandbox::in_parallel(NonZeroU16::MAX, runs.into_iter()).await?;
        let mut round = Round::new();
        for (server, outcome) in servers.iter().zip(outcomes) {
            let tallies = outcome.map_err(|error| Error::new(format!("{}: {error}", server.role.name())))?;
            round.insert(server.role, tallies);
        }
        // A case that no server survives could never show a difference.
        if round.values().all(|tallies| !tallies[CLUSTER].is_harmless()) {
            let cluster = &round[&Role::Candidate][CLUSTER];
            return Err(Error::new(format!("no server completes the case: {cluster}")).with(&cluster.error));
        }
        Ok(round)
    }
}
