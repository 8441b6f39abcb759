//! Handles a database that has no WAL. There are two causes:
//!
//! - A first start died before it created the WAL, which is created last. No write in the database was ever
//!   acknowledged, so the database is removed. A start with `--force-new-cluster` is refused instead.
//! - The member has run before and its WAL is elsewhere: the volume is not mounted, or `--wal-dir` has
//!   changed. The start is refused and nothing is changed. Only the operator can know that the WAL is lost,
//!   and confirms that with `--force-new-cluster`.
//!
//! The database's contents distinguish the cases. A member first publishes its attributes to the cluster.
//! That entry is flushed within a second, and raises the applied index above its initial value. Until then, the
//! WAL's end record shows that segments have existed.

use std::fs;
use std::io::ErrorKind;
use std::ops::Bound;

use cairn_core::backend::{Backend, Table};
use cairn_core::error::Fatal;
use cairn_core::mvcc::Store;
use cairn_core::node::applied_position;
use cairn_core::types::Index;
use cairn_core::wal::END_FILE;
use cairn_datadir::data_dir::DataDir;
use cairn_datadir::salvage::has_traces_of_writes;

/// The size of a database without any commit.
const HEADS_BYTES: u64 = 8 << 10;

/// The warning for a forced start without a WAL.
pub(super) const RISK: &str =
    "without the log, the last few seconds of writes may be lost and their revisions reused";

/// Removes the database if it was never used. Otherwise returns the evidence of its use.
///
/// # Errors
/// The file cannot be inspected or removed, or it lacks the data that a forced start or the WAL's end record implies.
pub(super) fn clear(dir: &DataDir, is_forced: bool) -> Result<Option<String>, String> {
    let (path, found) = (dir.backend(), find(dir, is_forced)?);
    if found.is_none() && path.exists() {
        fs::remove_file(&path).map_err(|error| format!("cannot remove {}: {error}", path.display()))?;
    }
    Ok(found)
}

/// Returns the evidence that the database was used, if any, without removing the file.
pub(super) fn find(dir: &DataDir, is_forced: bool) -> Result<Option<String>, String> {
    let path = dir.backend();
    let len = match fs::metadata(&path) {
        Ok(file) => file.len(),
        Err(error) if error.kind() == ErrorKind::NotFound => 0,
        Err(error) => return Err(format!("{}: {error}", path.display())),
    };
    let used =
        if len <= HEADS_BYTES { None } else { describe_use(dir).unwrap_or_else(|error| Some(error.message)) };
    let has_record = dir.wal().join(END_FILE).metadata().is_ok_and(|file| file.len() > 0);
    if used.is_none() && (has_record || is_forced && path.exists()) {
        let cause = if has_record {
            format!("{END_FILE} shows that a log has existed")
        } else {
            "--force-new-cluster needs an intact database".to_owned()
        };
        return Err(format!(
            "there is no log in {}, and no readable data in {}, but {cause}. Nothing was changed. Are the \
             volumes mounted? If the data is lost, remove this member and add it again with empty directories. \
             Without a quorum, recover from another member or restore a snapshot. To start a new cluster without \
             data, empty the directories",
            dir.wal().display(),
            path.display()
        ));
    }
    Ok(used)
}

/// Returns the error message for a used database without a WAL.
pub(super) fn error_message(dir: &DataDir, found: &str) -> String {
    format!(
        "there is no log in {}, but {} holds a member's data ({found}). Nothing was changed. Is the log's volume \
         mounted, and is --wal-dir the same as at the last start? If the log is lost, remove this member and add \
         it again with empty directories. A cluster of one member can continue from the database alone with \
         --force-new-cluster or \"cairnctl salvage\". Both may lose the last few seconds of writes, but a salvage \
         does not reuse their revisions",
        dir.wal().display(),
        dir.backend().display()
    )
}

