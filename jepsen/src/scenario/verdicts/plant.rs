//! Writes a difference to the database of a stopped shadow, and takes it back.
//!
//! Each difference leaves a valid database with the same revisions, so that only a comparison of the contents can find it.

use std::error::Error as StdError;
use std::ops::Bound;

use cairn_core::api::{self, AuthOp, Secret};
use cairn_core::auth::Auth;
use cairn_core::backend::mem::MemBackend;
use cairn_core::backend::tree::{TreeBackend, TreeOptions};
use cairn_core::backend::{Backend, Batch, RowChange, Table};
use cairn_core::cluster::{decode_member, encode_member};
use cairn_core::lease::Lease;
use cairn_core::mvcc::Import;
use cairn_core::rng::Rng;
use cairn_core::types::{KeyValue, MemberId, Revision};
use cairn_datadir::backend_file::BackendFile;
use cairn_datadir::data_dir::DataDir;
use cairn_datadir::shadow::Marker;
use cairn_harness::client::text;
use cairn_harness::{Cluster, Error, Member, Ports, Result};

use super::data::{Age, Data, LEASE_TTL, ROLE};

/// A valid hash of a password that no user has.
const OTHER_HASH: &str = "$2a$04$abcdefghijklmnopqrstuuMLcDFBxBdBO3nYyjCBrW0KfLBrbXmO2";

type Fallible<T> = std::result::Result<T, Box<dyn StdError>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    MissingKey,
    SurplusLease,
    ChangedUser,
    MissingMember,
    SurplusKey,
    ChangedLease,
    MissingUser,
    SurplusMember,
    ChangedKey,
    MissingLease,
    SurplusUser,
    ChangedMember,
    Attachment,
    Password,
}

impl Kind {
    pub(super) const ALL: [Self; 14] = [
        Self::MissingKey,
        Self::SurplusLease,
        Self::ChangedUser,
        Self::MissingMember,
        Self::SurplusKey,
        Self::ChangedLease,
        Self::MissingUser,
        Self::SurplusMember,
        Self::ChangedKey,
        Self::MissingLease,
        Self::SurplusUser,
        Self::ChangedMember,
        Self::Attachment,
        Self::Password,
    ];
}

/// A planted difference.
#[derive(Debug)]
pub(super) struct Difference {
    /// What the command must print.
    pub(super) problem: &'static str,
    /// What the shadow's log must name.
    pub(super) detail: String,
    /// The rows as they were.
    original: Vec<RowChange>,
}

/// The things of one age that a difference may affect.
struct Victims {
    key: (Revision, KeyValue),
    lease: i64,
    user: String,
    follower: u64,
    /// An ID that no lease and no member has.
    unused: u64,
}

impl Difference {
    pub(super) async fn plant(
        kind: Kind,
        age: Age,
        shadow: &Member,
        etcd: &Cluster,
        data: &Data,
        rng: &mut Rng,
    ) -> Result<Self> {
        let follower = etcd.member_id((etcd.leader_async().await?.index + 1) % etcd.members.len()).await?;
        let (key, lease) = (data.key(etcd, age, rng).await?, data.lease(age));
        let victims = Victims { key, lease, user: age.user(), follower, unused: rng.next_u64() >> 1 };
        let plant = || -> Fallible<Self> {
            let backend = open(shadow)?;
            let (detail, changes) = victims.change(kind, &backend)?;
            let problem =
                if kind == Kind::Password { "the hash of a password differs" } else { "the shadow differs" };
            Ok(Self { problem, detail, original: write(&backend, changes)? })
        };
        plant().map_err(|error| Error::new(format!("cannot plant {kind:?}: {error}")))
    }

    /// Restores the rows, and lets a shadow that has stopped follow etcd again.
    pub(super) fn take_back(self, shadow: &Member) -> Result<()> {
        let restore = || -> Fallible<()> {
            write(&open(shadow)?, self.original)?;
            Ok(Marker::Following.write(&directory(shadow))?)
        };
        restore().map_err(|error| Error::new(format!("cannot take the difference back: {error}")))
    }
}

