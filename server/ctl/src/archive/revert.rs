//! `backup revert`, which copies keys from a point of an archive into the running cluster, as ordinary writes.
//!
//! **Invariants:**
//! - A key is written only if it is still as it was at the command's start. One transaction tests that and writes.
//! - A key that cannot be written does not keep the other keys from being reverted.
//! - A second run continues an interrupted one.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use cairn_archive::format::show_mark;
use cairn_archive::{Replay, Target};
use cairn_client::Pool;
use cairn_client::proto::etcdserverpb as pb;
use cairn_client::proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use cairn_client::proto::etcdserverpb::kv_client::KvClient;
use cairn_client::proto::etcdserverpb::lease_client::LeaseClient;
use cairn_client::proto::etcdserverpb::request_op::Request;
use cairn_core::api::RangeRequest;
use cairn_core::error::Error;
use cairn_core::mvcc::{RangeOutcome, StoreView};
use cairn_core::types::{ClusterId, KeyValue};
use clap::Args;
use prost::Message as _;

use super::scratch::Scratch;
use super::source::{self, At, Source};
use super::temporary;
use crate::args::Words;
use crate::client::Client;
use crate::error::{CtlError, EXIT_ERROR, Outcome};
use crate::output::{self, Format, quote};
use crate::parse;

/// The number of keys in one response of the cluster.
const PAGE_KEYS: i64 = 100;
/// The size limit of a transaction with several keys.
const TXN_BYTES_MAX: usize = 512 << 10;
/// The revision of a key that is absent, but may have been deleted after the command's start.
const UNKNOWN: i64 = -1;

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

/// The keys that differ, each with the `mod_revision` that it must still have, 0 if the key must still be absent, or [`UNKNOWN`].
type Differences = BTreeMap<Bytes, i64>;

/// Runs `backup revert`.
pub(crate) async fn revert(client: &Client, args: &RevertArgs) -> Outcome {
    let target = args.at.target()?;
    if args.words.args.len() != 2 || target == Target::Latest {
        return Err(CtlError::args(
            "backup revert requires the archive's URL, a key, and --time or --revision",
        ));
    }
    if client.format != Format::Simple {
        return Err(client.format.unsupported());
    }
    let (key, range_end) = source::range(args.words.bytes(1), args.prefix)?;
    let range = pb::RangeRequest { key, range_end, limit: PAGE_KEYS, ..Default::default() };
    // The start comes first, because reading the archive can take minutes, in which other clients write.
    let pool = client.connect().await?;
    let probe = pb::RangeRequest { count_only: true, ..range.clone() };
    let start = client.call(KvClient::new(pool.clone()).range(probe)).await?.header.unwrap_or_default();

    let (store, catalog) = args.source.open(&args.words.text(0)).await?;
    let point = catalog.locate(&store, target).await?;
    check_cluster(args, start.cluster_id, point.period.timeline.cluster)?;
    let view = Replay::to(&store, &Scratch::new(temporary::directory()), &point).await?.state.view();
    let revert = Revert { client, args, pool, view };
    let differences = revert.compare(range, start.revision).await?;
    if differences.is_empty() {
        source::hint_prefix(args.prefix);
    }
    let changes = revert.plan(differences).await?;
    let (count, state) = (changes.len(), show_mark(point.mark));
    if !args.yes {
        return output::print_line(&format!(
            "Keys to revert to {state}: {count}. Nothing is changed without --yes."
        ));
    }
    let mut tally = Tally::default();
    let ending = match revert.apply(changes, &mut tally).await {
        Ok(()) if tally.done == count => {
            return output::print_line(&format!("Keys reverted to {state}: {count}."));
        }
        Ok(()) => format!("the others are named above: {}", Vec::from_iter(tally.remedies).join("; ")),
        Err(error) => error.text,
    };
    Err(CtlError::new(EXIT_ERROR, format!("only {} of {count} keys are reverted; {ending}", tally.done)))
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

/// The result of the writes so far.
#[derive(Default)]
struct Tally {
    done: usize,
    /// What would help the skipped keys.
    remedies: BTreeSet<&'static str>,
}

/// Why the cluster has rejected a transaction, which one of its keys can cause.
struct Obstacle {
    reason: &'static str,
    remedy: &'static str,
}

struct Revert<'a> {
    client: &'a Client,
    args: &'a RevertArgs,
    pool: Pool,
    /// The archived state.
    view: StoreView,
}

