//! Compares a shadow's state with a snapshot of an etcd member, or with that member's latest changes.
//!
//! The state and the snapshot are at different positions in the log, and etcd 3.4 does not record its position exactly. The caller therefore
//! collects what the entries in between may have changed, and the comparison leaves that out. Keys need no such care,
//! because their history is compared by revision.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use cairn_core::api::{AuthOp, Member};
use cairn_core::bolt::export::Snapshot;
use cairn_core::bolt::write::{Rows, WriteError};
use cairn_core::bolt::{auth, rows};
use cairn_core::command::Op;
use cairn_core::error::Fatal;
use cairn_core::mvcc::{HistoryLimits, StoreView};
use cairn_core::types::{KeyValue, LeaseId, MemberId, Revision};

use crate::import::Source;
use crate::snapshot::SnapshotFile;

/// The maximum number of items in a report.
const REPORTED_MAX: usize = 20;
/// The maximum number and size of the latest changes. etcd applies no writes while it reads them.
const CHANGES_MAX: usize = 1000;
const CHANGES_BYTES_MAX: usize = 4 << 20;

/// A part of the state. An entry changes at most one part, apart from keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    /// One lease.
    Lease(LeaseId),
    /// All users and roles, and whether authentication is enabled.
    Auth,
    /// All members.
    Members,
    /// All alarms.
    Alarms,
    /// The compact revision.
    Compaction,
}

impl Part {
    /// Returns the part that a command may change.
    pub fn changed_by(op: &Op) -> Option<Self> {
        match op {
            Op::LeaseGrant { id, .. } | Op::LeaseRevoke { id } => Some(Self::Lease(*id)),
            Op::Auth(AuthOp::IssueToken { .. }) => None,
            Op::Auth(_) => Some(Self::Auth),
            Op::Member(_) | Op::Publish { .. } => Some(Self::Members),
            Op::Alarm { .. } => Some(Self::Alarms),
            Op::Compact { .. } => Some(Self::Compaction),
            _ => None,
        }
    }
}

/// Something that is compared by its description.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Item {
    Lease(LeaseId),
    User(String),
    Role(String),
    AuthSetting(&'static str),
    Member(MemberId),
    Alarm(String),
    Compaction,
}

impl Item {
    fn part(&self) -> Part {
        match self {
            Self::Lease(id) => Part::Lease(*id),
            Self::User(_) | Self::Role(_) | Self::AuthSetting(_) => Part::Auth,
            Self::Member(_) => Part::Members,
            Self::Alarm(_) => Part::Alarms,
            Self::Compaction => Part::Compaction,
        }
    }
}

impl fmt::Display for Item {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lease(id) => write!(f, "lease {id:016x}"),
            Self::User(name) => write!(f, "user {name:?}"),
            Self::Role(name) => write!(f, "role {name:?}"),
            Self::AuthSetting(name) => write!(f, "auth {name}"),
            Self::Member(id) => write!(f, "member {id:x}"),
            Self::Alarm(name) => write!(f, "alarm {name}"),
            Self::Compaction => f.write_str("compact revision"),
        }
    }
}

/// The result of a comparison.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Comparison {
    /// The number of leases that were compared.
    pub leases: usize,
    /// The number of users that were compared.
    pub users: usize,
    /// The number of roles that were compared.
    pub roles: usize,
    /// The number of members that were compared.
    pub members: usize,
    /// The first differences. They name keys and users, and contain no value or password.
    pub differences: Vec<String>,
}

/// Compares `ours` with etcd's snapshot and member list, except for the parts in `changed`. A revision that only the snapshot
/// has is a difference.
///
/// # Errors
/// A row cannot be read.
pub fn compare(
    ours: &StoreView,
    theirs: &SnapshotFile,
    their_members: &[Member],
    changed: &BTreeSet<Part>,
) -> Result<Comparison, String> {
    let (source, exported) = (Source::open(theirs)?, Snapshot::new(ours.clone())?);
    let mut our_members = Vec::new();
    for_each(&exported, "members", |_, value| {
        rows::decode_member(value).map(|member| our_members.push(member))
    })?;
    let compacted = source.compacted()?;
    let our_items = describe(&exported, &our_members, ours.compact_revision())?;
    let their_items = describe(theirs, their_members, compacted)?;

    let mut result = Comparison::default();
    let items: BTreeSet<&Item> = our_items.keys().chain(their_items.keys()).collect();
    for item in items.into_iter().filter(|item| !changed.contains(&item.part())) {
        match item {
            Item::Lease(_) => result.leases += 1,
            Item::User(_) => result.users += 1,
            Item::Role(_) => result.roles += 1,
            Item::Member(_) => result.members += 1,
            _ => {}
        }
        result.check(item, our_items.get(item), their_items.get(item));
    }
    let compacted = compacted.max(ours.compact_revision());
    source.changes(|at, tombstone, kv| {
        let (our_version, their_version) = (ours.at(at)?, Some(kv).filter(|_| !tombstone));
        // The two sides remove compacted rows at different times.
        if our_version.as_ref() != their_version && (at.main > compacted || our_version.is_some()) {
            let item = format!("revision {}.{}", at.main, at.sub);
            result.check(
                &item,
                our_version.as_ref().map(version).as_ref(),
                their_version.map(version).as_ref(),
            );
        }
        Ok(())
    })?;
    Ok(result)
}

