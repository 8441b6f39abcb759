//! `backup export`, which writes a point of an archive as an ordinary snapshot.

use std::path::Path;

use cairn_archive::format::{show_mark, show_time};
use cairn_archive::{Error, Replay, Workspace as _};
use cairn_datadir::snapshot::SnapshotFile;
use clap::Args;

use super::scratch::Scratch;
use super::source::{At, Source};
use crate::args::Words;
use crate::client::Client;
use crate::error::{CtlError, Outcome};
use crate::output::{self, Format, json::Object};

/// The flags of `backup export`.
#[derive(Debug, Args)]
pub(crate) struct ExportArgs {
    #[command(flatten)]
    words: Words,
    #[command(flatten)]
    source: Source,
    #[command(flatten)]
    at: At,
}

/// Runs `backup export`.
pub(crate) async fn export(client: &Client, args: &ExportArgs) -> Outcome {
    let [_, file] = args.words.args.as_slice() else {
        return Err(CtlError::args("backup export requires the archive's URL and a file name"));
    };
    if !matches!(client.format, Format::Simple | Format::Json) {
        return Err(client.format.unsupported());
    }
    let (file, target) = (Path::new(file), args.at.target()?);
    if file.metadata().is_ok_and(|found| found.len() > 0)
        && SnapshotFile::open(file).and_then(|old| old.storage_version()).is_err()
    {
        return Err(CtlError::args(format!(
            "{} exists and is not a snapshot; choose another file name",
            file.display()
        )));
    }
    let (store, catalog) = args.source.open(&args.words.text(0)).await?;
    let point = catalog.locate(&store, target).await?;
    let scratch = Scratch::new(std::path::absolute(file)?.parent().unwrap_or(file));
    let skipped = |error| {
        scratch.steps.bar.suspend(|| eprintln!("warning: {error}; the revision bump ignores that timeline"))
    };
    let bump = catalog.revision_bump(&store, point.mark, skipped).await;
    let replay = Replay::to(&store, &scratch, &point).await?;
    scratch.progress("writing the snapshot", 0, 1);
    cairn_datadir::export::from_view(replay.state.finish().map_err(Error::Database)?, file)?;
    drop(scratch);

    let mark = point.mark;
    let timeline = point.period.timeline;
    output::print_line(&match client.format {
        Format::Json => Object::new()
            .text("timeline", &timeline.to_string())
            .raw("revision", mark.counters.revision)
            .text("time", &show_time(mark.time))
            .raw("bumpRevision", bump)
            .end(),
        _ => format!(
            "Snapshot saved at {}: {}, timeline {timeline}\nFor Kubernetes, restore it with --bump-revision {bump} \
             --mark-compacted",
            file.display(),
            show_mark(mark)
        ),
    })
}
