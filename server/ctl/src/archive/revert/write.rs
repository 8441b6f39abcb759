//! Writes the archived keys in transactions. The deletions come first, because a full store still accepts them.

use std::collections::BTreeSet;

use bytes::Bytes;
use cairn_client::proto::etcdserverpb as pb;
use cairn_client::proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use cairn_client::proto::etcdserverpb::kv_client::KvClient;
use cairn_client::proto::etcdserverpb::request_op::Request;
use cairn_core::error::Error;
use cairn_core::types::KeyValue;
use prost::Message as _;

use super::Revert;
use super::compare::{Changes, UNKNOWN};
use super::hold::Hold;
use crate::bulk;
use crate::error::{CtlError, Outcome};
use crate::output::{self, quote};

/// The size limit of a transaction with several keys.
const TXN_BYTES_MAX: usize = 512 << 10;

/// The result of the writes so far.
#[derive(Default)]
pub(super) struct Tally {
    pub(super) done: usize,
    pub(super) may_have_written: bool,
    /// What would help the skipped keys.
    pub(super) remedies: BTreeSet<&'static str>,
}

/// Why the cluster has rejected a transaction, which one of its keys can cause.
struct Obstacle {
    reason: &'static str,
    remedy: &'static str,
}

/// The write of one key, and the `mod_revision` that the key must have unless its prefix is held.
struct Step {
    key: Bytes,
    revision: i64,
    operation: pb::RequestOp,
}

impl Step {
    fn deletes(&self) -> bool {
        matches!(self.operation.request, Some(Request::RequestDeleteRange(_)))
    }

    fn bytes(&self) -> usize {
        self.operation.encoded_len() + self.key.len()
    }
}

impl Revert<'_> {
    /// Makes all changes in one transaction. Returns false if they do not fit, or if that has perhaps not worked.
    pub(super) async fn write_at_once(&self, changes: &Changes) -> Outcome<bool> {
        if changes.len() > self.cluster.args.max_txn_ops as usize {
            return Ok(false);
        }
        let steps: Vec<Step> =
            changes.iter().map(|(key, revision)| self.step(key, *revision)).collect::<Outcome<_>>()?;
        let fits = steps.len() == 1 || steps.iter().map(Step::bytes).sum::<usize>() <= TXN_BYTES_MAX;
        Ok(steps.is_empty() || fits && matches!(self.send(&steps, None).await, Ok(None)))
    }

    pub(super) async fn write(
        &self,
        changes: &Changes,
        hold: Option<&Hold<'_>>,
        tally: &mut Tally,
    ) -> Outcome {
        for deletes in [true, false] {
            let (mut steps, mut bytes) = (Vec::new(), 0);
            for (key, &revision) in changes {
                let step = self.step(key, revision)?;
                if step.deletes() != deletes {
                    continue;
                }
                if revision == UNKNOWN && hold.is_none() {
                    output::print_line(&format!(
                        "skip {}: a compaction hides when it was deleted",
                        quote(key)
                    ))?;
                    tally.remedies.insert("repeat the command");
                    continue;
                }
                if steps.len() == self.cluster.args.max_txn_ops as usize
                    || bytes + step.bytes() > TXN_BYTES_MAX
                {
                    self.commit(&std::mem::take(&mut steps), hold, tally).await?;
                    bytes = 0;
                }
                bytes += step.bytes();
                steps.push(step);
            }
            self.commit(&steps, hold, tally).await?;
        }
        Ok(())
    }

    fn step(&self, key: &Bytes, revision: i64) -> Outcome<Step> {
        let request = match self.archived(key)? {
            Some(KeyValue { key, value, lease, .. }) => {
                Request::RequestPut(pb::PutRequest { key, value, lease, ..Default::default() })
            }
            None => {
                Request::RequestDeleteRange(pb::DeleteRangeRequest { key: key.clone(), ..Default::default() })
            }
        };
        Ok(Step { key: key.clone(), revision, operation: pb::RequestOp { request: Some(request) } })
    }

    /// Halves a rejected transaction until the keys that cause the rejection are alone, and names those keys.
    async fn commit(&self, steps: &[Step], hold: Option<&Hold<'_>>, tally: &mut Tally) -> Outcome {
        let mut pending = vec![steps];
        while let Some(steps) = pending.pop() {
            let Some(first) = steps.first().map(|step| quote(&step.key)) else { continue };
            let obstacle = self.send(steps, hold).await.map_err(|error| {
                let ending = if error.cause() == Some(Error::NoSpace) {
                    "the deletions are done; make room with cairnctl compact, defrag and alarm disarm, and repeat the command".to_owned()
                } else {
                    tally.may_have_written = true;
                    format!("the keys from {first} on are not confirmed, and another run plans them")
                };
                CtlError { text: format!("{}; {ending}", error.text), ..error }
            })?;
            match obstacle {
                None => (tally.done, tally.may_have_written) = (tally.done + steps.len(), true),
                Some(Obstacle { reason, remedy }) if steps.len() == 1 => {
                    output::print_line(&format!("skip {first}: {reason}"))?;
                    tally.remedies.insert(remedy);
                }
                Some(_) => {
                    let (front, back) = steps.split_at(steps.len() / 2);
                    pending.extend([back, front]);
                }
            }
        }
        Ok(())
    }

    async fn send(&self, steps: &[Step], hold: Option<&Hold<'_>>) -> Outcome<Option<Obstacle>> {
        let obstacle = |reason, remedy| Ok(Some(Obstacle { reason, remedy }));
        let txn = pb::TxnRequest {
            success: steps.iter().map(|step| step.operation.clone()).collect(),
            ..Default::default()
        };
        let result = match hold {
            Some(hold) => hold.write(txn).await.map(|()| true),
            None => {
                self.send_guarded(pb::TxnRequest { compare: steps.iter().map(guard).collect(), ..txn }).await
            }
        };
        let error = match result {
            Ok(true) => return Ok(None),
            Ok(false) => {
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

    /// After an unknown outcome, a repetition could undo a deletion that has followed the first attempt.
    async fn send_guarded(&self, txn: pb::TxnRequest) -> Outcome<bool> {
        let mut kv = KvClient::new(self.cluster.pool.clone());
        Ok(bulk::once(async || self.cluster.client.call(kv.txn(txn.clone())).await).await?.succeeded)
    }
}

fn guard(step: &Step) -> pb::Compare {
    let (target, target_union) = (CompareTarget::Mod.into(), Some(TargetUnion::ModRevision(step.revision)));
    pb::Compare { key: step.key.clone(), target, target_union, ..Default::default() }
}
