//! Presents a store view as the buckets of an etcd 3.4 database, for snapshots, backups and offline exports.
//!
//! The export includes rows that are logically compacted but not yet physically removed. The file records
//! both the scheduled and the finished compaction, so etcd completes the compaction at startup.

pub mod auth;
mod etcd_member;
pub mod prefixes;
pub mod v2;

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;

use crate::auth::Auth;
use crate::backend::Table;
use crate::bolt::rows::{self, BUCKETS, LeaseRow};
use crate::bolt::write::{EachLength, EachRow, Rows, WriteError};
use crate::cluster::decode_member;
use crate::error::Fatal;
use crate::lease::Lease;
use crate::mvcc::{META_COMPACTED, StoreView};
use crate::state::{META_ETCD_VERSION, applied_position, decode_alarms};
use crate::types::{KeyValueRef, MemberId, Revision};

/// The [note](Rows::note) in the snapshot of a cluster that compresses. Its restore compresses too.
pub const COMPRESSES: &[u8; 8] = b"CAIRNZIP";

/// A store view as etcd rows. Small buckets are decoded once; keys and leases are read again on each pass.
pub struct Snapshot {
    view: StoreView,
    small: BTreeMap<&'static str, BTreeMap<Vec<u8>, Vec<u8>>>,
    auth_enabled: bool,
    compresses: bool,
    /// `None` if the v2 API has never been used.
    v2: Option<v2::Header>,
    etcd_version: Option<String>,
}

impl Snapshot {
    /// Prepares the export of all data in a view.
    ///
    /// # Errors
    /// A row cannot be read.
    pub fn new(view: StoreView) -> Result<Self, Fatal> {
        let mut small = BTreeMap::<_, BTreeMap<_, _>>::new();
        let mut put = |bucket, key: &[u8], value: &[u8]| {
            small.entry(bucket).or_default().insert(key.to_vec(), value.to_vec());
        };
        let position = applied_position(&view)?;
        put("meta", rows::CONSISTENT_INDEX, &position.index.0.to_be_bytes());
        // Write what etcd 3.4 writes. There is no term, because 3.4 counts every row that it finds. The
        // cluster version is 3.4, because etcd refuses to start with a version newer than its own; later
        // releases raise it.
        put("cluster", rows::CLUSTER_VERSION, b"3.4.0");
        let compaction = |to| rows::revision_key(Revision::new(to, 0), false);
        if view.compact_revision() > 0 {
            put("meta", rows::SCHEDULED_COMPACT, &compaction(view.compact_revision()));
        }
        let (mut alarms, mut auth, mut v2, mut etcd_version) = (Vec::new(), Vec::new(), None, None);
        for row in view.rows(Some((Table::Members, Bytes::new()))) {
            let (table, key, value) = row?;
            match table {
                Table::Members => {
                    let member = decode_member(&value).map_err(|error| damaged(table, &key, &error))?;
                    put("members", rows::member_key(member.id).as_bytes(), &rows::encode_member(&member));
                }
                Table::Removed => {
                    let id = key.as_ref().try_into().map(u64::from_be_bytes).map(MemberId);
                    let id = id.map_err(|_| damaged(table, &key, "invalid member ID"))?;
                    put("members_removed", rows::member_key(id).as_bytes(), rows::REMOVED);
                }
                Table::Alarms => alarms.push((key, value)),
                Table::Auth => auth.push((key, value)),
                Table::Meta if key == META_COMPACTED => {
                    let to = value.as_ref().try_into().map(i64::from_be_bytes);
                    let to = to.map_err(|_| damaged(table, &key, "invalid revision"))?;
                    if to > 0 {
                        put("meta", rows::FINISHED_COMPACT, &compaction(to));
                    }
                }
                Table::Meta if key == META_ETCD_VERSION => {
                    etcd_version = Some(String::from_utf8_lossy(&value).into_owned());
                }
                Table::V2 => {
                    let index = crate::v2::index(view.tables())?;
                    v2 = Some(v2::Header { applied: position.index, index, withheld: false });
                    break;
                }
                _ => {}
            }
        }
        let auth = Auth::load(auth).map_err(|what| damaged(Table::Auth, b"", &what))?;
        put("auth", rows::AUTH_REVISION, &auth.revision().to_be_bytes());
        if auth.revision() > 1 {
            put("auth", auth::ENABLED, &[u8::from(auth.is_enabled())]);
        }
        for (name, user) in auth.users() {
            put("authUsers", &crate::bolt::text::bytes(name), &auth::encode_user(name, user));
        }
        for (name, role) in auth.roles() {
            put("authRoles", &crate::bolt::text::bytes(name), &auth::encode_role(name, role));
        }
        for alarm in decode_alarms(&alarms)? {
            put("alarm", &rows::alarm_key(alarm.member_id, alarm.alarm), &[]);
        }
        prefixes::export(&view, |key, value| put(prefixes::BUCKET, key, value))?;
        Ok(Self {
            compresses: view.compresses()?,
            view,
            small,
            auth_enabled: auth.is_enabled(),
            v2,
            etcd_version,
        })
    }