/// Returns as many of the last revisions in `after + 1..=until` as the limits allow: the first of them, and their changes.
///
/// # Errors
/// A row cannot be read.
pub fn latest_changes(ours: &StoreView, after: i64, until: i64) -> Result<(i64, Vec<KeyValue>), String> {
    let (mut first, mut revisions, mut count, mut bytes) = (until + 1, Vec::new(), 0, 0);
    // Revision 1 is the empty store.
    while first - 1 > after.max(ours.compact_revision()).max(1) && count < CHANGES_MAX {
        let limits = HistoryLimits { rows: 1, bytes: 1, revision_rows: CHANGES_MAX - count };
        let read = ours.changes(Revision::new(first - 1, 0), limits)?;
        let Some((changes, _)) = read else { break };
        count += changes.len().max(1);
        bytes += changes.iter().map(|change| change.kv.key.len() + change.kv.value.len()).sum::<usize>();
        if bytes > CHANGES_BYTES_MAX {
            break;
        }
        revisions.push(changes);
        first -= 1;
    }
    Ok((first, revisions.into_iter().rev().flatten().map(|change| change.kv).collect()))
}

/// Returns the first differences between two lists of changes.
pub fn compare_changes(ours: &[KeyValue], theirs: &[KeyValue]) -> Vec<String> {
    let describe = |kv: &KeyValue| format!("{} at revision {}", version(kv), kv.mod_revision);
    let mut result = Comparison::default();
    for position in 0..ours.len().max(theirs.len()) {
        let [ours, theirs] = [ours, theirs].map(|changes| changes.get(position));
        if ours != theirs {
            result.check(&"recent change", ours.map(describe).as_ref(), theirs.map(describe).as_ref());
        }
    }
    result.differences
}

impl Comparison {
    fn check(&mut self, item: &dyn fmt::Display, ours: Option<&String>, theirs: Option<&String>) {
        if ours != theirs && self.differences.len() < REPORTED_MAX {
            let [ours, theirs] = [ours, theirs].map(|text| text.map_or("nothing", String::as_str));
            self.differences.push(format!("{item}: etcd has {theirs}, the shadow has {ours}"));
        }
    }
}

fn version(kv: &KeyValue) -> String {
    format!(
        "key \"{}\" (created at {}, version {}, lease {:x}, {} bytes with CRC {:08x})",
        kv.key.escape_ascii(),
        kv.create_revision,
        kv.version,
        kv.lease,
        kv.value.len(),
        crc32c::crc32c(&kv.value)
    )
}

fn for_each(
    rows: &dyn Rows,
    bucket: &str,
    mut each: impl FnMut(&[u8], &[u8]) -> Result<(), String>,
) -> Result<(), String> {
    let read = rows.for_each(bucket, &mut |key, value| {
        each(key, value).map_err(|what| WriteError::Source(Fatal::corrupt(what)))
    });
    read.map_err(|error| format!("bucket {bucket}: {error}"))
}

type DescribeRow<'a> = dyn Fn(&[u8], &[u8]) -> Result<Option<(Item, String)>, String> + 'a;

/// Describes everything but the keys. It omits what differs between etcd's own members: the salts of passwords, and the
/// remaining time of leases.
fn describe(
    database: &dyn Rows,
    members: &[Member],
    compacted: i64,
) -> Result<BTreeMap<Item, String>, String> {
    let (revision, enabled) = (Item::AuthSetting("revision"), Item::AuthSetting("enabled"));
    let initial = [(Item::Compaction, compacted.max(0).to_string()), (revision.clone(), "1".to_owned())];
    let mut items = BTreeMap::from(initial);
    for Member { id, name, peer_urls, client_urls, is_learner } in members {
        let peer_urls: BTreeSet<_> = peer_urls.iter().collect();
        let role = if *is_learner { "learner" } else { "voter" };
        items.insert(Item::Member(*id), format!("the {role} {name:?} at {peer_urls:?} and {client_urls:?}"));
    }
    let mut add = |bucket, describe: &DescribeRow<'_>| {
        for_each(database, bucket, |key, value| describe(key, value).map(|item| items.extend(item)))
    };
    add("lease", &|_, value| {
        rows::decode_lease(value)
            .map(|lease| Some((Item::Lease(lease.id), format!("a TTL of {} s", lease.ttl))))
    })?;
    add("authUsers", &|_, value| {
        let (name, user) = auth::decode_user(value, 0)?;
        let password = if user.password.is_some() { "a" } else { "no" };
        Ok(Some((Item::User(name), format!("{password} password and the roles {:?}", user.roles))))
    })?;
    add("authRoles", &|_, value| {
        let (name, role) = auth::decode_role(value)?;
        let grants =
            role.permissions.iter().map(|permission| format!("{:?} {:?}", permission.kind, permission.range));
        let grants: Vec<String> = grants.collect::<BTreeSet<_>>().into_iter().collect();
        Ok(Some((Item::Role(name), format!("[{}]", grants.join(", ")))))
    })?;
    add("auth", &|key, value| {
        Ok(match (key, value.try_into().map(u64::from_be_bytes)) {
            (rows::AUTH_REVISION, Ok(number)) => Some((revision.clone(), number.to_string())),
            (auth::ENABLED, _) if value == [1] => Some((enabled.clone(), "true".to_owned())),
            _ => None,
        })
    })?;
    add("alarm", &|key, _| {
        let (member, alarm) = rows::parse_alarm_key(key)?;
        Ok(Some((Item::Alarm(format!("{} of member {member:x}", alarm.name())), "the alarm".to_owned())))
    })?;
    Ok(items)
}
