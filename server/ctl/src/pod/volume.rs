//! The data directory in a pod's volume.

use std::fs;

use cairn_core::wal::{END_FILE, Metadata};
use cairn_datadir::data_dir::{DataDir, sync_dir};
use cairn_datadir::etcd::is_etcd_data;
use cairn_datadir::etcd::log::EtcdLog;
use cairn_datadir::unused;

use crate::error::{CtlError, EXIT_ERROR, Outcome};

/// Returns whether the server would restart from a log instead of starting as a new member.
pub(super) fn has_log(dir: &DataDir) -> Outcome<bool> {
    Ok(cairn_datadir::records::has_log(dir)?)
}

/// Returns the IDs in the log, which etcd may have written.
pub(super) fn owner(dir: &DataDir) -> Outcome<Metadata> {
    if is_etcd_data(dir)? {
        return Ok(EtcdLog::open(dir.wal()).map_err(|error| CtlError::new(EXIT_ERROR, error))?.metadata);
    }
    Ok(cairn_datadir::verify::read_owner(dir)?)
}

/// Moves a removed member's files, if there are any, to `removed/member`. They replace those of an earlier member.
pub(super) fn set_aside(dir: &DataDir) -> Outcome {
    if !has_log(dir)? && !dir.backend().try_exists()? && !dir.wal().join(END_FILE).try_exists()? {
        return Ok(());
    }
    // The server deletes these empty files. They must not replace the data that an earlier attempt has set aside.
    if unused::awaits_data(dir) {
        return Ok(());
    }
    let _lock = dir.open_existing()?;
    let aside = dir.root().join("removed");
    if aside.try_exists()? {
        fs::remove_dir_all(&aside)?;
    }
    fs::create_dir(&aside)?;
    fs::rename(dir.root().join("member"), aside.join("member"))?;
    eprintln!("moved the data of a removed member to {}", aside.display());
    Ok(sync_dir(&aside).and_then(|()| sync_dir(dir.root()))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The server would refuse to start as a new member beside that record.
    #[test]
    fn an_end_record_alone_is_set_aside() {
        let root = tempfile::tempdir().unwrap();
        let dir = DataDir::new(root.path().to_str().unwrap(), None);
        drop(dir.open().unwrap());
        fs::create_dir_all(dir.wal()).and_then(|()| fs::write(dir.wal().join(END_FILE), "record")).unwrap();

        set_aside(&dir).unwrap();
        assert!(!dir.wal().exists() && root.path().join("removed/member/wal").join(END_FILE).exists());
    }
}
