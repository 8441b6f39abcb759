//! Compares a shadow's state with a snapshot of an etcd member, or with that member's latest changes.
//!
//! etcd offers no snapshot at a chosen position in the log. The caller therefore supplies the shadow's state from just
//! before and just after the snapshot, and what the entries in between may have changed. Keys need no such care, because
//! their history is compared by revision.
//!
//! Invariant: nothing is left out. If a change in between may explain a difference, the comparison is incomplete.

mod keys;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Bound;

use cairn_core::api::{AuthOp, Member};
use cairn_core::backend::Table;
use cairn_core::bolt::rows;
use cairn_core::bolt::write::{Rows, WriteError};
use cairn_core::command::Op;
use cairn_core::error::Fatal;
use cairn_core::export::Snapshot;
use cairn_core::export::auth;
use cairn_core::lease::Lease;
use cairn_core::mvcc::{HistoryLimits, StoreView};
use cairn_core::types::{KeyValue, KeyValueRef, LeaseId, MemberId, Revision};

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
    /// One lease, which may have been granted.
    Granted(LeaseId),
    /// One lease, which may have been revoked.
    Revoked(LeaseId),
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
            Op::LeaseGrant { id, .. } => Some(Self::Granted(*id)),
            Op::LeaseRevoke { id } => Some(Self::Revoked(*id)),
            Op::Auth(AuthOp::IssueToken { .. }) => None,
            Op::Auth(_) => Some(Self::Auth),
            Op::Member(_) | Op::Publish { .. } => Some(Self::Members),
            Op::Alarm { .. } => Some(Self::Alarms),
            Op::Compact { .. } => Some(Self::Compaction),
            _ => None,
        }
    }
}

/// The shadow's side of a comparison.
#[derive(Clone, Debug)]
pub struct Window {
    /// The state at a position that the snapshot includes.
    pub before: StoreView,
    /// The state at a position that includes the snapshot and the member list.
    pub after: StoreView,
    /// What the entries between the two positions may have changed.
    pub changed: BTreeSet<Part>,
}

/// A user whose password has different hashes. That proves no difference, because each member of etcd 3.4 picks its own salt.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Doubt {
    /// The user's name in quotes.
    pub user: String,
    /// The checksum of the shadow's hash.
    pub ours: u32,
    /// The checksum of etcd's hash.
    pub theirs: u32,
}

/// The result of a comparison.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Comparison {
    /// The revision of the snapshot.
    pub revision: i64,
    /// The number of leases in the snapshot.
    pub leases: usize,
    /// The number of users in the snapshot.
    pub users: usize,
    /// The number of roles in the snapshot.
    pub roles: usize,
    /// The number of etcd's members.
    pub members: usize,
    /// The first differences. They name keys and users, and contain no value or password.
    pub differences: Vec<String>,
    /// The passwords that may differ.
    pub doubts: BTreeSet<Doubt>,
    /// Why a part of the state could not be compared.
    pub incomplete: Option<&'static str>,
}

/// Something that is compared by its description.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Item {
    User(String),
    Role(String),
    AuthSetting(&'static str),
    Member(MemberId),
    Alarm(String),
}

impl Item {
    fn part(&self) -> Part {
        match self {
            Self::User(_) | Self::Role(_) | Self::AuthSetting(_) => Part::Auth,
            Self::Member(_) => Part::Members,
            Self::Alarm(_) => Part::Alarms,
        }
    }
}

impl fmt::Display for Item {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::User(name) => write!(f, "user {name}"),
            Self::Role(name) => write!(f, "role {name}"),
            Self::AuthSetting(name) => write!(f, "auth {name}"),
            Self::Member(id) => write!(f, "member {id:x}"),
            Self::Alarm(name) => write!(f, "alarm {name}"),
        }
    }
}

/// The users, roles, members and alarms of one state.
#[derive(Default)]
struct Description {
    items: BTreeMap<Item, String>,
    /// The checksums of the password hashes, by user.
    passwords: BTreeMap<String, u32>,
}

impl Description {
    fn part(&self, part: Part) -> impl Iterator<Item = (&Item, &String)> {
        self.items.iter().filter(move |(item, _)| item.part() == part)
    }
}

