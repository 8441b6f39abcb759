//! The flags that name an archive, a point in it and a range of keys.

use std::path::PathBuf;
use std::time::SystemTime;

use bytes::Bytes;
use cairn_archive::format::micros;
use cairn_archive::{Catalog, Scope, Target};
use cairn_bucket::{CredentialSource, Store, StoreOptions};
use cairn_core::record::UnixMicros;
use cairn_core::types::{ClusterId, Index, prefix_end};
use clap::Args;

use super::scratch::Steps;
use crate::error::{CtlError, EXIT_ERROR, Outcome};
use crate::parse;

/// The number of problems that are shown for one timeline.
const PROBLEMS_MAX: usize = 5;

/// The flags that open an archive.
#[derive(Debug, Args)]
pub(crate) struct Source {
    /// File with the keys of an encrypted archive
    #[arg(long)]
    archive_key_file: Option<PathBuf>,
    /// Source of the S3 credentials: env, file:PATH, web-identity, container or instance-metadata
    #[arg(long)]
    archive_credentials: Option<CredentialSource>,
    /// CAs of the S3 server, instead of the system's CAs
    #[arg(long)]
    archive_ca_file: Option<PathBuf>,
    /// Use only this cluster ID of the archive
    #[arg(long, value_parser = parse::member_id)]
    pub(super) cluster: Option<ClusterId>,
    /// Use only this timeline of the archive
    #[arg(long)]
    pub(super) timeline: Option<String>,
}

impl Source {
    /// Returns whether a flag for an archive's access is set.
    pub(crate) fn is_given(&self) -> bool {
        self.archive_key_file.is_some() || self.archive_credentials.is_some()
    }

    /// Opens the archive, and reads as much of the selected timelines as a restore needs.
    pub(super) async fn open(&self, url: &str) -> Outcome<(Store, Catalog)> {
        self.open_with(url, false).await
    }

    /// Like [`Self::open`], but lists every object of these timelines.
    pub(super) async fn open_thoroughly(&self, url: &str) -> Outcome<(Store, Catalog)> {
        self.open_with(url, true).await
    }

    async fn open_with(&self, url: &str, is_thorough: bool) -> Outcome<(Store, Catalog)> {
        let options = StoreOptions {
            location: url.parse().map_err(CtlError::args)?,
            key_file: self.archive_key_file.clone(),
            credentials: self.archive_credentials.clone(),
            ca_file: self.archive_ca_file.clone(),
        };
        let store =
            Store::open_patient(&options, |reason| eprintln!("warning: {reason}")).map_err(CtlError::args)?;
        let scope = Scope { cluster: self.cluster, timeline: self.timeline.clone(), is_thorough };
        let display = Steps::new();
        display.show("reading the catalog", 0, 0);
        let progress = |done, total| display.show("listing the segments", done, total);
        let catalog = Catalog::read(&store, &scope, progress).await?;
        drop(display);
        if catalog.timelines.is_empty() {
            let text = if self.cluster.is_some() || self.timeline.is_some() {
                "the archive has no such cluster or timeline; see backup list".to_owned()
            } else {
                format!("{url} has no archive yet; a leader with this --archive-url starts one")
            };
            return Err(CtlError::new(EXIT_ERROR, text));
        }
        warn(&catalog);
        Ok((store, catalog))
    }
}

/// Prints the known damage.
fn warn(catalog: &Catalog) {
    for info in &catalog.timelines {
        info.problems.iter().take(PROBLEMS_MAX).for_each(|problem| eprintln!("warning: {problem}"));
        if info.problems.len() > PROBLEMS_MAX {
            eprintln!("warning: timeline {} has further unreadable objects", info.timeline);
        } else if info.periods.is_empty() && info.problems.is_empty() {
            eprintln!("warning: timeline {} has no complete base", info.timeline);
        }
    }
}

/// The flags that choose a point.
#[derive(Debug, Args)]
pub(super) struct At {
    /// Time of the state, such as 2026-12-30T14:05:00Z, or its age, such as 10m
    #[arg(long, value_parser = |text: &str| time(text).map(|time| (time, parse::duration(text).is_ok())))]
    time: Option<(UnixMicros, bool)>,
    /// Revision of the state
    #[arg(long, value_parser = parse::int64)]
    revision: Option<i64>,
    /// Log index of the state, if a refusal has named one
    #[arg(long)]
    index: Option<u64>,
}

impl At {
    /// Returns whether the state is given by its age, so that each run means another one.
    pub(super) fn is_age(&self) -> bool {
        matches!(self.time, Some((_, true)))
    }

    pub(super) fn target(&self) -> Outcome<Target> {
        if let Some(index) = self.index {
            let is_alone = self.time.is_none() && self.revision.is_none();
            let conflict = || CtlError::args("--index cannot be set together with --time or --revision");
            return is_alone.then_some(Target::Index(Index(index))).ok_or_else(conflict);
        }
        match (self.time, self.revision) {
            (None, None) => Ok(Target::Latest),
            (Some((time, _)), None) => Ok(Target::Time(time)),
            (None, Some(revision)) => Ok(Target::Revision(revision)),
            (Some(_), Some(_)) => Err(CtlError::args("--time and --revision cannot be set at the same time")),
        }
    }
}

/// Parses a time with its zone, or an age.
pub(super) fn time(text: &str) -> Result<UnixMicros, String> {
    if let Ok(age) = parse::duration(text) {
        return Ok(micros(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()) - micros(age));
    }
    // `date -Ins` prints a decimal comma.
    let time = text.replace(',', ".").parse::<chrono::DateTime<chrono::FixedOffset>>();
    time.map(|time| time.timestamp_micros()).map_err(|_| {
        "expected a time with its zone, such as 2026-12-30T14:05:00Z, or an age, such as 10m or 48h"
            .to_owned()
    })
}

/// Returns the key and the range end of a request.
pub(super) fn range(key: Vec<u8>, is_prefix: bool) -> Outcome<(Bytes, Bytes)> {
    match (key.is_empty(), is_prefix) {
        (true, true) => Ok((Bytes::from_static(&[0]), Bytes::from_static(&[0]))),
        (true, false) => Err(CtlError::args("an empty key needs --prefix")),
        (false, true) => Ok((key.clone().into(), prefix_end(&key).into())),
        (false, false) => Ok((key.into(), Bytes::new())),
    }
}

/// Explains an empty result for a single key.
pub(super) fn hint_prefix(is_prefix: bool) {
    if !is_prefix {
        eprintln!("note: this exact key has no changes; --prefix selects all keys that start with it");
    }
}

#[cfg(test)]
mod tests {
    use cairn_archive::format::show_time;

    #[test]
    fn a_time_needs_its_zone() {
        for text in ["2026-12-30T14:05:00.5Z", "2026-12-30 15:05:00.500+01:00", "2026-12-30T09:05:00,5-0500"]
        {
            assert_eq!(show_time(super::time(text).unwrap()), "2026-12-30T14:05:00.500000Z");
        }
        assert!(["2026-12-30T14:05:00", "14:05", "1798639500"].iter().all(|text| super::time(text).is_err()));
    }
}
