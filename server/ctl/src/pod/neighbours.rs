//! Looks for the files of other members on a pod's volume.
//!
//! An empty data directory does not prove an empty volume: another chart, or another setting, may have kept the data beside it.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use cairn_datadir::data_dir::DataDir;
use cairn_datadir::etcd::is_etcd_data;
use walkdir::{DirEntry, WalkDir};

use crate::error::{CtlError, EXIT_ERROR, Outcome};

/// Reaches `A/B/C/member`.
const DEPTH_MAX: usize = 4;

/// Fails if the volume has any member's files. A new cluster would look like the loss of their data.
pub(super) fn before_founding(dir: &DataDir) -> Outcome {
    find(dir)?.first().map_or(Ok(()), |member| Err(beside(dir, member)))
}

/// Fails if another directory has the current files of an etcd. Those of Cairn are left from before a recovery.
pub(super) fn before_joining(dir: &DataDir) -> Outcome {
    for member in find(dir)?.iter().filter(|path| path.ends_with("member") && !path.starts_with(dir.root())) {
        if let Some(other) = member.parent().and_then(Path::to_str)
            && is_etcd_data(&DataDir::new(other, None))?
        {
            return Err(beside(dir, member));
        }
    }
    Ok(())
}

/// Returns the directories with a log or a database, except for the pod's own.
fn find(dir: &DataDir) -> Outcome<Vec<PathBuf>> {
    let (top, own) = (top(dir.root()), dir.root().join("member"));
    if !top.try_exists()? {
        return Ok(Vec::new());
    }
    // File systems keep their own directories, such as `.snapshot`, on the volume.
    let is_searched = |entry: &DirEntry| {
        let name = entry.file_name().as_encoded_bytes();
        let is_special = entry.depth() > 0 && (name.starts_with(b".") || name == b"lost+found");
        entry.file_type().is_dir() && !is_special && entry.path() != own
    };
    let walk = WalkDir::new(top).max_depth(DEPTH_MAX).same_file_system(true).sort_by_file_name();
    let mut found = Vec::new();
    for entry in walk.into_iter().filter_entry(is_searched) {
        let path =
            entry.map_err(|error| refusal(dir, &format!("may have a member's files ({error})")))?.into_path();
        if path.join("snap/db").exists() || path.ends_with("member") && path.join("wal").exists() {
            found.push(path);
        }
    }
    Ok(found)
}

/// Returns the data directory's parent, unless the data directory is the whole volume.
fn top(root: &Path) -> &Path {
    let device = |path: &Path| path.metadata().ok().map(|metadata| metadata.dev());
    root.parent().filter(|parent| device(root).is_none_or(|own| device(parent) == Some(own))).unwrap_or(root)
}

fn beside(dir: &DataDir, member: &Path) -> CtlError {
    refusal(dir, &format!("has a member's files in {}", member.display()))
}

fn refusal(dir: &DataDir, finding: &str) -> CtlError {
    let text = format!(
        "{} has no data, but the volume {finding}. If they are from Bitnami's chart, uninstall this release, and install it \
         with layout=bitnami. Otherwise, set ETCD_DATA_DIR to their directory, or delete them to start without their data",
        dir.root().display()
    );
    CtlError::new(EXIT_ERROR, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_other_member_prevents_a_new_cluster() {
        for (file, expected) in [
            ("data/member/snap/db", Some("data/member")),
            ("data/member/wal/0.wal", Some("data/member")),
            ("a/b/default.etcd/member/snap/db", Some("a/b/default.etcd/member")),
            ("cairn/removed/member/snap/db", Some("cairn/removed/member")),
            ("cairn/member.outdated/snap/db", Some("cairn/member.outdated")),
            ("cairn/member/snap/db", None),
            (".snapshot/hourly/cairn/member/snap/db", None),
            ("export.db", None),
        ] {
            let volume = tempfile::tempdir().unwrap();
            let path = volume.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).and_then(|()| std::fs::write(path, "")).unwrap();
            let dir = DataDir::new(volume.path().join("cairn").to_str().unwrap(), None);

            assert_eq!(
                find(&dir).unwrap(),
                Vec::from_iter(expected.map(|it| volume.path().join(it))),
                "{file}"
            );
            assert_eq!(before_founding(&dir).is_ok(), expected.is_none(), "{file}");
            assert!(before_joining(&dir).is_ok(), "{file} is not etcd's");
        }
    }

    #[test]
    fn only_the_current_files_of_another_etcd_prevent_joining() {
        let bolt = [&[0; 16][..], &0xED0C_DAED_u32.to_le_bytes()].concat();
        for (member, is_refused) in
            [("data/member", true), ("data/member.outdated", false), ("cairn/removed/member", false)]
        {
            let volume = tempfile::tempdir().unwrap();
            let snap = volume.path().join(member).join("snap");
            std::fs::create_dir_all(&snap).and_then(|()| std::fs::write(snap.join("db"), &bolt)).unwrap();
            let dir = DataDir::new(volume.path().join("cairn").to_str().unwrap(), None);

            let error = before_joining(&dir).err();
            assert_eq!(error.is_some_and(|error| error.text.contains(member)), is_refused, "{member}");
        }
    }
}
