//! What this version can do and commit `2c6059b` cannot: the parts of the product whose first use changes what
//! is written to disk or sent to other members.
//!
//! Invariant: nothing of a feature is written or sent before its first use, and that needs the support of
//! every member.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// A feature. The numbers are part of the log's format: new ones go to the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Feature {
    /// Users, roles and permissions; log entries that carry their caller.
    Auth,
    /// The store of etcd's v2 API.
    V2,
    /// Live migration into the cluster.
    Migration,
    /// The history has the marker of an etcd that was restored with `--bump-revision`.
    RevisionBump,
    /// Numbered attempts, held leases and v2 indexes in the switch of a live migration.
    MigrationSwitch,
}

impl Feature {
    /// All that this version supports.
    pub const ALL: [Self; 5] =
        [Self::Auth, Self::V2, Self::Migration, Self::RevisionBump, Self::MigrationSwitch];

    /// The name under which members announce it and databases record its use.
    pub fn name(self) -> &'static str {
        match self {
            Self::Auth => "auth",
            Self::V2 => "v2",
            Self::Migration => "migration",
            Self::RevisionBump => "revision-bump",
            Self::MigrationSwitch => "migration-switch",
        }
    }

    /// The feature of that name, if this version knows it.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|feature| feature.name() == name)
    }

    /// A member's announcement: the names, separated by commas.
    pub fn announce(features: &BTreeSet<Self>) -> String {
        features.iter().map(|feature| feature.name()).collect::<Vec<_>>().join(",")
    }

    /// The features of an announcement that this version knows.
    pub fn announced(text: &str) -> BTreeSet<Self> {
        text.split(',').filter_map(|name| Self::from_name(name.trim())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_announcement_may_name_features_of_a_later_version() {
        let all = BTreeSet::from(Feature::ALL);
        assert_eq!(Feature::announce(&all), "auth,v2,migration,revision-bump,migration-switch");
        assert_eq!(Feature::announced("auth,v2,migration,revision-bump,migration-switch"), all);
        assert_eq!(Feature::announced("later, v2"), BTreeSet::from([Feature::V2]));
        assert_eq!(Feature::announced(""), BTreeSet::new());
    }
}