impl Victims {
    /// Returns the text that names the victim in the shadow's log, and the rows to write.
    fn change(self, kind: Kind, backend: &TreeBackend) -> Fallible<(String, Vec<RowChange>)> {
        let Self { key: (at, kv), lease, user, follower, unused } = self;
        let key = |at, kv: KeyValue| rows_of_key(at, &kv).map(|rows| (text(&kv.key), rows));
        let lease_with = |id: i64, ttl: Option<i64>| {
            let row = ttl.map_or(Lease::row_deletion(id), |ttl| Lease { id, ttl, remaining_ttl: 0 }.row());
            (format!("lease {id:016x}"), vec![row])
        };
        let member = |id: u64, member: Option<api::Member>| {
            let row = (Table::Members, id.to_be_bytes().to_vec().into(), member.as_ref().map(encode_member));
            (format!("member {id:x}: etcd has"), vec![row])
        };
        let auth = |name: &str, op| rows_of_user(backend, &op).map(|rows| (name.to_owned(), rows));
        Ok(match kind {
            Kind::MissingKey => {
                let (detail, rows) = key(at, kv)?;
                (detail, rows.into_iter().map(|(table, key, _)| (table, key, None)).collect())
            }
            Kind::SurplusKey => {
                key(Data::place_beside(at), KeyValue { key: (text(&kv.key) + "-surplus").into(), ..kv })?
            }
            Kind::ChangedKey => {
                let mut value = kv.value.to_vec();
                value[unused as usize % kv.value.len()] ^= 1;
                key(at, KeyValue { value: value.into(), ..kv })?
            }
            Kind::Attachment => {
                let (detail, rows) = key(at, KeyValue { lease, ..kv })?;
                (detail, rows.into_iter().filter(|(table, ..)| *table == Table::LeaseKeys).collect())
            }
            Kind::MissingLease => lease_with(lease, None),
            Kind::SurplusLease => lease_with(unused.cast_signed(), Some(LEASE_TTL)),
            Kind::ChangedLease => lease_with(lease, Some(LEASE_TTL + 1)),
            Kind::MissingUser => auth(&user, AuthOp::UserDelete { name: user.as_str().into() })?,
            Kind::SurplusUser => auth("mallory", AuthOp::UserAdd { name: "mallory".into(), password: None })?,
            Kind::ChangedUser => {
                auth(&user, AuthOp::UserGrantRole { user: user.as_str().into(), role: ROLE.into() })?
            }
            Kind::Password => {
                let password = Secret(OTHER_HASH.into());
                auth(&user, AuthOp::UserChangePassword { name: user.as_str().into(), password })?
            }
            Kind::MissingMember => member(follower, None),
            Kind::SurplusMember => {
                let (id, peer_urls) = (MemberId(unused), vec![Ports::free().peer_url()]);
                member(unused, Some(api::Member { id, peer_urls, is_learner: true, ..Default::default() }))
            }
            Kind::ChangedMember => {
                let row =
                    backend.view()?.get(Table::Members, &follower.to_be_bytes())?.ok_or("no such member")?;
                member(follower, Some(api::Member { name: "impostor".to_owned(), ..decode_member(&row)? }))
            }
        })
    }
}

/// Returns the rows of a key that has one change.
fn rows_of_key(at: Revision, kv: &KeyValue) -> Fallible<Vec<RowChange>> {
    let (backend, scratch) = (MemBackend::new(), tempfile::NamedTempFile::new()?);
    let import = Import::new(&backend, BackendFile::open(scratch.path())?.0);
    let mut keys = import.keys();
    keys.change(at, false, kv)?;
    let mut history = keys.finish()?;
    history.change(at, false, kv)?;
    history.finish(at.main, -1)?;
    let tables = [Table::History, Table::Index, Table::LeaseKeys].map(|table| rows(&backend, table));
    Ok(tables.into_iter().collect::<Fallible<Vec<_>>>()?.concat())
}

/// Returns the rows of the user that `op` changes, without the new auth revision.
fn rows_of_user(backend: &TreeBackend, op: &AuthOp) -> Fallible<Vec<RowChange>> {
    let stored = rows(backend, Table::Auth)?.into_iter().filter_map(|(_, key, row)| Some((key, row?)));
    let mut auth = Auth::load(stored)?;
    let (status, _) = auth.rows().swap_remove(0);
    let changed = auth.apply(op).map_err(|error| error.to_string())?.into_iter();
    Ok(changed.filter(|(key, _)| *key != status).map(|(key, row)| (Table::Auth, key, row)).collect())
}

fn rows(backend: &dyn Backend, table: Table) -> Fallible<Vec<RowChange>> {
    let view = backend.view()?;
    let rows = view.range(table, Bound::Unbounded, Bound::Unbounded)?;
    rows.map(|row| Ok(row.map(|(key, row)| (table, key, Some(row)))?)).collect()
}

/// Commits changes, and returns those that undo them.
fn write(backend: &TreeBackend, mut changes: Vec<RowChange>) -> Fallible<Vec<RowChange>> {
    changes.sort();
    let view = backend.view()?;
    let original = changes.iter().map(|(table, key, _)| Ok((*table, key.clone(), view.get(*table, key)?)));
    let original = original.collect::<Fallible<_>>()?;
    backend.commit(&Batch { changes })?;
    Ok(original)
}

fn directory(shadow: &Member) -> DataDir {
    DataDir::new(&shadow.data_dir.to_string_lossy(), None)
}

fn open(shadow: &Member) -> Fallible<TreeBackend> {
    Ok(TreeBackend::open(BackendFile::open(&directory(shadow).backend())?.0, TreeOptions::default())?)
}
