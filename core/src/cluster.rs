//! Membership as replicated state: the members, the removed member IDs and the cluster version.
//!
//! [`Cluster::validate`] checks a change before it is proposed, including the rules that depend on
//! configuration. [`Cluster::apply`] applies the change deterministically and returns the rows to store. The
//! node, not this module, checks whether peers are reachable and whether a learner has caught up.
//!
//! Invariants:
//! - This is the only source of truth for membership (etcd #19557).
//! - `apply` and `publish` are pure functions of the state and the change.
//! - Only a promotion turns a learner into a voter (etcd PR21736).
//! - A removed ID is never reused, and at least one voter always remains.

mod bootstrap;
pub mod replace;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use sha1::{Digest, Sha1};

use crate::api::Member;
use crate::backend::{RowChange, Table};
use crate::command::MemberChange;
use crate::error::Error;
use crate::types::{ClusterId, MemberId};
use crate::url::parse_urls;

pub use bootstrap::{BootstrapError, parse_initial_cluster};

/// Returns the size of a quorum of this many voters.
pub const fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

/// The key in [`Table::Meta`] of the cluster version string.
pub const VERSION_KEY: &[u8] = b"cluster_version";

const FORMAT: u8 = 1;

/// Computes a member ID as etcd's `computeMemberId` does, by hashing the peer URLs. At bootstrap the hash
/// includes the cluster token. For a member added later it includes an empty token and the current time.
pub fn member_id(peer_urls: &[String], token: &str, unix_seconds: Option<u64>) -> MemberId {
    let mut sorted: Vec<&str> = peer_urls.iter().map(String::as_str).collect();
    sorted.sort_unstable();
    let mut hash = Sha1::new();
    sorted.iter().for_each(|url| hash.update(url));
    hash.update(token);
    if let Some(seconds) = unix_seconds {
        hash.update(seconds.to_string());
    }
    MemberId(first_eight(&hash.finalize()))
}

/// Computes a cluster ID by hashing the IDs of the initial members.
pub fn cluster_id(ids: impl Iterator<Item = MemberId>) -> ClusterId {
    let sorted: BTreeSet<MemberId> = ids.collect();
    let mut hash = Sha1::new();
    sorted.iter().for_each(|id| hash.update(id.0.to_be_bytes()));
    first_eight(&hash.finalize())
}

fn first_eight(digest: &[u8]) -> u64 {
    u64::from_be_bytes(digest[..8].try_into().expect("a SHA-1 digest has 20 bytes"))
}

/// The members of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cluster {
    id: ClusterId,
    members: BTreeMap<MemberId, Member>,
    removed: BTreeSet<MemberId>,
    version: Option<String>,
}

impl Cluster {
    /// Returns the cluster ID, which is fixed at bootstrap.
    pub fn id(&self) -> ClusterId {
        self.id
    }

    /// Returns all members, sorted by ID.
    pub fn members(&self) -> impl ExactSizeIterator<Item = &Member> {
        self.members.values()
    }

    /// Returns the member with this ID.
    pub fn member(&self, id: MemberId) -> Option<&Member> {
        self.members.get(&id)
    }

