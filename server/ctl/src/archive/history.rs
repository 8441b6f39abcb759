//! `backup history`, which shows the changes of keys. The effect of a transaction or of a deletion depends on the state,
//! so the command replays the log.

use cairn_archive::format::{show_mark, show_time};
use cairn_archive::{Period, Replay, Target};
use cairn_core::command::{Command, Op};
use cairn_core::mvcc::{Change, HistoryLimits};
use cairn_core::record::{Record, UnixMicros};
use cairn_core::types::{EventKind, KeyRange, Revision};
use clap::Args;

use super::scratch::Scratch;
use super::source::{self, Source};
use crate::args::Words;
use crate::client::Client;
use crate::error::{CtlError, EXIT_ERROR, Outcome};
use crate::output::{self, Format, json::Object, quote};

const ONE_REVISION: HistoryLimits = HistoryLimits { rows: 1, bytes: 1, revision_rows: usize::MAX };

/// The flags of `backup history`.
#[derive(Debug, Args)]
pub(crate) struct HistoryArgs {
    #[command(flatten)]
    words: Words,
    #[command(flatten)]
    source: Source,
    /// Show all keys with this prefix
    #[arg(long)]
    prefix: bool,
    /// Start of the period, as a time or an age
    #[arg(long, value_parser = source::time, default_value = "1h")]
    since: UnixMicros,
    /// End of the period, as a time or an age
    #[arg(long, value_parser = source::time)]
    until: Option<UnixMicros>,
    /// Show the values too
    #[arg(long)]
    values: bool,
}

/// Runs `backup history`.
pub(crate) async fn history(client: &Client, args: &HistoryArgs) -> Outcome {
    if args.words.args.len() != 2 {
        return Err(CtlError::args("backup history requires the archive's URL and a key"));
    }
    if !matches!(client.format, Format::Simple | Format::Json) {
        return Err(client.format.unsupported());
    }
    let (key, range_end) = source::range(args.words.bytes(1), args.prefix)?;
    let (range, until) = (KeyRange::new(key, range_end), args.until.unwrap_or(UnixMicros::MAX));
    if until < args.since {
        return Err(CtlError::args("--until must not be before --since, which is an hour ago by default"));
    }
    let overlaps = |period: &&Period| period.first.time <= until && args.since <= period.last.time;
    let (mut store, mut catalog) = args.source.open(&args.words.text(0)).await?;
    let mut is_whole = true;
    for period in catalog.periods().filter(overlaps) {
        is_whole &= period.is_whole(&store, Target::Time(args.since - 1), Target::Time(until)).await;
    }
    if !is_whole {
        // Only a thorough catalog leads around missing segments.
        (store, catalog) = args.source.open_thoroughly(&args.words.text(0)).await?;
    }
    let newest = catalog.newest_period()?;
    let [start, end] = [catalog.periods().next().unwrap_or(newest).first, newest.last].map(show_mark);
    if !catalog.periods().any(|period| overlaps(&period)) {
        return Err(CtlError::new(
            EXIT_ERROR,
            format!("the archive has nothing between --since and --until; it reaches from {start} to {end}"),
        ));
    }
    for (before, after) in catalog.periods().zip(catalog.periods().skip(1)) {
        if before.last.time.max(args.since) < after.first.time.min(until) {
            eprintln!(
                "warning: the archive has a gap between {} and {}",
                show_mark(before.last),
                show_mark(after.first)
            );
        }
    }
    let mut has_changes = false;
    for period in catalog.periods().filter(overlaps) {
        let mut from = period.locate(&store, Target::Time(args.since - 1)).await?;
        let to = period.locate(&store, Target::Time(until)).await?;
        eprintln!("timeline {}, from {} to {}", period.timeline, show_mark(from.mark), show_mark(to.mark));
        // After a step of the clock, a period starts with a change instead of a base.
        if from.mark.time >= args.since && period.bases[0].index < from.mark.index {
            from.mark.index -= 1;
        }
        let scratch = Scratch::new(super::temporary::directory());
        let mut replay = Replay::to(&store, &scratch, &from).await?;
        while replay.mark.index < to.mark.index {
            let before = replay.mark.counters.revision;
            let record = replay.step(to.segment).await?;
            let changes = replay.state.view().changes(Revision::new(before + 1, 0), ONE_REVISION)?;
            let mut changes = changes.unwrap_or_default().0;
            changes.retain(|change| range.contains(&change.kv.key));
            if !changes.is_empty() {
                has_changes = true;
                scratch.steps.bar.suspend(|| print(client.format, args.values, period, &record, &changes))?;
            }
        }
    }
    if !has_changes {
        source::hint_prefix(args.prefix);
    }
    Ok(())
}

fn print(format: Format, values: bool, period: &Period, record: &Record, changes: &[Change]) -> Outcome {
    let command = Command::decode(&record.data).map_err(|error| CtlError::new(EXIT_ERROR, error))?;
    let (time, user) = (show_time(record.mark.time), command.caller.identity().map(|(name, _)| name));
    let lease = if let Op::LeaseRevoke { id } = command.op { Some(id) } else { None };
    changes.iter().try_for_each(|Change { revision, kind, kv, .. }| {
        let (name, value) = match kind {
            EventKind::Put => ("PUT", values.then_some(&kv.value[..])),
            EventKind::Delete => ("DELETE", None),
        };
        if format == Format::Json {
            let object = Object::new().text("timeline", &period.timeline.to_string()).text("time", &time);
            let object = object.raw("revision", revision.main).text("type", name).opt_bytes("key", &kv.key);
            let object = object
                .opt_bytes("value", value.unwrap_or_default())
                .opt_text("user", user.unwrap_or_default());
            return output::print_line(&object.opt_number("endedLease", lease.unwrap_or(0)).end());
        }
        let mut line = format!("{time} {} {name} {}", revision.main, quote(&kv.key));
        line.extend(value.map(|value| format!(" {}", quote(value))));
        line.extend(user.map(|user| format!(" by {}", quote(user))));
        line.extend(lease.map(|lease| format!(" at the end of lease {lease:016x}")));
        output::print_line(&line)
    })
}