impl Revert<'_> {
    /// Compares the archived keys with the cluster's keys at the revision `start`.
    async fn compare(&self, mut page: pb::RangeRequest, start: i64) -> Outcome<Differences> {
        let all = RangeRequest {
            key: page.key.clone(),
            range_end: page.range_end.clone(),
            keys_only: true,
            ..Default::default()
        };
        let mut differences: Differences = self.read(&all)?.into_iter().map(|kv| (kv.key, 0)).collect();
        let mut kv = KvClient::new(self.pool.clone()).max_decoding_message_size(usize::MAX);
        page.revision = start;
        loop {
            let response = match self.client.call(kv.range(page.clone())).await {
                // The current keys also show whether they have changed since the start, but a deletion leaves no trace.
                Err(error) if page.revision != 0 && error.cause() == Some(Error::Compacted) => {
                    page.revision = 0;
                    differences.range_mut(page.key.clone()..).for_each(|(_, revision)| *revision = UNKNOWN);
                    continue;
                }
                response => response?,
            };
            for live in &response.kvs {
                if self
                    .archived(&live.key)?
                    .is_some_and(|old| old.value == live.value && old.lease == live.lease)
                {
                    differences.remove(&live.key);
                } else {
                    // The key would otherwise keep the whole response in memory.
                    differences.insert(Bytes::copy_from_slice(&live.key), live.mod_revision.min(start));
                }
            }
            match response.kvs.last().filter(|_| response.more) {
                Some(last) => page.key = [&last.key[..], &[0]].concat().into(),
                None => return Ok(differences),
            }
        }
    }

    /// Prints what happens to each key, and returns the keys to change.
    async fn plan(&self, differences: Differences) -> Outcome<Differences> {
        let (mut changes, mut checked, mut ended) =
            (Differences::new(), BTreeSet::from([0]), BTreeSet::new());
        for (key, revision) in differences {
            let lease = self.archived(&key)?.map(|old| old.lease);
            if let Some(id) = lease.filter(|id| checked.insert(*id)) {
                let request = pb::LeaseTimeToLiveRequest { id, keys: false };
                if self
                    .client
                    .call(LeaseClient::new(self.pool.clone()).lease_time_to_live(request))
                    .await?
                    .ttl
                    < 0
                {
                    ended.insert(id);
                }
            }
            let verb = match lease {
                // Without its lease, a lock or a registration would never expire.
                Some(id) if ended.contains(&id) => {
                    output::print_line(&format!("skip {}: its lease {id:016x} has ended", quote(&key)))?;
                    continue;
                }
                Some(_) if matches!(revision, 0 | UNKNOWN) => "create",
                Some(_) => "update",
                None if self.args.keep_new => continue,
                None => "delete",
            };
            output::print_line(&format!("{verb} {}", quote(&key)))?;
            changes.insert(key, revision);
        }
        Ok(changes)
    }

    async fn apply(&self, changes: Differences, tally: &mut Tally) -> Outcome {
        let mut txn = pb::TxnRequest::default();
        let mut bytes = 0;
        for (key, revision) in changes {
            if revision == UNKNOWN {
                output::print_line(&format!("skip {}: a compaction hides when it was deleted", quote(&key)))?;
                tally.remedies.insert("repeat the command");
                continue;
            }
            let request = match self.archived(&key)? {
                Some(KeyValue { key, value, lease, .. }) => {
                    Request::RequestPut(pb::PutRequest { key, value, lease, ..Default::default() })
                }
                None => Request::RequestDeleteRange(pb::DeleteRangeRequest {
                    key: key.clone(),
                    ..Default::default()
                }),
            };
            let operation = pb::RequestOp { request: Some(request) };
            let size = operation.encoded_len() + key.len();
            if txn.success.len() == self.args.max_txn_ops as usize || bytes + size > TXN_BYTES_MAX {
                self.commit(std::mem::take(&mut txn), tally).await?;
                bytes = 0;
            }
            let (target, target_union) =
                (CompareTarget::Mod.into(), Some(TargetUnion::ModRevision(revision)));
            txn.compare.push(pb::Compare { key, target, target_union, ..Default::default() });
            txn.success.push(operation);
            bytes += size;
        }
        self.commit(txn, tally).await
    }

    /// Halves a rejected transaction until the keys that cause the rejection are alone, and names those keys.
    async fn commit(&self, txn: pb::TxnRequest, tally: &mut Tally) -> Outcome {
        let mut pending = vec![txn];
        while let Some(mut txn) = pending.pop() {
            let Some(first) = txn.compare.first().map(|compare| quote(&compare.key)) else { continue };
            let count = txn.success.len();
            // After an unknown outcome, a repetition could undo a deletion that has followed the first attempt.
            let obstacle = self.send(txn.clone()).await.map_err(|error| {
                let text = format!(
                    "{}; the keys from {first} on are not confirmed, and another run plans them",
                    error.text
                );
                CtlError::new(EXIT_ERROR, text)
            })?;
            match obstacle {
                None => tally.done += count,
                Some(Obstacle { reason, remedy }) if count == 1 => {
                    output::print_line(&format!("skip {first}: {reason}"))?;
                    tally.remedies.insert(remedy);
                }
                Some(_) => {
                    let compare = txn.compare.split_off(count / 2);
                    let success = txn.success.split_off(count / 2);
                    pending.extend([pb::TxnRequest { compare, success, ..Default::default() }, txn]);
                }
            }
        }
        Ok(())
    }

    async fn send(&self, txn: pb::TxnRequest) -> Outcome<Option<Obstacle>> {
        let obstacle = |reason, remedy| Ok(Some(Obstacle { reason, remedy }));
        let error = match self.client.call(KvClient::new(self.pool.clone()).txn(txn)).await {
            Ok(response) if response.succeeded => return Ok(None),
            Ok(_) => {
                return obstacle(
                    "another client has changed it",
                    "to overwrite a changed key, stop its writer, and repeat the command",
                );
            }
            Err(error) => error,
        };
        match error.cause() {
            // A value at the request limit leaves no room for its comparison. A plain put could overwrite a change.
            Some(Error::RequestTooLarge | Error::TooManyOps) => obstacle(
                "its request is too large",
                "raise the servers' --max-request-bytes, and repeat the command",
            ),
            Some(Error::PermissionDenied) => {
                obstacle("permission denied", "repeat the command as a user who may write them")
            }
            Some(Error::LeaseNotFound) => obstacle("its lease has ended", "a key cannot outlive its lease"),
            _ => Err(error),
        }
    }

    fn archived(&self, key: &Bytes) -> Outcome<Option<KeyValue>> {
        Ok(self.read(&RangeRequest { key: key.clone(), ..Default::default() })?.pop())
    }

    fn read(&self, request: &RangeRequest) -> Outcome<Vec<KeyValue>> {
        match self.view.range(request, None)?.map_err(|error| CtlError::new(EXIT_ERROR, error.to_string()))? {
            RangeOutcome::Done(response) => Ok(response.kvs),
            RangeOutcome::TooLarge => unreachable!("the range has no limit"),
        }
    }
}