    /// Returns the voting members.
    pub fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.values().filter(|member| !member.is_learner)
    }

    /// Returns the learners.
    pub fn learners(&self) -> impl Iterator<Item = &Member> {
        self.members.values().filter(|member| member.is_learner)
    }

    /// Returns whether the ID belongs to a removed member.
    pub fn is_removed(&self, id: MemberId) -> bool {
        self.removed.contains(&id)
    }

    /// Returns the IDs of removed members, in ascending order.
    pub fn removed(&self) -> impl Iterator<Item = MemberId> {
        self.removed.iter().copied()
    }

    /// Returns the cluster version, once the first leader has set it.
    pub fn version(&self) -> Option<&str> {
        self.version.as_deref()
    }

    /// Checks a change before it is proposed, in etcd's order of checks. With `strict`
    /// (`--strict-reconfig-check`), the change must leave a quorum of started members.
    ///
    /// # Errors
    /// The error for the client.
    pub fn validate(&self, change: &MemberChange, strict: bool, max_learners: usize) -> Result<(), Error> {
        match change {
            MemberChange::Add(member) => {
                check_urls(&member.peer_urls)?;
                if strict && !member.is_learner && !self.may_add_voter() {
                    return Err(Error::MemberNotEnoughStarted);
                }
                self.check(change)?;
                if member.is_learner && self.learners().count() >= max_learners {
                    return Err(Error::TooManyLearners);
                }
                Ok(())
            }
            MemberChange::Remove(id) => {
                let learner = self.members.get(id).is_some_and(|member| member.is_learner);
                if strict && !learner && !self.may_remove_voter(*id) {
                    return Err(Error::MemberNotEnoughStarted);
                }
                self.check(change)
            }
            MemberChange::Update(_, peer_urls) => {
                check_urls(peer_urls)?;
                self.check(change)
            }
            MemberChange::Promote(id) => {
                self.check(change)?;
                // A learner that has never started cannot vote (etcd PR15096, PR20051).
                if !self.members.get(id).is_some_and(is_started) {
                    return Err(Error::LearnerNotReady);
                }
                if strict && !self.may_promote() {
                    return Err(Error::MemberNotEnoughStarted);
                }
                Ok(())
            }
        }
    }

    /// Applies a committed change and returns the rows to store, in ascending order. A failed change has no
    /// effect, and fails in the same way on every member. The learner limit is not checked here, because it
    /// is configuration and may differ between members.
    ///
    /// # Errors
    /// The error for the client.
    pub fn apply(&mut self, change: &MemberChange) -> Result<Vec<RowChange>, Error> {
        self.check(change)?;
        match change {
            MemberChange::Add(member) => {
                let peer_urls = check_urls(&member.peer_urls)?;
                self.members.insert(member.id, Member { peer_urls, ..member.clone() });
                Ok(self.member_row(member.id))
            }
            MemberChange::Remove(id) => {
                self.members.remove(id);
                self.removed.insert(*id);
                Ok(vec![
                    (Table::Members, id_key(*id), None),
                    (Table::Removed, id_key(*id), Some(Bytes::new())),
                ])
            }
            MemberChange::Update(id, peer_urls) => {
                check_urls(peer_urls)?;
                self.edit(*id, |member| member.peer_urls.clone_from(peer_urls))
            }
            MemberChange::Promote(id) => self.edit(*id, |member| member.is_learner = false),
        }
    }

    /// Like [`Cluster::apply`], for a change that etcd has logged. etcd stores the URLs as they are, and compares them as text.
    pub(crate) fn apply_as_etcd(&mut self, change: &MemberChange) -> Result<Vec<RowChange>, Error> {
        let (id, urls) = match change {
            MemberChange::Add(member) => (member.id, &member.peer_urls),
            MemberChange::Update(id, urls) => (*id, urls),
            MemberChange::Remove(_) | MemberChange::Promote(_) => return self.apply(change),
        };
        let is_taken =
            |other: &Member| other.id != id && other.peer_urls.iter().any(|url| urls.contains(url));
        match (change, self.members.contains_key(&id)) {
            (MemberChange::Add(_), true) => Err(Error::MemberExists),
            (MemberChange::Add(_), _) if id.is_none() || self.is_removed(id) => Err(Error::MemberNotFound),
            (MemberChange::Update(..), false) => Err(Error::MemberNotFound),
            _ if self.members.values().any(is_taken) => Err(Error::PeerUrlExists),
            (MemberChange::Add(member), _) => {
                self.members.insert(id, member.clone());
                Ok(self.member_row(id))
            }
            _ => self.edit(id, |member| member.peer_urls.clone_from(urls)),
        }
    }

    /// Records the name and client URLs that a member publishes at every start. Returns no rows if the member
    /// was removed.
    pub fn publish(&mut self, id: MemberId, name: &str, client_urls: &[String]) -> Vec<RowChange> {
        self.edit(id, |member| {
            name.clone_into(&mut member.name);
            client_urls.clone_into(&mut member.client_urls);
        })
        .unwrap_or_default()
    }

    /// Records the cluster version and returns the row to store.
    pub fn set_version(&mut self, version: &str) -> Vec<RowChange> {
        self.version = Some(version.to_owned());
        vec![version_row(version)]
    }

    /// Returns every row of this state in ascending order, for initializing a new member's store.
    pub fn rows(&self) -> Vec<RowChange> {
        let members = self.members.keys().flat_map(|&id| self.member_row(id));
        let removed = self.removed.iter().map(|&id| (Table::Removed, id_key(id), Some(Bytes::new())));
        members.chain(removed).chain(self.version.as_deref().map(version_row)).collect()
    }

    /// Rebuilds the state from the rows of [`Table::Members`], [`Table::Removed`] and [`Table::Meta`].
    /// Unrelated rows are ignored.
    ///
    /// # Errors
    /// This version cannot read one of the rows.
    pub fn load(
        id: ClusterId,
        rows: impl IntoIterator<Item = (Table, Bytes, Bytes)>,
    ) -> Result<Self, String> {
        let mut cluster = Self { id, ..Self::default() };
        for (table, key, value) in rows {
            match table {
                Table::Members => {
                    let member = decode_member(&value)?;
                    if key != id_key(member.id) {
                        return Err(format!("member {:x} is stored under another ID", member.id));
                    }
                    cluster.members.insert(member.id, member);
                }
                Table::Removed => {
                    let id = <[u8; 8]>::try_from(key.as_ref())
                        .map_err(|_| format!("a removed member's ID has {} bytes", key.len()))?;
                    cluster.removed.insert(MemberId(u64::from_be_bytes(id)));
                }
                Table::Meta if key == VERSION_KEY => {
                    let version = String::from_utf8(value.to_vec()).map_err(|error| error.to_string())?;
                    cluster.version = Some(version);
                }
                _ => {}
            }
        }
        Ok(cluster)
    }

    /// Checks the rules that apply on every member, regardless of its configuration.
    fn check(&self, change: &MemberChange) -> Result<(), Error> {
        match change {
            MemberChange::Add(member) => {
                check_urls(&member.peer_urls)?;
                if member.id.is_none() {
                    return Err(Error::Other("cannot use 0 as member id".to_owned()));
                }
                if self.is_removed(member.id) {
                    return Err(Error::MemberNotFound);
                }
                if self.members.contains_key(&member.id) {
                    return Err(Error::MemberExists);
                }
                self.check_unique(member.id, &member.peer_urls)
            }
            MemberChange::Remove(id) => {
                let member = self.members.get(id).ok_or(Error::MemberNotFound)?;
                // Raft needs at least one voter, even if strict checks are off.
                if !member.is_learner && self.voters().count() == 1 {
                    return Err(Error::MemberNotEnoughStarted);
                }
                Ok(())
            }
            MemberChange::Update(id, peer_urls) => {
                check_urls(peer_urls)?;
                self.members.get(id).ok_or(Error::MemberNotFound)?;
                self.check_unique(*id, peer_urls)
            }
            MemberChange::Promote(id) => match self.members.get(id) {
                None => Err(Error::MemberNotFound),
                Some(member) if member.is_learner => Ok(()),
                Some(_) => Err(Error::MemberNotLearner),
            },
        }
    }

    /// Checks that no other member has any of these URLs.
    fn check_unique(&self, id: MemberId, peer_urls: &[String]) -> Result<(), Error> {
        let urls = check_urls(peer_urls)?;
        let taken = self
            .members
            .values()
            .filter(|member| member.id != id)
            .any(|member| member.peer_urls.iter().any(|url| urls.contains(url)));
        if taken { Err(Error::PeerUrlExists) } else { Ok(()) }
    }

    fn may_add_voter(&self) -> bool {
        let (started, voters) = self.count_voters(None);
        // Growing from one member to two is always allowed, because disaster recovery depends on it.
        (started == 1 && voters == 1) || started > voters.div_ceil(2)
    }

    fn may_remove_voter(&self, id: MemberId) -> bool {
        let (started, voters) = self.count_voters(Some(id));
        started >= quorum(voters)
    }

    /// The promoted learner counts as started.
    fn may_promote(&self) -> bool {
        let (started, voters) = self.count_voters(None);
        started + 1 > voters.div_ceil(2)
    }

    /// Returns the number of started voters and of all voters, excluding `without`.
    fn count_voters(&self, without: Option<MemberId>) -> (usize, usize) {
        let voters = || self.voters().filter(|member| Some(member.id) != without);
        (voters().filter(|member| is_started(member)).count(), voters().count())
    }

    fn edit(&mut self, id: MemberId, edit: impl FnOnce(&mut Member)) -> Result<Vec<RowChange>, Error> {
        edit(self.members.get_mut(&id).ok_or(Error::MemberNotFound)?);
        Ok(self.member_row(id))
    }

    fn member_row(&self, id: MemberId) -> Vec<RowChange> {
        self.members
            .get(&id)
            .map(|member| (Table::Members, id_key(id), Some(encode_member(member))))
            .into_iter()
            .collect()
    }
}

