//! `cairn-bench table`: measures Cairn beside the best of several etcd releases, and beside its own last release.
//!
//! `features` has the costs of every feature through every interface. `rows` lists the measurements with figures of their
//! own, such as latencies. [`crate::runner`] runs both.

mod benchmark;
mod busy;
mod disk;
mod features;
mod floor;
mod footprint;
mod kubernetes;
mod lifecycle;
mod loads;
mod logins;
mod options;
mod plot;
mod profile;
mod rows;
mod scenarios;
mod serial;
mod slow_syncs;
mod stall;
mod steady;

use std::time::Duration;

use cairn_harness::{Binary, programs};

use self::features::Group;
use self::loads::Target;
pub use self::options::TableOptions;
use self::rows::{ROWS, Row};
pub use crate::disk::Disk;
use crate::error::BenchError;
use crate::machine::{self, Machine};
use crate::runner::{self, Job, Outcome, Plot, Schedule, Server};

/// The size of the clusters of others' clients.
const MEMBERS: usize = 3;
/// A run that takes longer is considered hung. Loading ten million keys takes minutes.
const RUN_TIMEOUT: Duration = Duration::from_secs(3_600);

/// Runs the rounds, and calls `progress` with the figures of each run.
///
/// # Errors
/// A row is unknown, a program does not run, or the results cannot be written. Failed runs are reported in the outcome instead.
pub async fn table(
    options: &TableOptions,
    cairn: &Binary,
    progress: impl Fn(&str),
) -> Result<Outcome, BenchError> {
    let (groups, rows) = select(options)?;
    groups.iter().try_for_each(|group| group.check(options))?;
    let paths = options.etcd.iter().chain(&options.previous).chain([&cairn.path]);
    let servers =
        paths.map(|path| Binary::at(path.clone()).map(Server::new)).collect::<Result<Vec<_>, _>>()?;
    let target = |server| Target { server, options };
    let group_jobs = groups.iter().map(|group| Job {
        row: group.name.clone(),
        work: group.setup.to_string(),
        runs_etcd: true,
        is_long: false,
        timeout: RUN_TIMEOUT,
        measure: Box::new(move |server| Box::pin(group.measure(target(server)))),
    });
    let row_jobs = rows.into_iter().map(|row| Job {
        row: row.name.to_owned(),
        work: row.work.to_owned(),
        runs_etcd: row.runs_etcd(),
        is_long: row.is_long(),
        timeout: RUN_TIMEOUT + 2 * options.kubernetes_duration,
        measure: Box::new(move |server| Box::pin(row.run(target(server)))),
    });
    let plot = async {
        let [etcd, cairn] = loads::offered([&servers[0], &servers[servers.len() - 1]].map(target)).await?;
        let points = [("etcd", etcd), ("cairn", cairn)];
        Ok(Plot { svg: plot::svg(&points), points: serde_json::json!(points) })
    };
    let schedule = Schedule {
        command: "table",
        setting: format!("{options}; etcd {} for v2", machine::version(&options.etcd_v2, "etcd Version: ")),
        machine: Machine::inspect(),
        servers: &servers,
        baselines: options.etcd.len(),
        jobs: group_jobs.chain(row_jobs).collect(),
        plot: if options.plot { Some(Box::pin(plot)) } else { None },
        rounds: options.rounds.get(),
        repeats: options.repeats,
        budget: options.budget,
        dir: &options.dir,
        results: options.results.as_deref(),
    };
    runner::run(schedule, progress).await
}

/// Returns what `--rows` names. It checks the programs, so that a wrong path does not show only after minutes.
fn select(options: &TableOptions) -> Result<(Vec<Group>, Vec<&'static Row>), BenchError> {
    let mut groups = features::groups();
    let is_known = |name: &String| {
        ROWS.iter().any(|row| row.has_name(name))
            || groups.iter().any(|group| group.loads.iter().any(|load| group.has_name(load, name)))
    };
    if let Some(unknown) = options.rows.iter().find(|name| !is_known(name)) {
        let names = groups.iter().map(|group| group.name.as_str()).chain(ROWS.iter().map(|row| row.name));
        let names = Vec::from_iter(names).join(", ");
        return Err(BenchError::Options(format!("unknown row {unknown}; the rows are {names}")));
    }
    groups.retain_mut(|group| group.keep_loads(&options.rows));
    let rows = Vec::from_iter(ROWS.iter().filter(|row| options.rows.iter().any(|name| row.has_name(name))));
    if options.etcd.is_empty()
        && (options.plot || !groups.is_empty() || rows.iter().any(|row| row.runs_etcd()))
    {
        return Err(BenchError::Options("these rows need --etcd".to_owned()));
    }
    for row in &rows {
        let program = match row.name {
            "serial" | "benchmark" | "floor" => &options.benchmark,
            "kubernetes" => &options.kube_apiserver,
            _ => continue,
        };
        programs::output(programs::command(program).arg("--help"))?;
    }
    Ok((groups, rows))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::options::parse;

    #[test]
    fn a_name_selects_a_set_a_row_or_one_load() {
        let selected = |rows: &str| {
            let (groups, rows) = select(&parse(&["--etcd", "etcd", "--rows", rows]))?;
            Ok::<_, BenchError>((groups.iter().map(|group| group.loads.len()).sum::<usize>(), rows.len()))
        };
        assert_eq!(selected("list/count,put,gateway").unwrap(), (5, 1));
        assert!(selected("features").unwrap().0 > 180);
        assert!(selected("list/none").unwrap_err().to_string().starts_with("unknown row list/none"));
    }

    #[test]
    fn no_name_stands_for_two_rows() {
        let groups = features::groups();
        let loads =
            groups.iter().flat_map(|it| it.loads.iter().map(|load| format!("{}/{}", it.name, load.name)));
        let rows =
            groups.iter().map(|group| group.name.clone()).chain(ROWS.iter().map(|row| row.name.to_owned()));
        let mut names = BTreeSet::new();
        loads.chain(rows).for_each(|name| assert!(names.insert(name.clone()), "{name}"));
    }
}
