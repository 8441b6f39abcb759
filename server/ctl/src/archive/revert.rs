//! `backup revert`, which copies keys from a point of an archive into the running cluster.
//!
//! No client may see half of a revert. If one transaction cannot make all changes of a prefix, the revert holds the prefix,
//! compares it with the archive, deletes, writes, compares again, and releases it. With `--no-hold`, or for a single key, it takes
//! the same steps with ordinary transactions.
//!
//! **Invariants:**
//! - A hold ends only if the prefix equals the archive, or if nothing was written under it.
//! - Without a hold, a key is written only if it is still as it was at the command's start. One transaction tests that and writes.
//! - A key that cannot be written does not keep the other keys from being reverted.
//! - A second run continues an interrupted one.

mod compare;
mod hold;
mod write;

use cairn_archive::format::show_mark;
use cairn_archive::{Replay, Target};
use cairn_client::Pool;
use cairn_client::proto::etcdserverpb as pb;
use cairn_client::proto::etcdserverpb::kv_client::KvClient;
use cairn_core::error::Error;
use cairn_core::mvcc::StoreView;
use cairn_core::types::ClusterId;
use clap::Args;

use self::compare::Changes;
use self::hold::Hold;
use self::write::Tally;
use super::scratch::Scratch;
use super::source::{self, At, Source};
use super::temporary;
use crate::args::Words;
use crate::client::Client;
use crate::error::{CtlError, EXIT_ERROR, Outcome};
use crate::output::{self, Format, quote};
use crate::{bulk, parse};

/// The flags of `backup revert`.
#[derive(Debug, Args)]
pub(crate) struct RevertArgs {
    #[command(flatten)]
    words: Words,
    #[command(flatten)]
    source: Source,
    #[command(flatten)]
    at: At,
    /// Revert all keys with this prefix
    #[arg(long)]
    prefix: bool,
    /// Keep the keys that did not exist at that point, instead of deleting them
    #[arg(long)]
    keep_new: bool,
    /// Let clients use the prefix meanwhile, so that they can see it half reverted
    #[arg(long, requires = "prefix")]
    no_hold: bool,
    /// Make the changes, instead of only showing them
    #[arg(long)]
    yes: bool,
    /// Cluster ID of the endpoints, to copy the keys into another cluster
    #[arg(long, value_parser = parse::member_id)]
    target_cluster: Option<ClusterId>,
    /// Maximum number of keys in one transaction
    #[arg(long, default_value = "128", value_parser = clap::value_parser!(u32).range(1..))]
    max_txn_ops: u32,
}

/// Runs `backup revert`.
pub(crate) async fn revert(client: &Client, args: &RevertArgs) -> Outcome {
    let mut target = args.at.target()?;
    if args.words.args.len() != 2 || target == Target::Latest {
        return Err(CtlError::args(
            "backup revert requires the archive's URL, a key, and --time or --revision",
        ));
    }
    if client.format != Format::Simple {
        return Err(client.format.unsupported());
    }
    let (key, range_end) = source::range(args.words.bytes(1), args.prefix)?;
    let cluster = Cluster {
        client,
        args,
        pool: client.connect().await?,
        range: pb::RangeRequest { key, range_end, ..Default::default() },
    };
    // The start comes first, because reading the archive can take minutes, in which other clients write.
    let (start, unfinished) = cluster.position().await?;
    if let Some(revision) = unfinished.filter(|_| args.at.is_age()) {
        eprintln!("note: this run completes the unfinished revert to revision {revision}");
        target = Target::Revision(revision);
    }

    let (store, catalog) = args.source.open(&args.words.text(0)).await?;
    let point = catalog.locate(&store, target).await?;
    check_cluster(args, start.cluster_id, point.period.timeline.cluster)?;
    let view = Replay::to(&store, &Scratch::new(temporary::directory()), &point).await?.state.view();
    let (revert, state) = (Revert { cluster, view }, show_mark(point.mark));
    let count = if !args.yes {
        let count = revert.plan(start.revision).await?.len();
        return output::print_line(&format!(
            "Keys to revert to {state}: {count}. Nothing is changed without --yes."
        ));
    } else if !args.may_hold() {
        revert.run(start.revision, None, &mut Tally::default()).await?
    } else if unfinished.is_none()
        && let Some(count) = revert.run_at_once(start.revision).await?
    {
        count
    } else {
        revert.run_held().await?
    };
    output::print_line(&format!("Keys reverted to {state}: {count}."))
}

impl RevertArgs {
    fn may_hold(&self) -> bool {
        self.prefix && !self.no_hold
    }
}