/// Compares the shadow's state with etcd's snapshot and member list, in both directions.
///
/// # Errors
/// A row cannot be read. The message may name a key.
pub fn compare(ours: &Window, theirs: &SnapshotFile, their_members: &[Member]) -> Result<Comparison, String> {
    let (source, mut result) = (Source::open(theirs)?, Comparison::default());
    let (compacted, our_compacted) = (source.compacted()?.max(0), ours.after.compact_revision().max(0));
    if compacted == our_compacted {
        keys::compare(&ours.after, &source, &mut result)?;
        if !(ours.before.revision()..=ours.after.revision()).contains(&result.revision) {
            result.check(&"revision", Some(ours.after.revision()), Some(result.revision));
        }
    } else if ours.changed.contains(&Part::Compaction) {
        result.incomplete = Some("a compaction interrupted the comparison");
    } else {
        result.check(&"compact revision", Some(our_compacted), Some(compacted));
    }
    compare_leases(ours, &source, &mut result)?;
    compare_items(ours, &describe(theirs, their_members)?, &mut result)?;
    Ok(result)
}

/// Merges the two lists of leases. Their remaining time differs between etcd's own members, and is not compared.
fn compare_leases(ours: &Window, source: &Source<'_>, result: &mut Comparison) -> Result<(), Fatal> {
    let mut our_rows = ours.after.tables().range(Table::Leases, Bound::Unbounded, Bound::Unbounded)?;
    let mut their_rows = source.rows("lease")?;
    let mut read_ours = || our_rows.next().transpose()?.map(|(id, row)| Lease::decode(&id, &row)).transpose();
    let mut read_theirs = || {
        let lease = their_rows.next().transpose()?.map(|(_, row)| rows::decode_lease(&row));
        lease.transpose().map_err(|error| source.damaged(error))
    };
    let (mut our_next, mut their_next) = (read_ours()?, read_theirs()?);
    let first = |ids: [Option<LeaseId>; 2]| ids.into_iter().flatten().min_by_key(|id| Lease::key(*id));
    while let Some(id) = first([our_next.map(|lease| lease.id), their_next.map(|lease| lease.id)]) {
        cairn_platform::background::pause();
        let after = our_next.filter(|lease| lease.id == id).map(|lease| lease.ttl);
        let theirs = their_next.filter(|lease| lease.id == id).map(|lease| lease.ttl);
        if after.is_some() {
            our_next = read_ours()?;
        }
        if theirs.is_some() {
            (their_next, result.leases) = (read_theirs()?, result.leases + 1);
        }
        if after == theirs {
            continue;
        }
        let key = Lease::key(id);
        let before = ours.before.tables().get(Table::Leases, &key)?.map(|row| Lease::decode(&key, &row));
        let before = before.transpose()?.map(|lease| lease.ttl);
        // A lease passes through a third state only if it is both granted and revoked.
        match [Part::Granted(id), Part::Revoked(id)].map(|part| ours.changed.contains(&part)) {
            _ if before == theirs => {}
            [true, true] if after.is_none() || theirs.is_none() => {}
            [true, true] => result.incomplete = Some("a lease was replaced during the comparison"),
            _ => {
                let [after, theirs] = [after, theirs].map(|ttl| ttl.map(|ttl| format!("a TTL of {ttl} s")));
                result.check(&format_args!("lease {id:016x}"), after, theirs);
            }
        }
    }
    Ok(())
}

/// Each part must equal one of the shadow's two states as a whole.
fn compare_items(ours: &Window, theirs: &Description, result: &mut Comparison) -> Result<(), String> {
    let (before, after) = (describe_view(&ours.before)?, describe_view(&ours.after)?);
    for (part, interrupted) in [
        (Part::Auth, "users or roles changed during the comparison"),
        (Part::Members, "members changed during the comparison"),
        (Part::Alarms, "alarms changed during the comparison"),
    ] {
        match [&after, &before].into_iter().find(|ours| ours.part(part).eq(theirs.part(part))) {
            Some(equal) if part == Part::Auth => {
                let pairs = equal.passwords.iter().zip(theirs.passwords.values());
                let doubts = pairs.map(|((user, ours), theirs)| Doubt {
                    user: user.clone(),
                    ours: *ours,
                    theirs: *theirs,
                });
                result.doubts = doubts.filter(|doubt| doubt.ours != doubt.theirs).collect();
            }
            Some(_) => {}
            None if ours.changed.contains(&part) => result.incomplete = Some(interrupted),
            None => {
                let items: BTreeSet<&Item> =
                    after.part(part).chain(theirs.part(part)).map(|(item, _)| item).collect();
                items
                    .into_iter()
                    .for_each(|item| result.check(item, after.items.get(item), theirs.items.get(item)));
            }
        }
    }
    for item in theirs.items.keys() {
        match item {
            Item::User(_) => result.users += 1,
            Item::Role(_) => result.roles += 1,
            Item::Member(_) => result.members += 1,
            Item::AuthSetting(_) | Item::Alarm(_) => {}
        }
    }
    Ok(())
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
    let describe = |kv: &KeyValue| format!("{} at revision {}", version(kv.into()), kv.mod_revision);
    let mut result = Comparison::default();
    for position in 0..ours.len().max(theirs.len()) {
        let [ours, theirs] = [ours, theirs].map(|changes| changes.get(position));
        if ours != theirs {
            result.check(&"recent change", ours.map(describe), theirs.map(describe));
        }
    }
    result.differences
}

