//! Computes HashKV directly from a database in etcd's format, so that the command needs no writable directory.
//!
//! Invariant: the result equals that of `StoreView::hash_kv` after a restore. Memory holds the live keys, but no values.

use std::collections::HashMap;

use cairn_core::bolt::rows;
use cairn_core::error::{Error, Fatal};
use cairn_core::mvcc::{HashKv, Import};
use cairn_core::types::Revision;

use crate::import::Source;

/// Returns the hash of the history up to `revision` (0 for the last revision).
///
/// # Errors
/// The outer error is a damaged file, and the inner error a revision that the file lacks.
pub fn hash_kv(source: &Source<'_>, revision: i64) -> Result<Result<HashKv, Error>, Fatal> {
    let compact_revision = source.compacted()?;
    let (mut live, last) = live_changes(source, if revision == 0 { i64::MAX } else { revision })?;
    let current = last.max(compact_revision).max(1);
    if revision > current {
        return Ok(Err(Error::FutureRevision));
    }
    if (1..compact_revision).contains(&revision) {
        return Ok(Err(Error::Compacted));
    }
    if live.is_empty() {
        (live, _) = live_changes(source, compact_revision)?;
    }
    let hash_revision = if revision == 0 { current } else { revision };
    let mut hash = crc32c::crc32c(b"key");
    source.changes(|at, tombstone, kv| {
        if at.main <= hash_revision && (at.main > compact_revision || live.get(&kv.key[..]) == Some(&at)) {
            hash = crc32c::crc32c_append(hash, &rows::revision_key(at, tombstone));
            hash = crc32c::crc32c_append(hash, &rows::encode_key_value(kv));
        }
        Ok(())
    })?;
    Ok(Ok(HashKv { hash, compact_revision, hash_revision }))
}

/// Returns the last change of each key that is live at `revision`, and the last revision in the file.
pub(crate) fn live_changes(
    source: &Source<'_>,
    revision: i64,
) -> Result<(HashMap<Vec<u8>, Revision>, i64), Fatal> {
    let (mut live, mut last) = (HashMap::new(), Revision::default());
    source.changes(|at, tombstone, kv| {
        Import::check(last, at, tombstone, kv).map_err(|fatal| source.damaged(fatal.message))?;
        last = at;
        if at.main <= revision {
            if tombstone {
                live.remove(&kv.key[..]);
            } else {
                live.insert(kv.key.to_vec(), at);
            }
        }
        Ok(())
    })?;
    Ok((live, last.main))
}