/// Refuses endpoints that the operator may have named by mistake.
fn check_cluster(args: &RevertArgs, running: ClusterId, archived: ClusterId) -> Outcome {
    let refusal =
        |advice| CtlError::new(EXIT_ERROR, format!("the endpoints belong to cluster {running:x}{advice}"));
    match args.target_cluster {
        Some(target) if target != running => return Err(refusal(format!(", not to {target:x}"))),
        Some(_) => return Ok(()),
        None if running == archived => return Ok(()),
        None => {}
    }
    if args.source.cluster.is_some() {
        eprintln!("note: the keys of cluster {archived:x} go to cluster {running:x}");
        return Ok(());
    }
    Err(refusal(format!(
        "; to copy the keys of cluster {archived:x} into it, pass --target-cluster {running:x}"
    )))
}

/// The keys of the running cluster.
struct Cluster<'a> {
    client: &'a Client,
    args: &'a RevertArgs,
    pool: Pool,
    range: pb::RangeRequest,
}

impl Cluster<'_> {
    /// Returns the cluster's ID and its current revision, and the target of an unfinished revert of the prefix.
    async fn position(&self) -> Outcome<(pb::ResponseHeader, Option<i64>)> {
        // A read of the prefix would wait for that revert.
        if self.args.may_hold()
            && let Some(found) = self.prefixes().await?
        {
            let hold = found.held.iter().find(|hold| hold.prefix == self.args.words.bytes(1));
            return Ok((found.header.unwrap_or_default(), hold.map(|hold| hold.target)));
        }
        let probe =
            pb::RangeRequest { range_end: Default::default(), count_only: true, ..self.range.clone() };
        let call = async || self.client.call(KvClient::new(self.pool.clone()).range(probe.clone())).await;
        Ok((bulk::once(call).await?.header.unwrap_or_default(), None))
    }
}

struct Revert<'a> {
    cluster: Cluster<'a>,
    /// The archived state.
    view: StoreView,
}

impl Revert<'_> {
    /// Reverts the prefix in one transaction, and returns the number of changed keys. Returns `None` if that is not possible.
    async fn run_at_once(&self, start: i64) -> Outcome<Option<usize>> {
        let mut plan = Vec::new();
        let changes = self.changes(start, |line| plan.push(line)).await?;
        if !self.write_at_once(&changes).await? {
            return Ok(None);
        }
        plan.iter().try_for_each(|line| output::print_line(line))?;
        Ok(Some(changes.len()))
    }

    /// Reverts the prefix under a hold, and returns the number of changed keys.
    async fn run_held(&self) -> Outcome<usize> {
        let (hold, mut tally) = (Hold::take(&self.cluster, self.view.revision()).await?, Tally::default());
        let error = match self.run(hold.revision, Some(&hold), &mut tally).await {
            Ok(count) => return hold.release().await.map(|()| count),
            Err(error) => error,
        };
        let is_untouched = !hold.is_inherited && !tally.may_have_written;
        if error.cause() == Some(Error::HoldLost) || is_untouched && hold.release().await.is_ok() {
            return Err(error);
        }
        Err(hold.unfinished(error))
    }

    /// Reverts the keys, which had their present state at the revision `start`. Returns the number of changed keys.
    async fn run(&self, start: i64, hold: Option<&Hold<'_>>, tally: &mut Tally) -> Outcome<usize> {
        let changes = self.plan(start).await?;
        let count = changes.len();
        let only = |done, ending| format!("only {done} of {count} keys are reverted; {ending}");
        if let Err(error) = self.write(&changes, hold, tally).await {
            return Err(CtlError { text: only(tally.done, error.text), ..error });
        }
        // Under a hold, the comparison alone decides, because a lease may end at any time.
        if tally.done < count && hold.is_none() {
            let remedies = Vec::from_iter(tally.remedies.iter().copied()).join("; ");
            return Err(CtlError::new(
                EXIT_ERROR,
                only(tally.done, format!("the others are named above: {remedies}")),
            ));
        }
        let mut left = if count == 0 {
            Changes::new()
        } else {
            self.changes(self.cluster.position().await?.0.revision, drop).await?
        };
        left.retain(|key, _| hold.is_some() || changes.contains_key(key));
        let Some(first) = left.keys().next() else { return Ok(tally.done) };
        let cause = tally.remedies.first().unwrap_or(&"stop their writers, and repeat the command");
        let ending = format!("{} and the others differ from the archive now: {cause}", quote(first));
        Err(CtlError::new(EXIT_ERROR, only(count.saturating_sub(left.len()), ending)))
    }

    /// Prints what happens to each key, and returns the keys to change.
    async fn plan(&self, start: i64) -> Outcome<Changes> {
        let mut printed = Ok(());
        let changes = self
            .changes(start, |line| {
                if printed.is_ok() {
                    printed = output::print_line(&line)
                }
            })
            .await?;
        printed?;
        if changes.is_empty() {
            source::hint_prefix(self.cluster.args.prefix);
        }
        Ok(changes)
    }
}
