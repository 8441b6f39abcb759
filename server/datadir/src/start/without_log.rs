//! Inspects a directory that has no WAL. A database there has one of two causes:
//!
//! - A first start died before it created the WAL, which is created last. No write in the database was ever
//!   acknowledged.
//! - The member has run before and its WAL is elsewhere: the volume is not mounted, or `--wal-dir` has
//!   changed. Only the operator can know that the WAL is lost, and confirms that with `--force-new-cluster`.
//!
//! The database's contents distinguish the cases. A member first publishes its attributes to the cluster.
//! That entry is flushed within a second, and raises the applied index above its initial value. Until then, the
//! WAL's end record shows that segments have existed.

use cairn_core::error::Fatal;
use cairn_core::start::Files;
use cairn_core::wal::END_FILE;

use crate::data_dir::DataDir;
use crate::read_only::open_read_only;
use crate::unused::database_use;

/// Returns what the directory holds, and describes it.
pub(super) fn inspect(dir: &DataDir, is_forced: bool) -> Result<(Files, String), Fatal> {
    let path = dir.backend();
    let exists = path.try_exists().map_err(|error| Fatal::io(path.display(), &error))?;
    let used = database_use(dir);
    let has_record = dir.wal().join(END_FILE).metadata().is_ok_and(|file| file.len() > 0);
    Ok(match used {
        Some(_) if is_forced => match verify(dir) {
            Ok(()) => (Files::Database { is_intact: true }, String::new()),
            Err(damage) => (Files::Database { is_intact: false }, damage.message),
        },
        Some(used) => (Files::Database { is_intact: false }, used),
        None if has_record => (Files::EndRecord, String::new()),
        None if exists => (
            Files::UnusedDatabase,
            format!("it has no readable data, and there is no log in {}", dir.wal().display()),
        ),
        None => (Files::Empty, String::new()),
    })
}

/// Verifies every block. That includes both heads, because no log can repeat a commit.
fn verify(dir: &DataDir) -> Result<(), Fatal> {
    let backend = open_read_only(dir)?;
    match backend.damaged_head() {
        Some(damage) => Err(Fatal::corrupt(format!("a head is lost: {damage}"))),
        None => backend.verify(),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::sync::Arc;

    use cairn_core::api::PutRequest;
    use cairn_core::backend::tree::TreeBackend;
    use cairn_core::backend::{Backend as _, Batch};
    use cairn_core::caller::Caller;
    use cairn_core::command::{Command, CommandId, Op};
    use cairn_core::node::{apply_offline, bootstrap_batch};
    use cairn_core::testing::membership;
    use cairn_core::types::{Index, Term};
    use cairn_core::wal::{EntryKind, LogEntry, Metadata};

    use super::*;
    use crate::backend_file::{self, BackendFile};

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
                inspect(&dir, false).unwrap().0 != Files::UnusedDatabase
            };
            let files = [unused.clone(), used.clone(), without_position.clone()];
            assert_eq!(files.map(is_kept), [false, true, true], "{head:?}");
        }
    }

    #[test]
    fn an_end_record_alone_is_evidence() {
        let root = tempfile::tempdir().unwrap();
        let dir = DataDir::new(root.path().to_str().unwrap(), None);
        let _lock = dir.open().unwrap();
        let files = || [false, true].map(|is_forced| inspect(&dir, is_forced).unwrap().0);
        assert_eq!(files(), [Files::Empty; 2]);
        fs::write(dir.backend(), "").unwrap();
        assert_eq!(files(), [Files::UnusedDatabase; 2]);
        fs::write(dir.wal().join(END_FILE), "record").unwrap();
        assert_eq!(files(), [Files::EndRecord; 2]);
        fs::remove_file(dir.backend()).unwrap();
        assert_eq!(files(), [Files::EndRecord; 2]);
    }
}
