//! The releases of etcd, and the differences in how they apply a log entry.
//!
//! Each member of etcd applies an entry by the rules of its own program. In a transition, Cairn follows the release of the
//! member that sent the entry, so it always agrees with at least that member.

/// A release of etcd 3.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EtcdRelease {
    /// The second number of the version.
    pub minor: u8,
    /// The third number of the version.
    pub patch: u8,
}

impl EtcdRelease {
    /// The release whose rules apply while no other release is known.
    pub const NEWEST: Self = Self { minor: 7, patch: u8::MAX };

    /// Parses a version such as `3.6.4` or `3.7.0-rc.1`.
    pub fn parse(version: &str) -> Option<Self> {
        let mut numbers = version.split(['.', '-', '+']).map(|number| number.parse::<u8>().ok());
        let (3, minor, patch) = (numbers.next()??, numbers.next()??, numbers.next()??) else { return None };
        Some(Self { minor, patch })
    }

    /// Returns the last release that a cluster of this version may run, unless that version is below 3.4.
    pub fn last_of(cluster_version: &str) -> Option<Self> {
        let Self { minor, .. } = Self::parse(cluster_version)?;
        (minor >= 4).then_some(Self { minor, ..Self::NEWEST })
    }

    /// Returns whether the release has a change. `patches` has its first patch release in 3.4, 3.5, 3.6 and 3.7.
    fn has(self, patches: [u8; 4]) -> bool {
        patches.get(usize::from(self.minor.saturating_sub(4))).is_none_or(|first| self.patch >= *first)
    }

    /// Returns whether the alarm NOSPACE refuses a put in a nested transaction.
    pub fn counts_nested_puts(self) -> bool {
        self.minor > 4 && self.has([0, 33, 14, 1])
    }

    /// Returns whether a nested transaction needs permissions.
    pub fn checks_nested_transactions(self) -> bool {
        self.has([42, 28, 9, 0])
    }

    /// Returns whether a put in a transaction needs permissions for its lease and for the previous value. This is the latest
    /// check that etcd has added.
    pub fn checks_puts_in_transactions(self) -> bool {
        self.has([44, 30, 11, 0])
    }

    /// Returns whether an administrator may revoke a lease with an outdated auth revision.
    pub fn trusts_administrators(self) -> bool {
        self.has([27, 10, 0, 0])
    }

    /// Returns whether a permission needs a key, and a range that is not empty.
    pub fn checks_permission_ranges(self) -> bool {
        self.has([25, 8, 0, 0])
    }

    /// Returns whether the deletion of a role also affects the users whose names begin with the byte 0xff.
    pub fn visits_all_users(self) -> bool {
        self.has([20, 5, 0, 0])
    }

    /// Returns whether the index of a user's permissions also orders them by their ends.
    pub fn orders_permissions_by_end(self) -> bool {
        self.minor >= 7
    }

    /// Returns whether a raised alarm replaces all other checks, instead of adding to them.
    pub fn has_exclusive_alarms(self) -> bool {
        self.minor < 6
    }

    /// Returns whether an alarm of the type NONE can be raised.
    pub fn raises_untyped_alarms(self) -> bool {
        self.minor < 5
    }

    /// Returns whether an entry may carry a password's hash. Otherwise each member hashes the password, even an empty one.
    pub fn logs_hashes(self) -> bool {
        self.minor >= 5
    }

    /// Returns whether a password of more than 72 bytes is refused, instead of cut.
    pub fn refuses_long_passwords(self) -> bool {
        self.has([28, 10, 0, 0])
    }
}

/// Checks that Cairn can vote beside a release of etcd.
///
/// # Errors
/// A text that continues the sentence "member X runs etcd V, ".
pub fn check_release(version: &str, has_auth: bool) -> Result<(), String> {
    let Some(release) = EtcdRelease::parse(version).filter(|release| (4..=7).contains(&release.minor)) else {
        return Err("but Cairn can join only 3.4 to 3.7; upgrade the older of the two".to_owned());
    };
    let mut patches = (release.patch..u8::MAX).map(|patch| EtcdRelease { patch, ..release });
    if let Some(EtcdRelease { minor, patch }) = patches.find(|it| it.checks_puts_in_transactions())
        && has_auth
        && patch > release.patch
    {
        return Err(format!(
            "which checks fewer permissions than Cairn; upgrade it to 3.{minor}.{patch} or later"
        ));
    }
    Ok(())
}

/// What is known about the origin of an entry in etcd's format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EtcdOrigin {
    /// The release of the member of etcd that sent the entry, or else the one that its proposer knew.
    pub release: Option<EtcdRelease>,
    /// Whether the entry is known to be the proposal of a member of etcd.
    pub is_proposed_by_etcd: bool,
}

impl EtcdOrigin {
    /// Returns the origin as three bytes, which are all zero if nothing is known.
    pub(crate) fn bits(self) -> u32 {
        let EtcdRelease { minor, patch } = self.release.unwrap_or(EtcdRelease { minor: 0, patch: 0 });
        u32::from_le_bytes([self.is_proposed_by_etcd.into(), minor, patch, 0])
    }

    /// The inverse of [`EtcdOrigin::bits`].
    pub(crate) fn from_bits(bits: u32) -> Self {
        let [flags, minor, patch, _] = bits.to_le_bytes();
        Self {
            release: (minor > 0).then_some(EtcdRelease { minor, patch }),
            is_proposed_by_etcd: flags & 1 == 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_begins_with_a_patch_release_of_each_minor_version() {
        let counts = |version| EtcdRelease::parse(version).unwrap().counts_nested_puts();
        for version in ["3.4.0", "3.4.45", "3.5.32", "3.6.13", "3.7.0", "3.7.0-rc.1"] {
            assert!(!counts(version), "{version}");
        }
        for version in ["3.5.33", "3.6.14", "3.7.1", "3.8.0"] {
            assert!(counts(version), "{version}");
        }
        for version in ["", "3.5", "4.0.0", "3.x.1"] {
            assert_eq!(EtcdRelease::parse(version), None);
        }
    }
}