/// Describes the evidence that a member has run on the database.
fn describe_use(dir: &DataDir) -> Result<Option<String>, Fatal> {
    let backend = cairn_datadir::verify::open_read_only(dir)?;
    let rows = backend.view()?;
    let mut members = 0;
    for row in rows.range(Table::Members, Bound::Unbounded, Bound::Unbounded)? {
        row?;
        members += 1;
    }
    let view = Store::open(backend)?.view();
    let (applied, revision) = (applied_position(&view)?.index, view.revision());
    if applied > Index(members) || revision > 1 {
        return Ok(Some(format!("revision {revision}, applied index {applied}")));
    }
    // A lost head alone is no evidence, because a power loss can tear a head of the first commit.
    Ok(has_traces_of_writes(dir)?.then(|| "in a commit whose head is lost".to_owned()))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use cairn_core::api::PutRequest;
    use cairn_core::backend::Batch;
    use cairn_core::backend::tree::TreeBackend;
    use cairn_core::caller::Caller;
    use cairn_core::command::{Command, CommandId, Op};
    use cairn_core::node::{apply_offline, bootstrap_batch};
    use cairn_core::testing::membership;
    use cairn_core::types::Term;
    use cairn_core::wal::{EntryKind, LogEntry, Metadata};
    use cairn_datadir::backend_file::{self, BackendFile};

    use super::*;

    #[test]
    fn a_lost_head_hides_no_write_and_does_not_block_a_first_start() {
        let root = tempfile::tempdir().unwrap();
        let dir = DataDir::new(root.path().to_str().unwrap(), None);
        let _lock = dir.open().unwrap();
        let (file, _) = BackendFile::open(&dir.backend()).unwrap();
        let backend = Arc::new(TreeBackend::open(file, backend_file::options(false)).unwrap());
        backend.commit(&bootstrap_batch(&membership(1)).0).and_then(|()| backend.seal()).unwrap();
        let unused = fs::read(dir.backend()).unwrap();

        let op = Op::Put(PutRequest { key: "a".into(), ..PutRequest::default() });
        let data = Command { id: CommandId::ETCD, caller: Caller::Internal, op }.encode().into();
        let entry = LogEntry { term: Term(2), index: Index(2), kind: EntryKind::Normal, data };
        let view = apply_offline(Metadata::default(), backend.clone(), &[entry]).unwrap();
        let rows = view.rows(None).map(Result::unwrap).map(|(table, key, row)| (table, key, Some(row)));
        backend.commit(&Batch { changes: rows.collect() }).unwrap();
        let used = fs::read(dir.backend()).unwrap();

        let mut without_position = used.clone();
        let position = used.windows(6).rposition(|name| name == b"voters").unwrap();
        without_position[position / 4096 * 4096..][..4096].fill(0);

        for head in [0..4096, 4096..8192] {
            let is_kept = |mut bytes: Vec<u8>| {
                bytes[head.clone()].fill(0);
                fs::write(dir.backend(), bytes).unwrap();
                clear(&dir, false).unwrap();
                dir.backend().exists()
            };
            let files = [unused.clone(), used.clone(), without_position.clone()];
            assert_eq!(files.map(is_kept), [false, true, true], "{head:?}");
        }
    }

    #[test]
    fn a_forced_start_keeps_an_empty_database_and_an_end_record_alone_is_evidence() {
        let root = tempfile::tempdir().unwrap();
        let dir = DataDir::new(root.path().to_str().unwrap(), None);
        let _lock = dir.open().unwrap();
        assert_eq!(clear(&dir, true), Ok(None));

        fs::write(dir.backend(), "").unwrap();
        assert!(clear(&dir, true).is_err() && dir.backend().exists());
        assert!(clear(&dir, false) == Ok(None) && !dir.backend().exists());

        fs::create_dir_all(dir.wal()).and_then(|()| fs::write(dir.wal().join(END_FILE), "record")).unwrap();
        let is_refused = |is_forced| clear(&dir, is_forced).is_err_and(|error| error.contains(END_FILE));
        assert!(is_refused(false) && is_refused(true));
        fs::write(dir.backend(), "").unwrap();
        assert!(is_refused(false) && is_refused(true) && dir.backend().exists());
    }
}
