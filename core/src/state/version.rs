//! The features in use, the cluster version, and etcd's downgrade job. During a downgrade the cluster enables
//! no new feature, so that an older release can take over the members' data one by one.
//!
//! Invariant: the downgrade row records the applied index of the flush that wrote it. If the stored applied
//! index differs, an older release has run since, and the downgrade is over.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{Effect, Replicated};
use crate::api::ResponseBody;
use crate::backend::Table;
use crate::command::ClusterChange;
use crate::error::{Error, Fatal};
use crate::feature::Feature;
use crate::mvcc::Store;
use crate::types::Index;

const META_DOWNGRADE: &[u8] = b"downgrade";

/// Parses `major.minor` or `major.minor.patch` into the major and minor version.
///
/// # Errors
/// etcd's error for a malformed version.
pub fn parse_version(text: &str) -> Result<(u64, u64), Error> {
    let number = |part: &str| {
        let digits = !part.is_empty() && part.bytes().all(|digit| digit.is_ascii_digit());
        digits.then(|| part.parse().ok()).flatten()
    };
    let parts: Vec<&str> = text.splitn(3, '.').collect();
    let patch = parts.get(2).map_or("0", |patch| patch.split(['-', '+']).next().unwrap_or(patch));
    match (parts.first().and_then(|part| number(part)), parts.get(1).and_then(|part| number(part))) {
        (Some(major), Some(minor)) if number(patch).is_some() => Ok((major, minor)),
        _ => Err(Error::DowngradeVersionFormat),
    }
}

/// Loads the features in use.
pub(super) fn load_features(store: &Store) -> Result<BTreeSet<Feature>, Fatal> {
    let rows = store.scan(Table::Features)?;
    let features = rows.iter().map(|(key, _)| {
        let name = String::from_utf8_lossy(key);
        Feature::from_name(&name).ok_or_else(|| {
            Fatal::unsupported(format!(
                "the database uses the feature \"{name}\", which this version does not support: start a newer \
                 version"
            ))
        })
    });
    features.collect()
}

/// Loads the target version of the downgrade in progress, if any.
pub(super) fn load_downgrade(store: &Store, applied: Index) -> Result<Option<String>, Fatal> {
    let Some(row) = store.get(Table::Meta, META_DOWNGRADE)? else { return Ok(None) };
    let (index, target) = row.split_at_checked(8).unwrap_or_default();
    let current = index == applied.0.to_be_bytes() && !target.is_empty();
    Ok(current.then(|| String::from_utf8_lossy(target).into_owned()))
}

impl Replicated {
    /// Returns the effective cluster version, which a downgrade lowers. In a transition it is etcd's.
    pub fn cluster_version(&self) -> Option<&str> {
        self.downgrade.as_deref().or(self.cluster.version()).or(self.etcd_version.as_deref())
    }

    /// Returns the target version of the downgrade in progress.
    pub fn downgrade(&self) -> Option<&str> {
        self.downgrade.as_deref()
    }

    /// Checks that the cluster may downgrade to `target`. The response contains the current version.
    ///
    /// # Errors
    /// The error for the operator.
    pub fn check_downgrade(&self, target: &str) -> Result<ResponseBody, Error> {
        let (major, minor) = parse_version(target)?;
        let version = self.cluster.version().ok_or(Error::DowngradeWithoutVersion)?;
        let current = parse_version(version)?;
        if (major, minor.checked_add(1)) != (current.0, Some(current.1)) {
            return Err(Error::DowngradeInvalidTarget);
        }
        if self.downgrade.is_some() {
            return Err(Error::DowngradeInProgress);
        }
        // Every new cluster compresses, and must accept a downgrade as etcd does. Clients see the same in either version.
        let used = self.features().filter(|feature| *feature != Feature::Compression);
        let used: Vec<&str> = used.map(Feature::name).collect();
        if !used.is_empty() {
            return Err(Error::NotSupported(format!(
                "the cluster uses \"{}\", so only a release that supports this can open its data",
                used.join("\", \"")
            )));
        }
        Ok(ResponseBody::Downgrade { version: format!("{}.{}", current.0, current.1) })
    }

    /// Enables a feature, because one of its commands is being applied.
    pub(super) fn use_feature(&mut self, feature: Feature, effects: &mut Vec<Effect>) -> Result<(), Fatal> {
        if !self.options.features.contains(&feature) {
            let name = feature.name();
            return Err(Fatal::unsupported(format!(
                "a log entry uses the feature \"{name}\", which this version does not support: start a newer \
                 version"
            )));
        }
        if self.features.insert(feature) {
            let key = Bytes::from_static(feature.name().as_bytes());
            self.write([(Table::Features, key, Some(Bytes::new()))]);
            if feature == Feature::Compression {
                self.store.begin_compact_format();
            }
            effects.push(Effect::FeatureEnabled(feature));
        }
        Ok(())
    }

    pub(super) fn apply_cluster_change(
        &mut self,
        change: ClusterChange,
        effects: &mut Vec<Effect>,
    ) -> Result<ResponseBody, Error> {
        match change {
            ClusterChange::Identity(change) => self.change_lineage(change),
            ClusterChange::Downgrade(target) => return self.begin_downgrade(&target, effects),
            ClusterChange::CancelDowngrade => return self.cancel_downgrade(),
            ClusterChange::Version(_) if self.cluster.version().is_some() => {}
            ClusterChange::Version(version) => {
                let rows = self.cluster.set_version(&version);
                self.write(rows);
                effects.push(Effect::ClusterVersionSet { version });
            }
        }
        Ok(ResponseBody::Done)
    }

    fn cancel_downgrade(&mut self) -> Result<ResponseBody, Error> {
        let before = self.downgrade.take().ok_or(Error::NoDowngrade)?;
        self.write([(Table::Meta, Bytes::from_static(META_DOWNGRADE), None)]);
        let (major, minor) = parse_version(&before)?;
        Ok(ResponseBody::Downgrade { version: format!("{major}.{minor}") })
    }

    fn begin_downgrade(&mut self, target: &str, effects: &mut Vec<Effect>) -> Result<ResponseBody, Error> {
        let reply = self.check_downgrade(target)?;
        let (major, minor) = parse_version(target)?;
        let target = format!("{major}.{minor}.0");
        self.downgrade = Some(target.clone());
        self.write_position(self.applied);
        effects.push(Effect::DowngradeEnabled { target });
        Ok(reply)
    }

    /// Writes the downgrade in progress, tagged with the applied index of the current flush.
    pub(super) fn write_downgrade(&mut self, applied: Index) {
        if let Some(target) = &self.downgrade {
            let row = [&applied.0.to_be_bytes()[..], target.as_bytes()].concat();
            self.write([(Table::Meta, Bytes::from_static(META_DOWNGRADE), Some(row.into()))]);
        }
    }
}
