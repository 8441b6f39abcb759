//! The model of limits and holds. It keeps no counts, but derives each figure from all versions of all keys.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_core::api::{Limits, PrefixOp, PutRequest, RequestOp, ResponseBody, TxnRequest};
use cairn_core::command::Op;
use cairn_core::error::Error;
use cairn_core::types::{KeyRange, prefix_end};

use super::Model;

/// What each version costs beside its key and its value.
const OVERHEAD: u64 = 256;

/// The limits and the holds.
#[derive(Debug, Default)]
pub struct Prefixes {
    /// The limits of each prefix.
    pub limits: BTreeMap<Bytes, Limits>,
    /// The ID of each hold, and the revision at which its prefix was last free.
    pub holds: BTreeMap<Bytes, (u64, i64)>,
    /// Whether a limit refuses the next command. The members may count a little more history than the model, so the caller
    /// decides this, and checks it against [`Model::usage`].
    pub is_next_refused: bool,
}

/// What a prefix uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct Usage {
    pub keys: u64,
    pub live_bytes: u64,
    pub history_bytes: u64,
}

/// Returns whether a range has room for a key with a prefix.
pub fn meets(range: &KeyRange, prefix: &Bytes) -> bool {
    let end = Bytes::from(prefix_end(prefix));
    match range {
        KeyRange::Single(key) => key.starts_with(prefix),
        KeyRange::HalfOpen(from, to) => from.max(prefix) < to.min(&end),
        KeyRange::From(from) => *from < end,
    }
}

fn ranges(txn: &TxnRequest) -> Vec<KeyRange> {
    let compared = txn.compare.iter().map(|it| KeyRange::new(it.key.clone(), it.range_end.clone()));
    let named = txn.success.iter().chain(&txn.failure).flat_map(|op| match op {
        RequestOp::Range(range) => vec![range.range()],
        RequestOp::Put(put) => vec![KeyRange::Single(put.key.clone())],
        RequestOp::DeleteRange(delete) => vec![delete.range()],
        RequestOp::Txn(nested) => ranges(nested),
    });
    compared.chain(named).collect()
}

fn overlaps<T>(map: &BTreeMap<Bytes, T>, prefix: &Bytes) -> bool {
    map.keys().any(|other| other != prefix && (other.starts_with(prefix) || prefix.starts_with(other)))
}

impl Prefixes {
    pub(super) fn holds_back(&self, op: &Op) -> bool {
        self.holds.keys().any(|prefix| match op {
            Op::Put(put) => put.key.starts_with(prefix),
            Op::DeleteRange(delete) => meets(&delete.range(), prefix),
            Op::Txn(txn) => ranges(txn).iter().any(|range| meets(range, prefix)),
            _ => false,
        })
    }
}

impl Model {
    /// Returns what a prefix uses now.
    pub fn usage(&self, prefix: &[u8]) -> Usage {
        let mut usage = Usage::default();
        for (key, versions) in self.keys.iter().filter(|(key, _)| key.starts_with(prefix)) {
            for (at, (revision, kv)) in versions.iter().enumerate() {
                let bytes = OVERHEAD + (key.len() + kv.as_ref().map_or(0, |kv| kv.value.len())) as u64;
                // A deletion is history from the start, and a put from the next change on.
                match if kv.is_some() { versions.get(at + 1).map(|next| next.0) } else { Some(*revision) } {
                    None => (usage.keys, usage.live_bytes) = (usage.keys + 1, usage.live_bytes + bytes),
                    Some(since) if since > self.compact => usage.history_bytes += bytes,
                    Some(_) => {}
                }
            }
        }
        usage
    }

    /// Returns the revision and the key of each change in a range after a revision, and whether it is a put.
    pub fn changes(&self, range: &KeyRange, after: i64) -> Vec<(i64, Bytes, bool)> {
        let mut changes = Vec::new();
        for (key, versions) in self.keys.iter().filter(|(key, _)| range.contains(key)) {
            changes.extend(
                versions
                    .iter()
                    .filter(|(at, _)| *at > after)
                    .map(|(at, kv)| (*at, key.clone(), kv.is_some())),
            );
        }
        changes.sort_by_key(|(at, ..)| *at);
        changes
    }

    /// Returns the bytes and the keys that a client's command would add to a prefix.
    pub fn demand(&self, op: &Op, prefix: &[u8]) -> (u64, u64) {
        let puts: Vec<&PutRequest> = match op {
            Op::Put(put) => vec![put],
            Op::Txn(txn) => self
                .chosen_ops(txn)
                .into_iter()
                .filter_map(|op| if let RequestOp::Put(put) = op { Some(put) } else { None })
                .collect(),
            _ => Vec::new(),
        };
        puts.iter().filter(|put| put.key.starts_with(prefix)).fold((0, 0), |(bytes, keys), put| {
            let current = self.latest(&put.key);
            let value = current.filter(|_| put.ignore_value).map_or(&put.value, |kv| &kv.value);
            (bytes + OVERHEAD + (put.key.len() + value.len()) as u64, keys + u64::from(current.is_none()))
        })
    }

    pub(super) fn prefix_command(&mut self, op: &PrefixOp) -> Result<ResponseBody, Error> {
        let Prefixes { limits, holds, .. } = &mut self.prefixes;
        match op {
            PrefixOp::Limit { prefix, .. } if overlaps(limits, prefix) => return Err(Error::PrefixOverlaps),
            PrefixOp::Limit { prefix, change } => {
                let limits = limits.entry(prefix.clone()).or_default();
                limits.bytes = change.bytes.unwrap_or(limits.bytes);
                limits.keys = change.keys.unwrap_or(limits.keys);
                limits.write_bytes_per_second =
                    change.write_bytes_per_second.unwrap_or(limits.write_bytes_per_second);
            }
            PrefixOp::Unlimit { prefix } => drop(limits.remove(prefix).ok_or(Error::PrefixNotLimited)?),
            PrefixOp::Count(_) => {}
            PrefixOp::Hold(hold) if overlaps(holds, &hold.prefix) => return Err(Error::PrefixOverlaps),
            PrefixOp::Hold(hold) => {
                holds.entry(hold.prefix.clone()).or_insert((0, self.revision)).0 = hold.id
            }
            PrefixOp::Write { prefix, id, txn } => {
                holds.get(prefix).filter(|(holder, _)| holder == id).ok_or(Error::HoldLost)?;
                return self.txn(txn).map(ResponseBody::Txn);
            }
            PrefixOp::Release { prefix, id } => {
                let (holder, _) = holds.get(prefix).ok_or(Error::PrefixNotHeld)?;
                if id.is_some_and(|id| id != *holder) {
                    return Err(Error::HoldLost);
                }
                holds.remove(prefix);
            }
        }
        Ok(ResponseBody::Done)
    }
}