/// Encodes a value of [`Table::Members`]: a format byte followed by bincode.
pub fn encode_member(member: &Member) -> Bytes {
    let mut out = vec![FORMAT];
    bincode::serde::encode_into_std_write(member, &mut out, bincode::config::standard())
        .expect("a member always encodes into memory");
    out.into()
}

/// Decodes the output of [`encode_member`].
///
/// # Errors
/// The format is unknown, or the bytes are not exactly one member.
pub fn decode_member(bytes: &[u8]) -> Result<Member, String> {
    let (&format, body) = bytes.split_first().ok_or("member row is empty")?;
    if format != FORMAT {
        return Err(format!("unsupported member format {format} (expected {FORMAT})"));
    }
    let (member, used) = crate::decode::from_slice(body).map_err(|error| error.to_string())?;
    if used == body.len() { Ok(member) } else { Err("member row has trailing bytes".to_owned()) }
}

pub(crate) fn check_urls(peer_urls: &[String]) -> Result<Vec<String>, Error> {
    parse_urls(peer_urls).map_err(|_| Error::MemberBadUrls)
}

/// A member counts as started once it has published its name.
fn is_started(member: &Member) -> bool {
    !member.name.is_empty()
}

fn id_key(id: MemberId) -> Bytes {
    Bytes::copy_from_slice(&id.0.to_be_bytes())
}

fn version_row(version: &str) -> RowChange {
    (Table::Meta, Bytes::from_static(VERSION_KEY), Some(Bytes::copy_from_slice(version.as_bytes())))
}
