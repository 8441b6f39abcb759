//! The objects of an archive and their names. Each object is a format byte followed by bincode.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::record::{Anchor, Mark, Record, UnixMicros};
use cairn_core::time::civil;
use cairn_core::types::{ClusterId, Index};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::{Bucket, Error, Result};

const FORMAT: u8 = 1;
/// Follows the name of a base in the name of a note about it.
pub(crate) const SUSPECT: &str = ".suspect";

/// A clock may go back this far, and a member may apply an entry this late, before a time becomes ambiguous.
pub const TOLERANCE: UnixMicros = 3_000_000;

/// One history of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Timeline {
    /// The cluster's ID.
    pub cluster: ClusterId,
    /// Exceeds the numbers of the cluster's earlier timelines.
    pub number: u32,
    /// Distinguishes timelines that start at the same time.
    pub random: u32,
}

impl fmt::Display for Timeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:08x}", self.number, self.random)
    }
}

impl Timeline {
    pub(crate) fn parse(cluster: ClusterId, name: &str) -> Option<Self> {
        let (number, random) = name.split_once('-')?;
        let timeline =
            Self { cluster, number: number.parse().ok()?, random: u32::from_str_radix(random, 16).ok()? };
        (timeline.to_string() == name).then_some(timeline)
    }

    /// Returns the full name of an object or a directory of this timeline.
    pub fn path(self, name: &str) -> String {
        format!("{:x}/{self}/{name}", self.cluster)
    }

    /// Returns the name of a segment. Its three levels let a writer find the last segment with short listings.
    pub fn segment(self, number: u64) -> String {
        self.path(&format!("log/{:06}/{:02}/{:02}", number / 10_000, number / 100 % 100, number % 100))
    }

    /// Returns the name of a base's manifest.
    pub fn manifest(self, base: &str) -> String {
        self.path(&format!("bases/{base}"))
    }

    /// Returns the name of the note that a verification has failed after this base was written.
    pub fn suspicion(self, base: &str) -> String {
        self.manifest(base) + SUSPECT
    }

    /// Returns the name of the note that this timeline's history continues no earlier timeline, as after a restore.
    pub fn fork_note(self) -> String {
        self.path("fork")
    }

    /// Returns the directory of a base's parts.
    pub fn parts(self, base: &str) -> String {
        self.path(&format!("parts/{base}"))
    }

    /// Returns the name of one part of a base.
    pub fn part(self, base: &str, number: u64) -> String {
        format!("{}/{number:06}", self.parts(base))
    }
}

/// Returns the name of a new base. Names sort by index.
pub(crate) fn base_name(index: Index, random: u64) -> String {
    format!("{:020}-{random:016x}", index.0)
}

/// Returns the index in the name of a base, or `None` for another name.
pub(crate) fn base_index(name: &str) -> Option<Index> {
    let (index, random) = name.split_once('-')?;
    let index = Index(index.parse().ok()?);
    (base_name(index, u64::from_str_radix(random, 16).ok()?) == name).then_some(index)
}

pub(crate) fn is_base_name(name: &str) -> bool {
    base_index(name).is_some()
}

/// Returns the directory of a cluster's verification receipts.
pub(crate) fn receipts(cluster: ClusterId) -> String {
    format!("{cluster:x}/verified")
}

/// The part of a segment that its successor builds on.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Head {
    /// The segment's number.
    pub number: u64,
    /// The segment's last command.
    pub end: Anchor,
    /// The first segment since the clock last went back. From there on, the times never decrease.
    pub epoch: u64,
    /// The total size of the timeline's records, up to and including this segment.
    pub log_bytes: u64,
}

/// Consecutive records.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Segment {
    /// The segment's number and end.
    pub head: Head,
    /// The end of the previous segment. Segment 0 has no records, and starts at its own end.
    pub start: Anchor,
    /// The entries after `start`.
    pub records: Vec<Record>,
}

/// Describes a complete base. The object holds an `Option`, in which `None` marks an abandoned base.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Manifest {
    /// The last command that the base includes.
    pub end: Anchor,
    /// The segment that has this command.
    pub segment: Head,
    /// The number of parts.
    pub parts: u64,
    /// The total size of the parts.
    pub bytes: u64,
    /// The release of Cairn that wrote the base.
    pub release: String,
}

/// Rows of the database in order, each as its table's number, its key and its value.
pub type Part = Vec<(u8, Bytes, Bytes)>;

/// Encodes an object of about `bytes` bytes.
pub fn encode(object: &impl Serialize, bytes: usize) -> Bytes {
    let mut out = Vec::with_capacity(bytes + 256);
    out.push(FORMAT);
    bincode::serde::encode_into_std_write(object, &mut out, bincode::config::standard())
        .expect("an object always encodes into memory");
    out.into()
}

/// Reads and decodes an object.
///
/// # Errors
/// The bucket has failed, or the object is unreadable.
pub async fn read<T: DeserializeOwned>(bucket: &impl Bucket, name: &str) -> Result<T> {
    decode(name, &bucket.get(name).await?)
}

pub(crate) fn decode<T: DeserializeOwned>(name: &str, data: &[u8]) -> Result<T> {
    let Some(body) = data.strip_prefix(&[FORMAT]) else {
        return Err(Error::Locked(name.to_owned(), "its format needs a later release of Cairn".to_owned()));
    };
    match cairn_core::decode::from_slice(body) {
        Ok((object, used)) if used == body.len() => Ok(object),
        _ => Err(Error::Damaged(name.to_owned(), "its contents cannot be decoded".to_owned())),
    }
}

/// Converts a duration to the unit of the archive's times.
pub fn micros(duration: Duration) -> UnixMicros {
    duration.as_micros().try_into().unwrap_or(UnixMicros::MAX)
}

/// Formats a time in UTC, as in RFC 3339.
pub fn show_time(time: UnixMicros) -> String {
    let time = time.max(0).unsigned_abs();
    let (seconds, fraction) = (time / 1_000_000, time % 1_000_000);
    let (year, month, day) = civil(seconds / 86_400);
    let (hour, minute, second) = (seconds / 3600 % 24, seconds / 60 % 60, seconds % 60);
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{fraction:06}Z")
}

/// Formats a mark's revision and time.
pub fn show_mark(mark: Mark) -> String {
    format!("revision {} at {}", mark.counters.revision, show_time(mark.time))
}
