//! The subcommands of `backup`. This module handles scheduled backups, and passes a URL on to `archive`.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use cairn_client::date::{self, Precision};
use cairn_datadir::backups::{self, Backup, Position};
use clap::Subcommand;

use crate::archive;
use crate::args::Words;
use crate::client::Client;
use crate::error::{CtlError, EXIT_ERROR, Outcome};
use crate::output::{self, Format, json::Object, table};
use crate::snapshot::{self, RestoreArgs};

/// How far the clock of the machine that wrote a backup may be ahead of the local clock.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(60);

/// The subcommands of `backup`.
#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// Lists the backups in a directory, or the restorable periods of an archive at s3://BUCKET/PREFIX or file:///PATH: list DIR, list URL
    List(Box<archive::ListArgs>),
    /// Checks the integrity of a backup file, of all backups in a directory, or of the archive at a URL: verify PATH, verify URL
    Verify(Box<archive::VerifyArgs>),
    /// Restores a data directory from a backup file, or from the newest intact backup in a directory: restore PATH
    Restore(Box<RestoreArgs>),
    /// Writes a snapshot of any second in an archive: export URL FILE
    Export(Box<archive::ExportArgs>),
    /// Shows the archived changes of a key or prefix: history URL KEY
    History(Box<archive::HistoryArgs>),
    /// Copies a key or prefix from an archive back into the running cluster: revert URL KEY
    Revert(Box<archive::RevertArgs>),
}

/// Runs a subcommand.
pub(crate) async fn run(client: &Client, command: BackupCommand) -> Outcome {
    match command {
        BackupCommand::List(args) if is_url(&args.words) || args.source.is_given() => {
            archive::list(client, &args).await
        }
        BackupCommand::List(args) => list(client, &args.words),
        BackupCommand::Verify(args) if is_url(&args.words) || args.source.is_given() => {
            archive::verify(client, &args).await
        }
        BackupCommand::Verify(args) => verify(client, &args.words),
        BackupCommand::Export(args) => archive::export(client, &args).await,
        BackupCommand::History(args) => archive::history(client, &args).await,
        BackupCommand::Revert(args) => archive::revert(client, &args).await,
        BackupCommand::Restore(args) if is_url(&args.words) => Err(CtlError::args(
            "all members must restore the same point of an archive: run backup export once, and restore its file",
        )),
        BackupCommand::Restore(args) => restore(*args),
    }
}

fn is_url(words: &Words) -> bool {
    words.text(0).contains("://")
}

fn failed(error: impl Into<String>) -> CtlError {
    CtlError::new(EXIT_ERROR, error)
}

fn path(words: &Words, command: &str) -> Outcome<PathBuf> {
    match words.args.as_slice() {
        [path] => Ok(path.into()),
        _ => Err(CtlError::args(format!("backup {command} requires exactly one argument"))),
    }
}

fn list(client: &Client, words: &Words) -> Outcome {
    let found = list_backups(&path(words, "list")?).map_err(failed)?;
    let row = |backup: &Backup| vec![backup.name.clone(), output::size(backup.bytes)];
    let rows: Vec<_> = found.iter().map(row).collect();
    match client.format {
        Format::Simple => {
            let lines: String = rows.iter().map(|row| format!("{}\n", row.join(", "))).collect();
            output::print(lines.as_bytes())
        }
        Format::Table => output::print(table::draw(&["NAME", "SIZE"], &rows).as_bytes()),
        Format::Json => {
            let backup = |backup: &Backup| {
                Object::new().opt_text("name", &backup.name).raw("bytes", backup.bytes).end()
            };
            output::print_line(&Object::new().opt_list("backups", &found, backup).end())
        }
        Format::Fields | Format::Protobuf => Err(client.format.unsupported()),
    }
}

