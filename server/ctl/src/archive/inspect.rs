//! `backup list` and `backup verify` for an archive.

use cairn_archive::format::{Timeline, show_mark, show_time};
use cairn_archive::{Base, Break, Catalog, Error, Period};
use cairn_bucket::Store;
use clap::Args;

use super::scratch::Scratch;
use super::source::Source;
use crate::args::Words;
use crate::client::Client;
use crate::error::{CtlError, EXIT_ERROR, Outcome};
use crate::output::{self, Format, json::Object, table};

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
        args.source.open_thoroughly(&args.words.only("backup list requires exactly one argument")?).await?;
    warn_of_breaks(&catalog);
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

/// Prints the times between timelines, and returns the number of gaps among them.
fn warn_of_breaks(catalog: &Catalog) -> usize {
    let breaks = catalog.breaks();
    for Break { before, after, is_gap } in &breaks {
        let span = format!("between {} and {}", show_mark(*before), show_mark(*after));
        if *is_gap {
            eprintln!("warning: the archive has a gap {span}");
        } else {
            eprintln!("note: the archive has no point {span}; the cluster was idle, restored or cloned");
        }
    }
    breaks.iter().filter(|found| found.is_gap).count()
}

/// Tests a restore, and leaves a receipt.
pub(crate) async fn verify(client: &Client, args: &VerifyArgs) -> Outcome {
    if client.format != Format::Simple {
        return Err(client.format.unsupported());
    }
    let (store, catalog) =
        args.source.open_thoroughly(&args.words.only("backup verify requires exactly one argument")?).await?;
    let newest = catalog.newest_period()?;
    let last = catalog.last_used();
    let gaps = warn_of_breaks(&catalog);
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
        // Unless all bases are wanted, a replacement makes the damage before it irrelevant.
        let mut bases = Base::trusted(&period.bases);
        if args.all || bases.is_empty() {
            bases.clone_from(&period.bases);
        } else if let Some(suspect) = period.bases.iter().rfind(|base| base.is_suspect) {
            eprintln!(
                "warning: an earlier verification has failed; skipping the objects up to the base {}",
                suspect.name
            );
        }
        let bases = &bases[if args.all { 0 } else { bases.len().saturating_sub(2) }..];
        let verified =
            cairn_archive::verify(&store, &Scratch::new(super::temporary::directory()), period, bases).await;
        if is_current && verified.as_ref().is_err_and(Error::needs_new_base) {
            request_base(&store, period.timeline, bases).await;
        }
        output::print_line(&format!(
            "timeline {}: whole from {} to {}; bases compared with the replay: {}",
            period.timeline,
            show_mark(verified?),
            show_mark(period.last),
            bases.len() - 1
        ))?;
    }
    if args.all && gaps > 0 {
        return Err(CtlError::new(
            EXIT_ERROR,
            format!("each timeline is whole, but a gap precedes {gaps} of them"),
        ));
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

/// Asks the leader to replace the newest of the bases whose verification has failed, unless an earlier run has asked.
async fn request_base(store: &Store, timeline: Timeline, bases: &[Base]) {
    let Some(newest) = bases.last().filter(|_| bases.iter().all(|base| !base.is_suspect)) else { return };
    match cairn_archive::request_base(store, timeline, newest).await {
        Ok(()) => eprintln!("note: the leader will write a new base within a minute; then verify again"),
        Err(error) => eprintln!("warning: cannot ask the leader for a new base: {error}"),
    }
}
