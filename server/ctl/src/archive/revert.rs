//! `backup revert`, which copies keys from a point of an archive into the running cluster, as ordinary writes.
//!
//! **Invariant:** a key is written only if it has not changed since the command compared it, and a second run continues
//! an interrupted one.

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
use cairn_core::types::KeyValue;
use clap::Args;
use prost::Message as _;

use super::scratch::Scratch;
use super::source::{self, At, Source};
use crate::args::Words;
use crate::client::Client;
use crate::error::{CtlError, EXIT_ERROR, Outcome};
use crate::output::{self, Format, quote};

/// The number of keys in one response of the cluster.
const PAGE_KEYS: i64 = 100;
/// The size limit of a transaction with several keys.
const TXN_BYTES_MAX: usize = 512 << 10;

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
    /// Maximum number of keys in one transaction
    #[arg(long, default_value = "128", value_parser = clap::value_parser!(u32).range(1..))]
    max_txn_ops: u32,
}

/// The keys that differ, each with its `mod_revision` in the cluster, or 0 if the cluster lacks the key.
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
    let (store, catalog) = args.source.open(&args.words.text(0)).await?;
    let point = catalog.locate(&store, target).await?;
    let pool = client.connect().await?;
    let range = pb::RangeRequest { key, range_end, limit: PAGE_KEYS, ..Default::default() };
    let probe = client
        .call(KvClient::new(pool.clone()).range(pb::RangeRequest { count_only: true, ..range.clone() }))
        .await?;
    let (running, archived) = (probe.header.unwrap_or_default().cluster_id, point.period.timeline.cluster);
    if running != archived && args.source.cluster.is_none() {
        return Err(CtlError::new(
            EXIT_ERROR,
            format!(
                "the endpoints belong to cluster {running:x}; to copy the keys of another cluster, pass --cluster {archived:x}"
            ),
        ));
    }
    let view = Replay::to(&store, &Scratch::new(&std::env::temp_dir()), &point).await?.state.view();
    let revert = Revert { client, args, pool, view };
    let differences = revert.compare(range).await?;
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
    let done = revert.apply(changes).await?;
    if done < count {
        return Err(CtlError::new(
            EXIT_ERROR,
            format!(
                "only {done} of {count} keys are reverted; raise the servers' --max-request-bytes, and repeat the command"
            ),
        ));
    }
    output::print_line(&format!("Keys reverted to {state}: {count}."))
}

struct Revert<'a> {
    client: &'a Client,
    args: &'a RevertArgs,
    pool: Pool,
    /// The archived state.
    view: StoreView,
}

impl Revert<'_> {
    async fn compare(&self, mut page: pb::RangeRequest) -> Outcome<Differences> {
        let all = RangeRequest {
            key: page.key.clone(),
            range_end: page.range_end.clone(),
            keys_only: true,
            ..Default::default()
        };
        let mut differences: Differences = self.read(&all)?.into_iter().map(|kv| (kv.key, 0)).collect();
        let mut kv = KvClient::new(self.pool.clone()).max_decoding_message_size(usize::MAX);
        loop {
            let response = self.client.call(kv.range(page.clone())).await?;
            for live in &response.kvs {
                if self
                    .archived(&live.key)?
                    .is_some_and(|old| old.value == live.value && old.lease == live.lease)
                {
                    differences.remove(&live.key);
                } else {
                    // The key would otherwise keep the whole response in memory.
                    differences.insert(Bytes::copy_from_slice(&live.key), live.mod_revision);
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
                Some(_) if revision == 0 => "create",
                Some(_) => "update",
                None if self.args.keep_new => continue,
                None => "delete",
            };
            output::print_line(&format!("{verb} {}", quote(&key)))?;
            changes.insert(key, revision);
        }
        Ok(changes)
    }

    /// Returns the number of keys that it has changed.
    async fn apply(&self, changes: Differences) -> Outcome<usize> {
        let (mut txn, mut bytes, mut done) = (pb::TxnRequest::default(), 0, 0);
        for (key, revision) in changes {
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
                done += self.commit(std::mem::take(&mut txn), done).await?;
                bytes = 0;
            }
            let (target, target_union) =
                (CompareTarget::Mod.into(), Some(TargetUnion::ModRevision(revision)));
            txn.compare.push(pb::Compare { key, target, target_union, ..Default::default() });
            txn.success.push(operation);
            bytes += size;
        }
        Ok(done + self.commit(txn, done).await?)
    }

    /// Returns the number of keys that the transaction has changed.
    async fn commit(&self, mut txn: pb::TxnRequest, done: usize) -> Outcome<usize> {
        let count = txn.success.len();
        if count == 0 {
            return Ok(0);
        }
        let key = txn.compare[0].key.clone();
        let reason = match self.client.call(KvClient::new(self.pool.clone()).txn(txn.clone())).await {
            Ok(response) if response.succeeded => return Ok(count),
            Ok(_) => "another client has changed one of the keys".to_owned(),
            // A value at the request limit leaves no room for its comparison. A plain put could overwrite a change.
            Err(error) if count == 1 && error.cause() == Some(Error::RequestTooLarge) => {
                return output::print_line(&format!("skip {}: its request is too large", quote(&key)))
                    .map(|()| 0);
            }
            Err(error) if error.cause() == Some(Error::RequestTooLarge) => {
                let (compare, success) = (txn.compare.split_off(count / 2), txn.success.split_off(count / 2));
                let first = Box::pin(self.commit(txn, done)).await?;
                let rest = pb::TxnRequest { compare, success, ..Default::default() };
                return Ok(first + Box::pin(self.commit(rest, done + first)).await?);
            }
            Err(error) => error.text,
        };
        Err(CtlError::new(
            EXIT_ERROR,
            format!("{reason}; only {done} of these changes are confirmed, and another run plans the rest"),
        ))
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
