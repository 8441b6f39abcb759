//! Finds the keys in which the cluster differs from the archive.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_client::proto::etcdserverpb as pb;
use cairn_client::proto::etcdserverpb::kv_client::KvClient;
use cairn_client::proto::etcdserverpb::lease_client::LeaseClient;
use cairn_core::api::RangeRequest;
use cairn_core::error::Error;
use cairn_core::mvcc::RangeOutcome;
use cairn_core::types::{KeyValue, LeaseId};

use super::{Cluster, Revert};
use crate::bulk;
use crate::error::{CtlError, EXIT_ERROR, Outcome};
use crate::output::quote;

/// The number of keys in one response of the cluster.
const PAGE_KEYS: i64 = 100;
/// The revision of a key that is absent, but may have been deleted after the command's start.
pub(super) const UNKNOWN: i64 = -1;

/// The keys that differ, each with the `mod_revision` that it must still have, 0 if the key must still be absent, or [`UNKNOWN`].
pub(super) type Changes = BTreeMap<Bytes, i64>;

impl Revert<'_> {
    /// Returns the keys to change since the revision `start`, and gives `report` a line about each key that differs.
    pub(super) async fn changes(&self, start: i64, mut report: impl FnMut(String)) -> Outcome<Changes> {
        let (mut changes, mut has_ended) = (Changes::new(), BTreeMap::from([(0, false)]));
        for (key, revision) in self.differences(start).await? {
            let lease = self.archived(&key)?.map(|old| old.lease);
            if let Some(id) = lease.filter(|id| !has_ended.contains_key(id)) {
                has_ended.insert(id, self.has_ended(id).await?);
            }
            let verb = match lease {
                // Without its lease, a lock or a registration would never expire.
                Some(id) if has_ended[&id] => {
                    report(format!("skip {}: its lease {id:016x} has ended", quote(&key)));
                    continue;
                }
                Some(_) if matches!(revision, 0 | UNKNOWN) => "create",
                Some(_) => "update",
                None if self.cluster.args.keep_new => continue,
                None => "delete",
            };
            report(format!("{verb} {}", quote(&key)));
            changes.insert(key, revision);
        }
        Ok(changes)
    }

    async fn differences(&self, start: i64) -> Outcome<Changes> {
        let Cluster { client, pool, range, .. } = &self.cluster;
        let all = RangeRequest {
            key: range.key.clone(),
            range_end: range.range_end.clone(),
            keys_only: true,
            ..Default::default()
        };
        let mut differences: Changes = self.read(&all)?.into_iter().map(|kv| (kv.key, 0)).collect();
        let mut kv = KvClient::new(pool.clone()).max_decoding_message_size(usize::MAX);
        let mut page = pb::RangeRequest { limit: PAGE_KEYS, revision: start, ..range.clone() };
        loop {
            let response = match bulk::idempotent(async || client.call(kv.range(page.clone())).await).await {
                // The current keys also show whether they have changed since the start, but a deletion leaves no trace.
                Err(error) if error.cause() == Some(Error::Compacted) => {
                    page.revision = self.cluster.position().await?.0.revision;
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

    async fn has_ended(&self, id: LeaseId) -> Outcome<bool> {
        let mut leases = LeaseClient::new(self.cluster.pool.clone());
        let call = async || {
            self.cluster
                .client
                .call(leases.lease_time_to_live(pb::LeaseTimeToLiveRequest { id, keys: false }))
                .await
        };
        Ok(bulk::idempotent(call).await?.ttl < 0)
    }

    pub(super) fn archived(&self, key: &Bytes) -> Outcome<Option<KeyValue>> {
        Ok(self.read(&RangeRequest { key: key.clone(), ..Default::default() })?.pop())
    }

    fn read(&self, request: &RangeRequest) -> Outcome<Vec<KeyValue>> {
        match self.view.range(request, None)?.map_err(|error| CtlError::new(EXIT_ERROR, error.to_string()))? {
            RangeOutcome::Done(response) => Ok(response.kvs),
            RangeOutcome::TooLarge => unreachable!("the range has no limit"),
        }
    }
}
