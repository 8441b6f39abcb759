//! One run: one case on a new cluster of one server.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use cairn_harness::client::{Client, prefix_range, retry, text};
use cairn_harness::{Binary, Result, TIMEOUT};
use tokio::sync::watch;

use super::cases::{Case, Plan, Shape};
use super::clients::Clients;
use super::load::Load;
use super::operator::{Operator, Survey};
use super::sick_member::case as sick;
use super::sick_member::illness::Illness;
use super::site::{self, Security, Site};
use super::step::Step;
use super::tally::{Harm, Observation, Tallies, Tally, Versions};
use crate::testbed::Testbed;

/// The name of the tally that every run has, for the operator's steps and the members' state at the end.
pub(super) const CLUSTER: &str = "cluster";

/// Holds back several runs until each is set up or has failed, so that no start takes CPU time from a measurement.
#[derive(Clone, Default)]
pub(super) struct StartLine(watch::Sender<()>);

impl StartLine {
    /// Returns when all clones are waiting or dropped.
    async fn wait(self) {
        let mut receiver = self.0.subscribe();
        drop(self);
        while receiver.changed().await.is_ok() {}
    }
}

pub(super) struct Run {
    pub(super) case: Case,
    pub(super) server: Binary,
    pub(super) clients: Arc<Clients>,
}

impl Run {
    /// Performs the run, and copies its logs to `logs`. An error means that the run has no result.
    pub(super) async fn perform(self, start: StartLine, logs: PathBuf) -> Result<Tallies> {
        site::isolate(self.server.clone(), logs, async move |testbed, memory| match &self.case.plan {
            Plan::Steps(shape, security, steps) => {
                let site = start_site(testbed, memory, *shape, *security, steps).await?;
                self.follow_steps(site, shape.leader, steps, start).await
            }
            Plan::Sick(case) => {
                let illness = Illness::prepare(testbed, *case, self.server.clone(), memory).await?;
                self.follow_illness(illness, *case, start).await
            }
        })
        .await
    }

    async fn follow_steps(
        &self,
        mut site: Site<'_>,
        leader: usize,
        steps: &[Step],
        start: StartLine,
    ) -> Result<Tallies> {
        if self.case.cells.is_empty() {
            let mut operator = Operator::new(&mut site, &self.server);
            let outcome = operator.perform(steps).await;
            let survey = operator.survey().await?;
            return evaluate(&site, outcome, &survey, &[]).await;
        }
        let mut load = Load::prepare(&site, &self.clients, &self.case.cells).await?;
        start.wait().await;
        // On a busy host, the clients' start can cause an election.
        site.elect(leader).await?;
        load.begin()?;
        let mut operator = Operator::new(&mut site, &self.server);
        let outcome = operator.perform(steps).await;
        let observations = load.finish().await;
        let survey = operator.survey().await?;
        evaluate(&site, outcome, &survey, &observations).await
    }

    async fn follow_illness(
        &self,
        mut illness: Illness<'_>,
        case: sick::Case,
        start: StartLine,
    ) -> Result<Tallies> {
        let mut load = Load::prepare(&illness.site, &self.clients, &self.case.cells).await?;
        if case.sickness.fills_disk() {
            // The servers set aside different amounts of space, so the requests begin when each has used its own.
            illness.inject().await?;
            start.wait().await;
            load.begin()?;
        } else {
            start.wait().await;
            illness.site.elect(case.leader()).await?;
            load.begin()?;
            illness.inject().await?;
        }
        illness.hold().await?;
        let outcome = illness.heal().await;
        let observations = load.finish().await;
        let survey = Operator::new(&mut illness.site, &self.server).survey().await?;
        let mut tallies = evaluate(&illness.site, outcome, &survey, &observations).await?;
        if let Some(time) = illness.unnoticed_from() {
            let first = load.first_request_after(time);
            for observation in &observations {
                let tally = tallies.entry(observation.cell.to_string()).or_default();
                tally.add(Harm::LateFailures, observation.failures_from(first));
            }
        }
        Ok(tallies)
    }
}

async fn start_site<'a>(
    testbed: &'a mut Testbed,
    memory: &Path,
    shape: Shape,
    security: Security,
    steps: &[Step],
) -> Result<Site<'a>> {
    for _ in 0..shape.members {
        let index = testbed.add_member()?;
        if !steps.iter().any(|step| step.needs_disk(index)) {
            testbed.member(index).data_dir = memory.join(index.to_string());
        }
    }
    let site = Site::start(testbed, security).await?;
    site.populate(1).await?;
    site.elect(shape.leader).await?;
    Ok(site)
}

async fn evaluate(
    site: &Site<'_>,
    outcome: Result<()>,
    survey: &Survey,
    observations: &[Observation],
) -> Result<Tallies> {
    let mut cluster = Tally::default();
    cluster.add(Harm::MembersDown, survey.down.len() as u64);
    if let Err(error) = outcome {
        cluster.add(Harm::FailedStep, 1);
        cluster.error = error.to_string();
    }
    let stored = match survey.serving.last() {
        Some(&index) => Some(read_versions(&site.clients[index].with_timeout(TIMEOUT)).await?),
        None => None,
    };
    let mut tallies = Tallies::from([(CLUSTER.to_owned(), cluster)]);
    for observation in observations {
        tallies.insert(observation.cell.to_string(), observation.tally(stored.as_ref()));
    }
    Ok(tallies)
}

async fn read_versions(client: &Client) -> Result<Versions> {
    let mut versions = Versions::new();
    for prefix in ["lease/", "put/"] {
        let range = retry("read the clients' keys", || client.range(prefix_range(prefix))).await?;
        versions.extend(range.kvs.iter().map(|pair| (text(&pair.key), pair.version)));
    }
    Ok(versions)
}
