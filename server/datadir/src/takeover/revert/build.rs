//! Writes etcd's database, snapshot file and log, and reads them back as a takeover does.

use std::fs::File;
use std::io::{self, BufWriter, Write as _};
use std::path::Path;

use cairn_core::bolt::rows::BUCKETS;
use cairn_core::v2::import::read_store;
use cairn_core::wal::LogStart;

use super::exchange::Staging;
use super::source::Source;
use crate::data_dir::sync_dir;
use crate::etcd::log::EtcdLog;
use crate::etcd::snap::{self, EtcdSnap};
use crate::etcd::write::{FIRST_SEGMENT, RaftState, encode_snap, write_log};
use crate::snapshot::SnapshotFile;
use crate::{export, import};

/// Leaves complete and durable files in the staging directories.
pub(super) fn build(source: &Source, staging: &Staging) -> Result<(), String> {
    let failed = |error: io::Error| {
        format!(
            "cannot write etcd's files in {} and {}: {error}; check the free space and the permissions",
            staging.snap.display(),
            staging.log.display()
        )
    };
    staging.prepare().map_err(failed)?;
    let database = staging.snap.join("db");
    let file = staging.create_file(&database).map_err(failed)?;
    export::write_database(&file, &database, &BUCKETS, &source.rows)?;
    file.sync_all().map_err(failed)?;
    write_raft_files(&source.raft, &source.rows.member_store()?, staging).map_err(failed)?;
    [&staging.snap, &staging.log].into_iter().try_for_each(|dir| sync_dir(dir)).map_err(failed)?;
    check_database(source, &database)?;
    check_raft_files(&source.raft, staging)
}

fn write_raft_files(raft: &RaftState, store: &str, staging: &Staging) -> io::Result<()> {
    // A member that has applied nothing has etcd's log from its first entry.
    if raft.start != LogStart::default() {
        let mut file = staging.create_file(&staging.snap.join(snap::file_name(raft.start)))?;
        file.write_all(&encode_snap(raft, store))?;
        file.sync_all()?;
    }
    let mut out = BufWriter::new(staging.create_file(&staging.log.join(FIRST_SEGMENT))?);
    write_log(&mut out, raft)?;
    out.flush()?;
    File::sync_all(out.get_ref())
}

fn check_database(source: &Source, path: &Path) -> Result<(), String> {
    let file = SnapshotFile::open(path)?;
    let written = import::Source::open(&file)?;
    let (revision, _) = written.survey()?;
    if (written.consistent_index()?, revision) != (source.raft.start.index, source.revision) {
        return Err(differs(path));
    }
    Ok(())
}

fn check_raft_files(raft: &RaftState, staging: &Staging) -> Result<(), String> {
    let mut log = EtcdLog::open(&staging.log)?;
    let snap = EtcdSnap::newest(&staging.snap, &log.snapshots, log.hard_state.commit)?;
    if let Some(snap) = &snap {
        read_store(&snap.store)?;
        log.discard_through(snap.at);
    }
    let is_same = (log.metadata, log.hard_state) == (raft.ids, raft.hard_state)
        && snap.map(|snap| snap.at).unwrap_or_default() == raft.start
        && log.last() == raft.start.index + raft.entries.len() as u64
        && raft.entries.iter().all(|entry| log.entry(entry.index).as_ref() == Ok(entry));
    if is_same { Ok(()) } else { Err(differs(&staging.log)) }
}

fn differs(path: &Path) -> String {
    format!("{} differs from the member's data when it is read back", path.display())
}
