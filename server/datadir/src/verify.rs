//! Verifies a data directory: the WAL, the database, and that the two belong together.
//!
//! All data is read once and nothing is changed. Damage that a start would repair is only reported.

use std::ops::Bound;

use cairn_core::backend::{Backend as _, Table, View};
use cairn_core::error::Fatal;
use cairn_core::mvcc::{HashKv, Store};
use cairn_core::node::applied_position;
use cairn_core::start::Plan;
use cairn_core::types::Index;
use cairn_core::wal::{LogStart, Metadata};

use crate::data_dir::DataDir;
pub use crate::read_only::{open_read_only, read_log, read_owner};
use crate::read_only::{refuse_etcd, require_log_directory};
use crate::restart::{Outcome, Rehearsal, rehearse};
use crate::start::Findings;

/// A summary of a valid data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifySummary {
    /// The member and cluster IDs.
    pub owner: Metadata,
    /// The entry before the first one of the log.
    pub log_start: LogStart,
    /// The last entry of the log.
    pub last: Index,
    /// The last entry that the log records as committed.
    pub committed: Index,
    /// The last entry that the database has applied.
    pub applied: LogStart,
    /// The revision of the keys.
    pub revision: i64,
    /// The hash of the keys' history.
    pub hash: HashKv,
    /// The number of rows in all tables.
    pub rows: u64,
    /// The damage that costs no data, and that the next start will repair.
    pub repairs: Vec<String>,
}

/// Reads and checks the WAL and the database of a stopped member.
///
/// # Errors
/// The start would be refused, or the member lacks data, even if its peers can replace that. The message says what the
/// next start does.
pub fn verify(dir: &DataDir) -> Result<VerifySummary, Fatal> {
    refuse_etcd(dir)?;
    if !dir.has_member() {
        return Err(Fatal::other(format!("{} is not a member's data directory", dir.root().display())));
    }
    let _locked = dir.lock_stopped()?;
    require_log_directory(dir)?;
    let findings = Findings::collect(dir, false)?;
    if findings.decide()? != Plan::Examine {
        return Err(Fatal::other(format!("{} holds no data of a member", dir.root().display())));
    }
    let Rehearsal { ids, log, backend, outcome, harmless } = rehearse(&findings, false)?;
    if let Outcome::Repairs(damage) | Outcome::ServesReads(damage) | Outcome::ServesNothing(damage) = outcome
    {
        return Err(Fatal::corrupt(damage));
    }
    let described = |error: Fatal| error.context(dir.backend().display());
    let rows = backend.view().and_then(|view| read_rows(&*view)).map_err(described)?;
    let store = Store::open(backend).map_err(described)?.view();
    let applied = applied_position(&store).map_err(described)?;
    let hash = store.hash_kv(0).map_err(described)?.map_err(|error| Fatal::other(error.to_string()))?;
    Ok(VerifySummary {
        owner: ids,
        log_start: log.log_start,
        last: log.last().index,
        committed: log.hard_state.commit,
        applied,
        revision: store.revision(),
        hash,
        rows,
        repairs: harmless,
    })
}

/// Reads every row, which verifies every checksum, and returns the number of rows.
fn read_rows(view: &dyn View) -> Result<u64, Fatal> {
    let mut number = 0;
    for table in Table::ALL {
        for row in view.range(table, Bound::Unbounded, Bound::Unbounded)? {
            row?;
            number += 1;
        }
    }
    Ok(number)
}