/// Lists the backups in a directory. Fails if it has a continuous archive instead.
fn list_backups(directory: &Path) -> Result<Vec<Backup>, String> {
    let found = backups::list(directory)?;
    let mut entries = directory.read_dir().into_iter().flatten().flatten();
    if found.is_empty() && entries.any(|entry| entry.path().join("probe").is_file()) {
        let path = std::path::absolute(directory).unwrap_or_else(|_| directory.to_owned());
        return Err(format!(
            "{} is a continuous archive; pass its URL, file://{}",
            directory.display(),
            path.display()
        ));
    }
    Ok(found)
}

/// Returns the path itself if it is a file, and otherwise the backups in the directory.
fn backups_at(path: &Path) -> Outcome<Vec<PathBuf>> {
    let metadata = path.metadata().map_err(|error| failed(format!("{}: {error}", path.display())))?;
    if !metadata.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let found = list_backups(path).map_err(failed)?;
    match found.is_empty() {
        true => Err(failed(format!("{} has no backup", path.display()))),
        false => Ok(found.into_iter().map(|backup| backup.path).collect()),
    }
}

fn verify(client: &Client, words: &Words) -> Outcome {
    if client.format != Format::Simple {
        return Err(client.format.unsupported());
    }
    let (mut report, mut damaged) = (String::new(), 0);
    for path in backups_at(&path(words, "verify")?)? {
        let line = match backups::verify(&path) {
            Ok(status) => format!(
                "{}: whole, revision {}, {}",
                path.display(),
                status.revision,
                output::size(status.size)
            ),
            Err(error) => {
                damaged += 1;
                format!("{}: damaged: {error}", path.display())
            }
        };
        let _ = writeln!(report, "{line}");
    }
    output::print(report.as_bytes())?;
    if damaged == 0 { Ok(()) } else { Err(failed(format!("{damaged} backups are damaged"))) }
}

fn restore(mut args: RestoreArgs) -> Outcome {
    let given = path(&args.words, "restore")?;
    if given.is_dir() {
        let newest = choose(&given).map_err(failed)?;
        eprintln!("restoring {}", newest.display());
        args.words.args = vec![newest.into()];
    }
    snapshot::restore(args)
}

/// Returns the newest intact backup in a directory. Empty backups and backups dated in the future are the
/// last choice.
fn choose(directory: &Path) -> Result<PathBuf, String> {
    let all = list_backups(directory)?;
    if all.is_empty() {
        return Err(format!("{} has no backup", directory.display()));
    }
    let now = backups::name(&date::rfc3339(SystemTime::now() + CLOCK_SKEW_MAX, Precision::Seconds));
    let mut ranked: Vec<_> = all.iter().rev().map(|backup| (backup, Position::of(&backup.path))).collect();
    ranked.sort_by_key(|(backup, position)| {
        (position.as_ref().is_ok_and(|at| at.is_empty()), backup.name > now)
    });
    let mut rest = ranked.into_iter();
    let intact = rest.find_map(|(backup, position)| {
        let position = backups::verify(&backup.path).and(position);
        let position = position.inspect_err(|error| eprintln!("skipped {}: {error}", backup.path.display()));
        Some((backup, position.ok()?))
    });
    let (chosen, position) = intact.ok_or_else(|| format!("{} has no intact backup", directory.display()))?;
    for (other, at) in rest.filter_map(|(backup, position)| Some((backup, position.ok()?))) {
        if at.is_ahead_of(position) && backups::verify(&other.path).is_ok() {
            return Err(format!(
                "{} (revision {}) has data that the newest backup {} (revision {}) lacks; name the file to restore",
                other.path.display(),
                at.revision,
                chosen.path.display(),
                position.revision
            ));
        }
        if other.name > chosen.name {
            let why = if at.is_empty() { "empty" } else { "dated in the future" };
            eprintln!("skipped {}: the backup is {why}", other.path.display());
        } else if other.is_protected() && !chosen.is_protected() {
            eprintln!("note: {} was kept, and may have data that newer backups lack", other.path.display());
        }
    }
    Ok(chosen.path.clone())
}
