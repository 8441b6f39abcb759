//! `backup list` and `backup verify` for an archive.

use cairn_archive::format::{show_mark, show_time};
use cairn_archive::{Catalog, Period};
use clap::Args;

use super::scratch::Scratch;
use super::source::Source;
use crate::args::Words;
use crate::client::Client;
use crate::error::{CtlError, EXIT_ERROR, Outcome};
use crate::output::{self, Format, json::Object, table};

/// The number of problems that are shown for one timeline.
const PROBLEMS_MAX: usize = 5;

/// The flags of `backup list`.
#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    pub(crate) words: Words,
    #[command(flatten)]
    pub(crate) source: Source,
}

/// The flags of `backup verify`.
#[derive(Debug, Args)]
pub(crate) struct VerifyArgs {
    #[command(flatten)]
    pub(crate) words: Words,
    #[command(flatten)]
    pub(crate) source: Source,
    /// Replay the whole archive, instead of starting at the second newest base
    #[arg(long)]
    all: bool,
}

/// Prints the restorable periods. Fails if there is none.
pub(crate) async fn list(client: &Client, args: &ListArgs) -> Outcome {
    let (_, catalog) =
        args.source.open(&args.words.only("backup list requires exactly one argument")?).await?;
    warn(&catalog);
    let row = |Period { timeline, first, last, .. }: &Period| {
        let revisions = [first, last].map(|mark| mark.counters.revision.to_string());
        let times = [first, last].map(|mark| show_time(mark.time));
        [[format!("{:x}", timeline.cluster), timeline.to_string()], times, revisions].concat()
    };
    let rows: Vec<_> = catalog.periods().map(row).collect();
    if rows.is_empty() {
        // The error gives the reason.
        catalog.newest_period()?;
    }
    match client.format {
        Format::Simple => rows.iter().try_for_each(|row| output::print_line(&row.join(", "))),
        Format::Table => {
            let titles = ["CLUSTER", "TIMELINE", "FROM", "TO", "FIRST REVISION", "LAST REVISION"];
            output::print(table::draw(&titles, &rows).as_bytes())
        }
        Format::Json => {
            let period = |row: &Vec<String>| {
                let texts = ["cluster", "timeline", "from", "to"].into_iter().zip(row);
                let object = texts.fold(Object::new(), |object, (name, text)| object.text(name, text));
                object.raw("firstRevision", &row[4]).raw("lastRevision", &row[5]).end()
            };
            output::print_line(&Object::new().opt_list("periods", &rows, period).end())
        }
        Format::Fields | Format::Protobuf => Err(client.format.unsupported()),
    }
}

/// Prints the known damage.
pub(super) fn warn(catalog: &Catalog) {
    for info in &catalog.timelines {
        info.problems.iter().take(PROBLEMS_MAX).for_each(|problem| eprintln!("warning: {problem}"));
        if info.problems.len() > PROBLEMS_MAX {
            eprintln!("warning: timeline {} has further unreadable objects", info.timeline);
        } else if info.periods.is_empty() && info.problems.is_empty() {
            eprintln!("warning: timeline {} has no complete base", info.timeline);
        }
    }
}

/// Tests a restore, and leaves a receipt.
pub(crate) async fn verify(client: &Client, args: &VerifyArgs) -> Outcome {
    if client.format != Format::Simple {
        return Err(client.format.unsupported());
    }
    let (store, catalog) =
        args.source.open(&args.words.only("backup verify requires exactly one argument")?).await?;
    let newest = catalog.newest_period()?;
    // After a clone has used the URL, the running cluster's timeline is not the newest, but the one that ends last.
    let last =
        catalog.timelines.iter().max_by_key(|info| info.end.map(|end| end.time)).map(|info| info.timeline);
    warn(&catalog);
    for info in &catalog.timelines {
        let is_current = Some(info.timeline) == last
            || info.timeline == newest.timeline
            || info.timeline > newest.timeline && info.end.is_none();
        // Without a gap, the bases of a timeline's last period reach back to its start.
        let period = match (
            info.periods.last().filter(|period| info.end == Some(period.last)),
            info.problems.last(),
        ) {
            _ if !is_current && !args.all => continue,
            (period, Some(problem)) if args.all || period.is_none() => return Err(problem.clone().into()),
            (Some(period), _) => period,
            (None, _) if !is_current => continue,
            (None, _) => {
                return Err(CtlError::new(
                    EXIT_ERROR,
                    format!("the end of timeline {} is not restorable", info.timeline),
                ));
            }
        };
        let bases = &period.bases[if args.all { 0 } else { period.bases.len().saturating_sub(2) }..];
        cairn_archive::verify(&store, &Scratch::new(super::temporary::directory()), period, bases).await?;
        output::print_line(&format!(
            "timeline {}: whole from {} to {}; bases compared with the replay: {}",
            period.timeline,
            show_mark(bases[0].manifest.end.mark),
            show_mark(period.last),
            bases.len() - 1
        ))?;
    }
    // A chosen timeline may be an old one, which says nothing about the running cluster's.
    if args.source.timeline.is_none()
        && let Err(error) =
            cairn_archive::leave_receipt(&store, newest.timeline.cluster, cairn_bucket::random()).await
    {
        eprintln!("warning: the members will not learn of this verification: {error}");
    }
    Ok(())
}
