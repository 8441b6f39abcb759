//! Features added after release 0.1.0 whose first use changes the data on disk or the messages between
//! members.
//!
//! Invariant: a feature's data is neither written nor sent before its first use, which requires the support
//! of every member.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// A feature. The variant numbers are part of the log format, so new variants go at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Feature {
    /// Users, roles and permissions, and log entries that include their caller.
    Auth,
    /// The store of etcd's v2 API.
    V2,
    /// Live migration into the cluster.
    Migration,
    /// The history contains the marker that etcd writes in a restore with `--bump-revision`.
    RevisionBump,
    /// Numbered attempts, held leases and v2 indexes in the switch of a live migration.
    MigrationSwitch,
    /// The member has joined a cluster of etcd, so the log may have entries in etcd's format.
    Transition,
    /// No member of etcd is left or can join, and new entries have Cairn's format.
    Converted,
    /// etcd has stored a permission or an alarm whose type has no name.
    UnnamedTypes,
    /// The limits and the holds of prefixes.
    Prefixes,
    /// Compressed values, and the compact format of the database.
    Compression,
}

impl Feature {
    /// All features that this version supports.
    pub const ALL: [Self; 10] = [
        Self::Auth,
        Self::V2,
        Self::Migration,
        Self::RevisionBump,
        Self::MigrationSwitch,
        Self::Transition,
        Self::Converted,
        Self::UnnamedTypes,
        Self::Prefixes,
        Self::Compression,
    ];

    /// Returns the name that members announce and that the database records.
    pub fn name(self) -> &'static str {
        match self {
            Self::Auth => "auth",
            Self::V2 => "v2",
            Self::Migration => "migration",
            Self::RevisionBump => "revision-bump",
            Self::MigrationSwitch => "migration-switch",
            Self::Transition => "transition",
            Self::Converted => "converted",
            Self::UnnamedTypes => "unnamed-types",
            Self::Prefixes => "prefixes",
            Self::Compression => "compression",
        }
    }

    /// Returns whether every possible peer supports the feature. That holds for the features of the previous release, except
    /// for the one that excludes etcd.
    pub fn is_common(self) -> bool {
        match self {
            Self::Converted | Self::Prefixes | Self::Compression => false,
            Self::Auth
            | Self::V2
            | Self::Migration
            | Self::RevisionBump
            | Self::MigrationSwitch
            | Self::Transition
            | Self::UnnamedTypes => true,
        }
    }

    /// Returns the feature with this name, if this version knows it.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|feature| feature.name() == name)
    }

    /// Formats a member's announcement, a comma-separated list of feature names.
    pub fn announce(features: &BTreeSet<Self>) -> String {
        features.iter().map(|feature| feature.name()).collect::<Vec<_>>().join(",")
    }

    /// Parses an announcement, ignoring unknown features.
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
        assert_eq!(
            Feature::announce(&all),
            "auth,v2,migration,revision-bump,migration-switch,transition,converted,unnamed-types,prefixes,compression"
        );
        assert_eq!(Feature::announced(&Feature::announce(&all)), all);
        assert_eq!(Feature::announced("later, v2"), BTreeSet::from([Feature::V2]));
        assert_eq!(Feature::announced(""), BTreeSet::new());
    }
}