impl Comparison {
    fn check<T: PartialEq + fmt::Display>(
        &mut self,
        item: &dyn fmt::Display,
        ours: Option<T>,
        theirs: Option<T>,
    ) {
        if ours != theirs {
            let text =
                |value: Option<T>| value.map_or_else(|| "nothing".to_owned(), |value| value.to_string());
            self.report(|| format!("{item}: etcd has {}, the shadow has {}", text(theirs), text(ours)));
        }
    }

    fn report(&mut self, difference: impl FnOnce() -> String) {
        if self.differences.len() < REPORTED_MAX {
            self.differences.push(difference());
        }
    }
}

fn version(kv: KeyValueRef<'_>) -> String {
    format!(
        "key \"{}\" (created at {}, version {}, lease {:x}, {} bytes with CRC {:08x})",
        kv.key.escape_ascii(),
        kv.create_revision,
        kv.version,
        kv.lease,
        kv.value.len(),
        crc32c::crc32c(kv.value)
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

fn describe_view(view: &StoreView) -> Result<Description, String> {
    let (exported, mut members) = (Snapshot::new(view.clone())?, Vec::new());
    for_each(&exported, "members", |_, value| rows::decode_member(value).map(|member| members.push(member)))?;
    describe(&exported, &members)
}

fn describe(database: &dyn Rows, members: &[Member]) -> Result<Description, String> {
    let Description { mut items, mut passwords } = Description::default();
    for Member { id, name, peer_urls, client_urls, is_learner } in members {
        let peer_urls: BTreeSet<_> = peer_urls.iter().collect();
        // etcd's snapshots omit the name of a member without client URLs, such as another shadow.
        let name = if client_urls.is_empty() { "" } else { name };
        let role = if *is_learner { "learner" } else { "voter" };
        items.insert(Item::Member(*id), format!("the {role} {name:?} at {peer_urls:?} and {client_urls:?}"));
    }
    for_each(database, "authUsers", |_, value| {
        let (name, user) = auth::decode_user(value, 0)?;
        let (name, password) = (format!("{name:?}"), if user.password.is_some() { "a" } else { "no" });
        passwords.extend(user.password.map(|hash| (name.clone(), crc32c::crc32c(hash.0.as_ref()))));
        items.insert(Item::User(name), format!("{password} password and the roles {:?}", user.roles));
        Ok(())
    })?;
    for_each(database, "authRoles", |_, value| {
        let (name, role) = auth::decode_role(value)?;
        let grants =
            role.permissions.iter().map(|permission| format!("{:?} {:?}", permission.kind, permission.range));
        let grants: Vec<String> = grants.collect::<BTreeSet<_>>().into_iter().collect();
        items.insert(Item::Role(format!("{name:?}")), format!("[{}]", grants.join(", ")));
        Ok(())
    })?;
    items.insert(Item::AuthSetting("revision"), "1".to_owned());
    for_each(database, "auth", |key, value| {
        items.extend(match (key, value.try_into().map(u64::from_be_bytes)) {
            (rows::AUTH_REVISION, Ok(number)) => Some((Item::AuthSetting("revision"), number.to_string())),
            (auth::ENABLED, _) if value == [1] => Some((Item::AuthSetting("enabled"), "true".to_owned())),
            _ => None,
        });
        Ok(())
    })?;
    for_each(database, "alarm", |key, _| {
        let (member, alarm) = rows::parse_alarm_key(key)?;
        items.insert(Item::Alarm(format!("{} of member {member:x}", alarm.name())), "the alarm".to_owned());
        Ok(())
    })?;
    Ok(Description { items, passwords })
}
