//! Keeps credentials valid across the auth changes of a transition that do not concern their user.
//!
//! etcd outdates the auth revision of every caller at each change, and gives each request the current revision
//! again. The replicated state must reject the same entries as etcd, so only the member that receives a request
//! can *renew* its caller. Calls that stay open, such as a wait for a lock, depend on that renewal.
//!
//! **Invariant:** the result of a command never depends on this module. Members know different things here,
//! because a member that starts or installs a snapshot has not seen the earlier changes.

use std::collections::BTreeMap;
use std::ops::Range;

use super::Replicated;
use crate::api::User;
use crate::backend::Table;
use crate::caller::Caller;

/// For each user, the outdated auth revisions at which it already had its current password. A range applies only
/// while it ends at [`User::since`], so any later revocation cancels it.
#[derive(Debug, Default)]
pub(super) struct Renewable(BTreeMap<String, Range<u64>>);

impl Renewable {
    /// Returns the earliest auth revision since which the user is known to have its password.
    fn first(&self, name: &str, user: &User) -> u64 {
        self.0.get(name).filter(|range| range.end == user.since).map_or(user.since, |range| range.start)
    }
}

impl Replicated {
    /// Outdates all credentials after a change, as etcd does, and remembers which of them the change has not revoked.
    pub(super) fn outdate_credentials(&mut self) {
        let (known, revision) = (&self.renewable, self.auth.revision());
        let ranges = self.auth.users().map(|(name, user)| (name.clone(), known.first(name, user)..revision));
        self.renewable = Renewable(ranges.collect());
        let rows = self.auth.revoke_tokens();
        self.write(rows.into_iter().map(|(key, value)| (Table::Auth, key, value)));
    }

    /// Returns the caller at the current auth revision, if its revision is outdated but its password is unchanged.
    pub(crate) fn renew_caller(&self, caller: &Caller) -> Option<Caller> {
        let Caller::User(caller) = caller else { return None };
        let user = self.auth.user(&caller.name).filter(|user| caller.auth_revision < user.since)?;
        let is_unchanged = caller.auth_revision >= self.renewable.first(&caller.name, user);
        is_unchanged.then(|| Caller::user(&caller.name, self.auth.revision()))
    }
}
