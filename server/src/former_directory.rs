//! Finds a data directory that an earlier container image has created.
//!
//! The images of 0.2.0 and earlier ran in `/`, so a relative data directory, such as the default one, had another meaning.
//! A deployment that mounts its volume there must not start empty, or write outside its volume.

use std::path::Path;

use crate::config::Config;
use crate::log::{LogLevel, Notice};

/// The image sets this variable to the working directory of those earlier images.
pub(crate) const VARIABLE: &str = "CAIRN_FORMER_WORKDIR";

/// Resolves the relative directories in `config` against `former` if the member's data belongs there. Returns a warning
/// for the log, which is not open yet.
pub(crate) fn adopt(config: &mut Config, former: &Path) -> Option<Notice> {
    let old = former.join(&config.data_dir);
    let message = match find(Path::new(&config.data_dir), &old)? {
        Found::Only => {
            config.data_dir = old.display().to_string();
            config.wal_dir = config.wal_dir.take().map(|dir| former.join(dir).display().to_string());
            "using the data directory of an earlier image; name it with an absolute --data-dir"
        }
        Found::Both => "ignoring the data directory of an earlier image, because --data-dir has a member too",
    };
    Some(Notice::new(LogLevel::Warn, message, &[("former-data-dir", &old.display().to_string())]))
}

/// How the former directory relates to the current one.
#[derive(Debug, PartialEq, Eq)]
enum Found {
    /// Only the former directory is meant for a member.
    Only,
    /// Each directory has a member.
    Both,
}

fn find(current: &Path, old: &Path) -> Option<Found> {
    let has_member = |dir: &Path| dir.join("member").exists();
    if old.canonicalize().ok()? == current.canonicalize().unwrap_or_default() {
        return None;
    }
    // An empty directory is a new member's volume only if its name says so: `/data` may have any purpose.
    let is_empty_volume = old.is_dir() && old.extension().is_some_and(|extension| extension == "etcd");
    match (has_member(old), has_member(current)) {
        (true, true) => Some(Found::Both),
        (true, false) => Some(Found::Only),
        (false, _) => (is_empty_volume && !current.exists()).then_some(Found::Only),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_former_directory_counts_only_if_the_current_one_has_no_member() {
        for (existing, name, expected) in [
            (&[][..], "a.etcd", None),
            (&["old/a.etcd/member"], "a.etcd", Some(Found::Only)),
            (&["old/data/member", "new/data"], "data", Some(Found::Only)),
            (&["old/a.etcd/member", "new/a.etcd/member"], "a.etcd", Some(Found::Both)),
            (&["old/a.etcd"], "a.etcd", Some(Found::Only)),
            (&["old/a.etcd", "new/a.etcd"], "a.etcd", None),
            (&["old/data"], "data", None),
            (&["old", "new", "same/member"], "../same", None),
        ] {
            let root = tempfile::tempdir().unwrap();
            existing.iter().for_each(|dir| std::fs::create_dir_all(root.path().join(dir)).unwrap());
            let [current, old] = ["new", "old"].map(|parent| root.path().join(parent).join(name));
            assert_eq!(find(&current, &old), expected, "{existing:?}");
        }
    }
}
