//! Records in each timeline the window of retention under which it is written.
//!
//! A claim ends with its leader. This note stays, so a clone with a shorter retention cannot delete the timeline of an
//! original that is down, unless the bucket is full. The note is an empty object whose name has the seconds.

use std::time::Duration;

use bytes::Bytes;

use crate::format::Timeline;
use crate::{Bucket, Result};

/// The listed notes of a timeline. An interrupted change leaves two, and release 0.3.0 writes none.
pub(crate) struct Windows {
    directory: String,
    seconds: Vec<u64>,
}

impl Windows {
    pub(crate) async fn list(bucket: &impl Bucket, timeline: Timeline) -> Result<Self> {
        let directory = timeline.path("window");
        let entries = bucket.objects(&directory).await?;
        let seconds = entries.iter().filter_map(|entry| entry.name.parse().ok()).collect();
        Ok(Self { directory, seconds })
    }

    pub(crate) fn longest(&self) -> Duration {
        Duration::from_secs(self.seconds.iter().copied().max().unwrap_or_default())
    }

    /// Creates the new note before it deletes the others, so that the timeline always has one.
    pub(crate) async fn replace(&self, bucket: &impl Bucket, window: Duration) -> Result<()> {
        let seconds = window.as_secs();
        if !self.seconds.contains(&seconds) {
            bucket.create(&self.name(seconds), Bytes::new()).await?;
        }
        self.delete_except(bucket, Some(seconds)).await
    }

    pub(crate) async fn delete_except(&self, bucket: &impl Bucket, kept: Option<u64>) -> Result<()> {
        for seconds in self.seconds.iter().filter(|seconds| Some(**seconds) != kept) {
            bucket.delete(&[self.name(*seconds)]).await?;
        }
        Ok(())
    }

    fn name(&self, seconds: u64) -> String {
        format!("{}/{seconds}", self.directory)
    }
}
