//! The checks and changes that prepare an etcd data directory for another etcd release: its storage version, and
//! whether it holds v2 data.

use bytes::Bytes;
use cairn_core::backend::Table;
use cairn_core::bolt::message::{Field, fields};
use cairn_core::bolt::rows::{STORAGE_VERSION, TERM};
use cairn_core::bolt::write::{EachRow, Rows, WriteError};
use cairn_core::node::apply_offline;
use cairn_core::v2::import::{MemoryRows, read_store};

use crate::copy::replace_database;
use crate::data_dir::DataDir;
use crate::etcd::log::{EtcdEntryKind, EtcdLog};
use crate::etcd::snap::EtcdSnap;
use crate::import::Source;
use crate::member_files::MemberFiles;
use crate::snapshot::SnapshotFile;
use crate::{etcd, export};

/// A major and a minor version.
pub type Version = (u64, u64);

/// The oldest storage version. Its databases record no version.
pub const OLDEST: Version = (3, 5);
const NEWEST: Version = (3, 7);

/// The result of [`migrate`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Migration {
    /// The database already had the target version.
    UpToDate,
    /// The version was changed.
    Done,
    /// The version was overwritten, although one of the two versions is unknown.
    Forced,
}

/// Where a data directory holds keys or users of the v2 API.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct V2Content {
    /// The v2 store has nodes.
    pub in_store: bool,
    /// etcd's log has v2 requests.
    pub in_log: bool,
}

/// Sets the storage version of a stopped etcd member. From 3.5 to 3.7, the schemas differ only in that row.
///
/// # Errors
/// The directory is not etcd's or is in use, its version cannot be detected, or a version is unknown and `force` is
/// not set. The database is then unchanged.
pub fn migrate(dir: &DataDir, target: Version, force: bool) -> Result<Migration, String> {
    let path = dir.backend();
    let source = SnapshotFile::open(&path)?;
    if !is_etcd_data(dir)? {
        return Err(format!(
            "{} has Cairn's format, which needs no migration; to move the data to etcd, restore a file from `snapshot \
             export` with etcd's own tool",
            dir.root().display()
        ));
    }
    let _locked = crate::lock::lock_database(&path)?;
    let current = match source.storage_version()? {
        Some(text) => parse_version(&text).ok_or_else(|| format!("invalid storage version {text:?}"))?,
        None => {
            let term = Source::open(&source)?.value("meta", TERM)?;
            let has_term = term.is_some_and(|term| term.iter().any(|byte| *byte != 0));
            has_term.then_some(OLDEST).ok_or("missing term information")?
        }
    };
    if current == target {
        return Ok(Migration::UpToDate);
    }
    let unknown = [current, target].into_iter().find(|version| !(OLDEST..=NEWEST).contains(version));
    if let Some((major, minor)) = unknown.filter(|_| !force) {
        return Err(format!("cannot create migration plan: version \"{major}.{minor}.0\" is not supported"));
    }
    let version = (target > OLDEST).then(|| format!("{}.{}.0", target.0, target.1));
    let buckets = source.buckets()?;
    let buckets: Vec<_> = buckets.iter().map(String::as_str).collect();
    let rows = WithVersion { source: &source, version };
    replace_database(dir, |file, copy| export::write_database(file, copy, &buckets, &rows).map(drop))?;
    Ok(if unknown.is_some() { Migration::Forced } else { Migration::Done })
}

/// Parses the first two numbers of a version.
pub fn parse_version(text: &str) -> Option<Version> {
    let mut numbers = text.split('.').map(|number| number.parse().ok());
    Some((numbers.next()??, numbers.next()??))
}

/// Looks for v2 data in a data directory of etcd or Cairn.
///
/// # Errors
/// The files are missing or damaged.
pub fn find_v2_content(dir: &DataDir) -> Result<V2Content, String> {
    if !is_etcd_data(dir)? {
        return Ok(MemberFiles::read(dir, |MemberFiles { ids, backend, log, .. }| {
            let view = apply_offline(ids, backend, &log.entries)?;
            let mut rows = MemoryRows::default();
            for row in view.rows(Some((Table::V2, Bytes::new()))) {
                let (Table::V2, key, _) = row? else { break };
                rows.0.insert(key, Bytes::new());
            }
            Ok(V2Content { in_store: rows.nodes() > 0, in_log: false })
        })?);
    }
    let (mut log, mut found) = (EtcdLog::open(dir.wal())?, V2Content::default());
    if let Some(snap) = EtcdSnap::newest(&dir.snap(), &log.snapshots, log.hard_state.commit)? {
        found.in_store = read_store(&snap.store)?.rows.nodes() > 0;
        log.discard_through(snap.at);
    }
    for index in log.first().through(log.last()) {
        let entry = log.entry(index)?;
        found.in_log |= entry.kind == EtcdEntryKind::Normal && is_v2_request(&entry.data, false)?;
    }
    Ok(found)
}

