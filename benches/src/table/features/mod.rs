//! The costs of every feature through every interface: CPU time, peak memory and written bytes.
//!
//! `rows` has the loads as data. A load prepares a `scene`, and does its work while a `meter` runs. `client` performs
//! the operations, whose messages come from `requests`.
//!
//! Invariant: a load fails if an operation fails or an event is missing, so no server gains by doing less.

mod client;
mod meter;
mod requests;
mod rows;
mod scene;
mod setup;
mod watchers;

use std::sync::Arc;
use std::time::Duration;

use self::client::{Clients, Op};
use self::meter::{Meter, Used};
pub(super) use self::rows::groups;
use self::scene::{Scene, Step};
use self::setup::{Running, Setup};
use super::TableOptions;
use super::loads::Target;
use crate::error::BenchError;
use crate::report::mebibytes;
use crate::runner::{Cost, Figure};

/// The name of the set of all groups.
const SET: &str = "features";
/// A load of the usual size that takes longer is considered hung, or has lost an event.
const LOAD_TIMEOUT: Duration = Duration::from_secs(120);
/// A restarted member's costs include this time after its first response.
const AFTER_RESTART: Duration = Duration::from_secs(1);

/// The loads that run in turn on one cluster.
pub(super) struct Group {
    pub(super) name: String,
    pub(super) setup: Setup,
    /// Writes the data that all loads share.
    data: Vec<Step>,
    pub(super) loads: Vec<Load>,
}

/// One line of the table.
#[derive(Clone)]
pub(super) struct Load {
    pub(super) name: &'static str,
    /// The preparation, which is not measured.
    before: Vec<Step>,
    work: Work,
    /// The number of operations, by which the CPU time and the bytes are divided.
    count: u64,
    /// Whether the load writes. It then includes the servers' deferred writes, and counts their bytes.
    writes: bool,
    /// Returns the events that the watchers must receive for each operation.
    events: fn(&Scene) -> u64,
}

#[derive(Clone)]
enum Work {
    /// Clients repeat an operation, with a pause after each.
    Clients { op: Op, clients: usize, pause: Duration },
    /// One step has all operations.
    Step(Step),
    /// Each operation is a second without requests.
    Idle,
    /// `etcdctl` or `etcdutl` runs with these arguments in the cluster's directory, and is measured instead of the servers.
    Tool { name: &'static str, arguments: &'static str },
    /// The first member stops and starts again.
    Restart { is_killed: bool },
}

impl Group {
    /// Returns whether a name of `--rows` selects one of this group's loads.
    pub(super) fn has_name(&self, load: &Load, name: &str) -> bool {
        name == SET || name == self.name || name.split_once('/') == Some((&self.name, load.name))
    }

    /// Keeps the loads that `names` select, and returns whether any is left.
    pub(super) fn keep_loads(&mut self, names: &[String]) -> bool {
        let mut loads = std::mem::take(&mut self.loads);
        loads.retain(|load| names.iter().any(|name| self.has_name(load, name)));
        self.loads = loads;
        !self.loads.is_empty()
    }

    /// Fails if the loads lack something that they would miss only after minutes.
    pub(super) fn check(&self, options: &TableOptions) -> Result<(), BenchError> {
        self.loads
            .iter()
            .filter(|load| load.writes)
            .take(1)
            .try_for_each(|_| meter::written(&options.dir).map(drop))
    }

    /// Runs the loads on one server.
    pub(super) async fn measure(&self, target: Target<'_>) -> Result<Vec<Figure>, BenchError> {
        let mut running = self.setup.start(target).await?;
        let mut data = Scene::open(&running, target.options.percent).await?;
        data.prepare(&self.data).await?;
        let timeout = LOAD_TIMEOUT * target.options.percent.div_ceil(100) as u32;
        let mut figures = Vec::new();
        for load in &self.loads {
            let mut scene = Scene::open(&running, target.options.percent).await?;
            scene.keys.clone_from(&data.keys);
            let failed = |error: String| BenchError::Failed(format!("{}: {error}", load.name));
            let run = tokio::time::timeout(timeout, load.run(scene, &mut running, target)).await;
            let run = run.map_err(|_| failed(format!("timed out after {timeout:?}")))?;
            let (used, count) = run.map_err(|error| failed(error.to_string()))?;
            let each = |total: f64| total / count as f64;
            figures.push(Figure::cost(load.name, Cost::Cpu, each(used.cpu.as_secs_f64() * 1e6)));
            figures.push(Figure::cost(load.name, Cost::Memory, mebibytes(used.peak_bytes)));
            figures
                .extend(used.written.map(|bytes| Figure::cost(load.name, Cost::Bytes, each(bytes as f64))));
        }
        Ok(figures)
    }
}

impl Load {
    /// Returns the costs and the number of operations.
    async fn run(
        &self,
        mut scene: Scene,
        running: &mut Running,
        target: Target<'_>,
    ) -> Result<(Used, u64), BenchError> {
        scene.prepare(&self.before).await?;
        let (count, mut scene) = (scene.scaled(self.count), Arc::new(scene));
        let clients = match &self.work {
            Work::Clients { op, clients, pause } => Clients::open(&scene, op, *clients, *pause).await?,
            _ => Clients::default(),
        };
        let device = (self.writes && !running.has_proxy()).then_some(target.options.dir.as_path());
        let has_written = !self.before.is_empty() || self.writes;
        let mut meter = Meter::start(running.measured(), device, has_written).await?;
        if scene.tally.borrow().events > 0 {
            return Err(BenchError::Failed("events arrived before the measurement".to_owned()));
        }
        match &self.work {
            Work::Clients { .. } => clients.run(count).await?,
            Work::Step(step) => {
                Arc::get_mut(&mut scene).expect("a step has no clients").perform(step).await?
            }
            Work::Idle => tokio::time::sleep(Duration::from_secs(count)).await,
            Work::Tool { name, arguments } => {
                for number in 0..count {
                    let arguments = arguments.replace("{}", &number.to_string());
                    meter.run_tool(running.tool(target, name, &arguments)).await?;
                }
            }
            Work::Restart { is_killed } => {
                meter.follow(running.restart(*is_killed).await?);
                tokio::time::sleep(AFTER_RESTART).await;
                return Ok((meter.finish().await?, 1));
            }
        }
        let events = count * (self.events)(&scene);
        scene.wait_for(|tally| tally.events >= events).await?;
        Ok((meter.finish().await?, count))
    }
}
