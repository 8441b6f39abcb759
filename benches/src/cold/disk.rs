//! Counts the reads of the members' disks.

use std::time::Duration;

use crate::error::BenchError;
pub(super) use crate::slow_disk::SlowDisk;

/// Returns the number of reads that the devices have completed, and the sum of their durations.
pub(super) fn reads(disks: &[SlowDisk]) -> Result<(u64, Duration), BenchError> {
    disks.iter().try_fold((0, Duration::ZERO), |(count, time), disk| {
        let text = std::fs::read_to_string(&disk.counters).unwrap_or_default();
        let fields: Vec<u64> = text.split_whitespace().map_while(|field| field.parse().ok()).collect();
        match fields[..] {
            [reads, _, _, millis, ..] => Ok((count + reads, time + Duration::from_millis(millis))),
            _ => Err(BenchError::Failed("the loop device has no statistics in /sys".to_owned())),
        }
    })
}
