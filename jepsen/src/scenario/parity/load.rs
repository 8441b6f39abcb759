//! The client processes of one run. All cells start their requests at the same fixed rate, whatever the responses, so
//! the counts of different servers are comparable.

use std::collections::BTreeMap;
use std::io::{PipeWriter, Write as _};
use std::time::{Duration, SystemTime};

use cairn_harness::client::Client;
use cairn_harness::{Deadline, Process, Result, TIMEOUT};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::balancer::{self, Balancer};
use super::cell::{Cell, Deployment, Program};
use super::clients::Clients;
use super::clients::protocol::{Kind, Record};
use super::site::{PASSWORD, SICK, Security, Site};
use super::tally::Observation;

/// The interval of each cell's requests, and of the writes to the watched key.
const INTERVAL: Duration = Duration::from_millis(300);
/// The requests continue for this long after the fault.
const AFTERMATH: Duration = Duration::from_secs(4);
/// A lease whose renewals stop at the start of the fault expires within this time.
const DURATION_MIN: Duration = Duration::from_secs(12);
/// A request without a response after this time has missed its deadline.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(11);

pub(super) struct Load {
    applications: Vec<Application>,
    _balancer: Balancer,
    ticks: JoinSet<()>,
    requests: JoinSet<()>,
    sent: watch::Sender<u64>,
    began: SystemTime,
}

/// A process, and the cells in it.
struct Application {
    process: Process,
    cells: Vec<Cell>,
    /// Keeps the input open after the last request.
    input: PipeWriter,
}

impl Load {
    /// Starts the clients, and waits until each has its lease and its watch.
    pub(super) async fn prepare(site: &Site<'_>, clients: &Clients, cells: &[Cell]) -> Result<Self> {
        if site.security == Security::Tls {
            site.enable_authentication().await?;
        }
        let mut balancer = Balancer::start(site).await?;
        let mut ticks = JoinSet::new();
        ticks.spawn(write_ticks(site.clients.clone()));
        // An exception in Node ends the whole process, and must count for one cell only.
        let groups =
            cells.chunk_by(|one, other| one.program == other.program && one.program != Program::Node);
        let mut applications = Vec::new();
        for group in groups {
            applications.push(Application::start(site, clients, group)?);
        }
        for application in &mut applications {
            application.wait_ready().await?;
        }
        balancer.spread().await?;
        let (requests, sent) = (JoinSet::new(), watch::Sender::new(0));
        Ok(Self { applications, _balancer: balancer, ticks, requests, sent, began: SystemTime::now() })
    }

    /// Starts the requests.
    pub(super) fn begin(&mut self) -> Result<()> {
        let mut inputs = Vec::new();
        for application in &self.applications {
            inputs.push(application.input.try_clone()?);
        }
        self.began = SystemTime::now();
        self.requests.spawn(send_numbers(inputs, self.sent.clone()));
        Ok(())
    }

    /// Returns the number of the first request that certainly began after `time`.
    pub(super) fn first_request_after(&self, time: SystemTime) -> u64 {
        let offset = time.duration_since(self.began).unwrap_or_default();
        offset.div_duration_f64(INTERVAL).ceil() as u64
    }

    /// Ends the requests, and returns what each cell has seen. The clients keep their leases until the load is dropped.
    pub(super) async fn finish(&mut self) -> Vec<Observation> {
        let rest = DURATION_MIN.saturating_sub(self.began.elapsed().unwrap_or_default());
        sleep(rest.max(AFTERMATH)).await;
        self.requests.shutdown().await;
        let end = Instant::now() + RESPONSE_TIMEOUT;
        while Instant::now() < end && !self.observe().iter().all(Observation::is_complete) {
            sleep(INTERVAL).await;
        }
        self.ticks.shutdown().await;
        self.observe()
    }

    fn observe(&mut self) -> Vec<Observation> {
        let period = self.began..SystemTime::now();
        let mut observations = Vec::new();
        for application in &mut self.applications {
            let has_crashed = application.process.exit_status().is_some();
            for (cell, records) in application.records() {
                let sent = if cell.sends_requests() { *self.sent.borrow() } else { 0 };
                observations.push(Observation { cell, records, sent, has_crashed, period: period.clone() });
            }
        }
        observations
    }
}

impl Application {
    fn start(site: &Site<'_>, clients: &Clients, cells: &[Cell]) -> Result<Self> {
        let directory = site.testbed.cluster().directory();
        let (reader, input) = std::io::pipe()?;
        let mut command = clients.command(cells[0].program);
        command.args(cells.iter().map(|cell| format!("{cell}={}", endpoints(site, cell.deployment))));
        command.env("PARITY_PASSWORD", if site.security == Security::Tls { PASSWORD } else { "" });
        command.current_dir(directory).stdin(reader);
        let log = format!("{}.log", cells[0]).replace('/', "-");
        let process = Process::spawn(&mut command, &directory.join(log))?;
        Ok(Self { process, cells: cells.to_vec(), input })
    }

    async fn wait_ready(&mut self) -> Result<()> {
        let is_ready = |cell: &Cell, records: &[Record]| {
            let has = |kind| records.iter().any(|record| record.kind == kind);
            has(Kind::Ready) && (has(Kind::Event) || !cell.uses_keys())
        };
        // Three API servers and three JVMs may start at the same time.
        let deadline = Deadline::after(2 * TIMEOUT);
        while let Some((cell, _)) = self.records().iter().find(|(cell, records)| !is_ready(cell, records)) {
            self.process.check_running()?;
            sleep(INTERVAL).await;
            deadline.pause_async(format!("{cell} to start")).await?;
        }
        Ok(())
    }

    fn records(&self) -> Vec<(Cell, Vec<Record>)> {
        let mut by_name: BTreeMap<String, Vec<Record>> = BTreeMap::new();
        for record in self.process.log().lines().filter_map(Record::parse) {
            by_name.entry(record.cell.clone()).or_default().push(record);
        }
        self.cells.iter().map(|cell| (*cell, by_name.remove(&cell.to_string()).unwrap_or_default())).collect()
    }
}

fn endpoints(site: &Site<'_>, deployment: Deployment) -> String {
    let members = site.testbed.cluster().members.iter();
    let all: Vec<String> =
        members.map(|member| format!("{}:{}", member.address, member.ports.client)).collect();
    match deployment {
        Deployment::One => all[SICK].clone(),
        Deployment::All => all.join(","),
        Deployment::Balancer => balancer::WITHOUT_PROBE.to_owned(),
        Deployment::Service => balancer::WITH_PROBE.to_owned(),
    }
}

/// Writes the watched key at each member in turn, so that it changes as long as any member serves.
async fn write_ticks(members: Vec<Client>) {
    let mut pending = JoinSet::new();
    for member in members.into_iter().cycle() {
        pending.spawn(async move { member.put("tick", "").await });
        sleep(INTERVAL).await;
        while pending.try_join_next().is_some() {}
    }
}

async fn send_numbers(mut inputs: Vec<PipeWriter>, sent: watch::Sender<u64>) {
    let mut ticks = interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    for number in 0..u64::MAX {
        ticks.tick().await;
        let line = format!("{number}\n");
        // A pipe holds the numbers of an hour, so no write blocks. A write fails only after a crash.
        inputs.retain_mut(|input| input.write_all(line.as_bytes()).is_ok());
        sent.send_replace(number + 1);
    }
}
