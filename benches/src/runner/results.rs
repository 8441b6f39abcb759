//! Writes an outcome to files.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::judge::Line;
use super::{Figure, Outcome, Run};
use crate::error::BenchError;

/// A picture with its data.
#[derive(Debug)]
pub(crate) struct Plot {
    pub(crate) svg: String,
    pub(crate) points: Value,
}

/// Writes the text, the JSON and the plot into `directory`, and returns their common path without an extension.
pub(super) fn write(outcome: &Outcome, directory: &Path) -> Result<PathBuf, BenchError> {
    let Outcome { command, machine, .. } = outcome;
    let time = machine.time.replace(':', "");
    let stem = directory.join(format!("{command}-{}-{time}-{}", machine.date, machine.commit));
    let write = |extension: &str, text: &str| {
        let path = stem.with_extension(extension);
        std::fs::write(&path, text).map_err(BenchError::io(format!("writing {}", path.display())))
    };
    std::fs::create_dir_all(directory)
        .map_err(BenchError::io(format!("creating {}", directory.display())))?;
    let runs: String = outcome.runs.iter().map(|run| outcome.describe(run)).collect();
    write("txt", &format!("{}\n{runs}", outcome.table()))?;
    write("json", &format!("{:#}\n", json(outcome)))?;
    if let Some(plot) = &outcome.plot {
        write("svg", &plot.svg)?;
    }
    Ok(stem)
}

fn json(outcome: &Outcome) -> Value {
    let figure = |line: &Line<'_>| {
        let Figure { name, must, aim, .. } = line.figure;
        json!({
            "row": line.row,
            "figure": name,
            "values": line.values,
            "must": must.to_string(),
            "must_holds": line.holds(*must),
            "aim": aim.to_string(),
            "aim_holds": line.holds(*aim),
        })
    };
    let run = |run: &Run| {
        json!({
            "round": run.round,
            "row": run.row,
            "server": outcome.server_of(run),
            "other_cores": run.other_cores,
            "error": run.figures.as_ref().err(),
        })
    };
    json!({
        "machine": outcome.machine,
        "setting": outcome.setting,
        "servers": outcome.servers,
        "rows": outcome.rows,
        "sync_us": outcome.sync_us,
        "figures": Value::from_iter(outcome.lines().iter().map(figure)),
        "runs": Value::from_iter(outcome.runs.iter().map(run)),
        "repeated": outcome.repeated,
        "offered": outcome.plot.as_ref().map(|plot| &plot.points),
    })
}