    /// Leaves the v2 data out if only the v2 API has authentication enabled, because any caller of the v3 API may
    /// then request a snapshot. Returns whether the data was left out.
    ///
    /// # Errors
    /// A row cannot be read.
    pub fn withhold_protected_v2(&mut self) -> Result<bool, Fatal> {
        let Some(header) = &mut self.v2 else { return Ok(false) };
        header.withheld = !self.auth_enabled && v2::is_auth_enabled(&self.view)?;
        Ok(header.withheld)
    }

    /// Returns the bucket names in ascending order.
    pub fn buckets(&self) -> Vec<&'static str> {
        let mut names: Vec<_> = BUCKETS.into_iter().chain(self.v2.map(|_| v2::BUCKET)).collect();
        names.extend(self.small.contains_key(prefixes::BUCKET).then_some(prefixes::BUCKET));
        names.sort_unstable();
        names
    }
}

fn damaged(table: Table, key: &[u8], what: &str) -> Fatal {
    Fatal::corrupt(format!("the state database's row {} of {table:?} is damaged: {what}", key.escape_ascii()))
}

/// Passes changes on as the rows of etcd's `key` bucket, until that fails.
#[derive(Default)]
struct KeyRows {
    key: Vec<u8>,
    error: Option<WriteError>,
}

impl KeyRows {
    fn pass(
        &mut self,
        (revision, tombstone, kv): (Revision, bool, KeyValueRef<'_>),
        each: impl FnOnce(&[u8], KeyValueRef<'_>) -> Result<(), WriteError>,
    ) -> ControlFlow<()> {
        self.key.clear();
        rows::put_revision_key(&mut self.key, revision, tombstone);
        let kv = if tombstone { KeyValueRef { key: kv.key, ..KeyValueRef::default() } } else { kv };
        self.error = each(&self.key, kv).err();
        if self.error.is_none() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    }

    fn finish(self, scanned: Result<(), Fatal>) -> Result<(), WriteError> {
        scanned.map_err(WriteError::Source).and(self.error.map_or(Ok(()), Err))
    }
}

impl Rows for Snapshot {
    fn for_each_length(&self, bucket: &str, each: &mut EachLength<'_>) -> Result<(), WriteError> {
        if bucket != "key" {
            return self.for_each(bucket, &mut |key, value| each(key, value.len()));
        }
        let mut keys = KeyRows::default();
        let scanned = self.view.scan_lengths(|at, tombstone, kv, len| {
            keys.pass((at, tombstone, kv), |key, kv| each(key, rows::key_value_len(kv, len)))
        });
        keys.finish(scanned)
    }

    fn note(&self) -> &'static [u8] {
        if self.compresses { COMPRESSES } else { &[] }
    }

    fn for_each(&self, bucket: &str, each: &mut EachRow<'_>) -> Result<(), WriteError> {
        match bucket {
            "key" => {
                let (mut keys, mut value) = (KeyRows::default(), Vec::new());
                let scanned = self.view.scan_history(&mut |at, tombstone, kv| {
                    keys.pass((at, tombstone, kv), |key, kv| {
                        value.clear();
                        rows::put_key_value(&mut value, kv);
                        each(key, &value)
                    })
                });
                keys.finish(scanned)
            }
            "lease" => {
                for row in self.view.rows(Some((Table::Leases, Bytes::new()))) {
                    let (table, key, value) = row.map_err(WriteError::Source)?;
                    if table != Table::Leases {
                        break;
                    }
                    let lease = Lease::decode(&key, &value).map_err(WriteError::Source)?;
                    // By default etcd never clears a remaining TTL, and would use it for every renewal.
                    let row = LeaseRow { id: lease.id, ttl: lease.ttl, remaining: 0 };
                    each(&rows::lease_key(lease.id), &rows::encode_lease(row))?;
                }
                Ok(())
            }
            v2::BUCKET => self.v2.map_or(Ok(()), |header| v2::export(&self.view, header, each)),
            _ => self.small.get(bucket).into_iter().flatten().try_for_each(|(key, value)| each(key, value)),
        }
    }
}