fn is_etcd_data(dir: &DataDir) -> Result<bool, String> {
    etcd::is_etcd_data(dir).map_err(|error| format!("{}: {error}", dir.root().display()))
}

/// Returns whether an entry is a v2 request other than etcd's own writes of member attributes and the cluster version.
fn is_v2_request(message: &[u8], is_nested: bool) -> Result<bool, String> {
    let (mut second, mut path) = (None, &[][..]);
    fields(message, |field, value| match (field, value) {
        (2, Field::Bytes(bytes)) => second = Some(bytes),
        (3, Field::Bytes(bytes)) => path = bytes,
        _ => {}
    })?;
    // Field 2 is the method of a bare v2 request, or the v2 request inside a v3 entry.
    match second {
        None => Ok(false),
        Some(b"PUT") => {
            Ok(path != b"/0/version" && !(path.starts_with(b"/0/members/") && path.ends_with(b"/attributes")))
        }
        Some(method) if method.iter().all(u8::is_ascii_uppercase) => Ok(true),
        Some(request) => Ok(!is_nested && is_v2_request(request, true)?),
    }
}

/// The rows of a database with another storage version, or without one.
struct WithVersion<'a> {
    source: &'a SnapshotFile,
    version: Option<String>,
}

impl Rows for WithVersion<'_> {
    fn for_each(&self, bucket: &str, each: &mut EachRow<'_>) -> Result<(), WriteError> {
        if bucket != "meta" {
            return self.source.for_each(bucket, each);
        }
        let mut rows = std::collections::BTreeMap::new();
        self.source.for_each(bucket, &mut |key, value| {
            rows.insert(key.to_vec(), value.to_vec());
            Ok(())
        })?;
        rows.remove(STORAGE_VERSION);
        rows.extend(self.version.clone().map(|version| (STORAGE_VERSION.to_vec(), version.into_bytes())));
        rows.iter().try_for_each(|(key, value)| each(key, value))
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use super::*;

    /// The rows of a database of etcd 3.5.
    struct Oldest;

    impl Rows for Oldest {
        fn for_each(&self, bucket: &str, each: &mut EachRow<'_>) -> Result<(), WriteError> {
            if bucket == "meta" { each(TERM, &2_u64.to_be_bytes()) } else { each(b"revision", b"value") }
        }
    }

    #[test]
    fn only_etcds_own_v2_requests_are_harmless() {
        let message = |fields: &[(u64, &[u8])]| {
            let mut out = Vec::new();
            fields
                .iter()
                .for_each(|(field, bytes)| cairn_core::bolt::message::put_bytes(&mut out, *field, bytes));
            out
        };
        for (method, path, is_custom) in [
            ("PUT", "/0/members/1f/attributes", false),
            ("PUT", "/0/version", false),
            ("PUT", "/1/key", true),
            ("DELETE", "/1/key", true),
        ] {
            let bare = message(&[(2, method.as_bytes()), (3, path.as_bytes())]);
            assert_eq!(is_v2_request(&bare, false), Ok(is_custom), "{method} {path}");
            assert_eq!(is_v2_request(&message(&[(2, &bare)]), false), Ok(is_custom), "{method} {path}");
        }
        assert_eq!(is_v2_request(&message(&[(4, b"a v3 put")]), false), Ok(false));
    }

    #[test]
    fn a_migration_changes_only_the_storage_version() {
        let directory = tempfile::tempdir().unwrap();
        let dir = DataDir::new(directory.path().to_str().unwrap(), None);
        std::fs::create_dir_all(dir.snap()).unwrap();
        let file = File::create(dir.backend()).unwrap();
        export::write_database(&file, &dir.backend(), &["key", "meta"], &Oldest).unwrap();
        let database = || SnapshotFile::open(&dir.backend()).unwrap();
        let original = database().status().unwrap();

        for (target, force, result, version) in [
            ((3, 5), false, Some(Migration::UpToDate), None),
            ((3, 7), false, Some(Migration::Done), Some("3.7.0")),
            ((3, 8), false, None, Some("3.7.0")),
            ((3, 8), true, Some(Migration::Forced), Some("3.8.0")),
            ((3, 6), true, Some(Migration::Forced), Some("3.6.0")),
            ((3, 5), false, Some(Migration::Done), None),
        ] {
            assert_eq!(migrate(&dir, target, force).ok(), result, "{target:?}");
            assert_eq!(database().storage_version().unwrap().as_deref(), version);
        }
        assert_eq!(database().status().unwrap(), original);

        let running = File::open(dir.backend()).unwrap();
        running.lock().unwrap();
        assert!(dir.is_in_use() && migrate(&dir, (3, 6), false).unwrap_err().contains("in use"));
    }
}
