//! `--auto-compaction-mode`: chooses the time and the revision of each automatic compaction.

use std::collections::VecDeque;
use std::time::Duration;

use crate::node::AutoCompaction;
use crate::time::Time;

const REVISION_COMPACTION_INTERVAL: Duration = Duration::from_secs(300);
const HOUR: Duration = Duration::from_secs(3600);

/// The schedule of automatic compactions.
#[derive(Debug)]
pub(crate) struct Compactor {
    mode: AutoCompaction,
    next_sample: Time,
    next_compaction: Time,
    /// Sampled revisions, oldest first.
    samples: VecDeque<i64>,
}

impl Compactor {
    pub(super) fn new(mode: AutoCompaction, now: Time) -> Self {
        let delay = match mode {
            AutoCompaction::Periodic(retention) => retention,
            AutoCompaction::Revision(_) => REVISION_COMPACTION_INTERVAL,
        };
        Self { mode, next_sample: now, next_compaction: now + delay, samples: VecDeque::new() }
    }

    /// Returns the revision to compact to now, if any.
    pub(crate) fn due(&mut self, now: Time, revision: i64) -> Option<i64> {
        match self.mode {
            AutoCompaction::Revision(keep) => {
                if now < self.next_compaction {
                    return None;
                }
                self.next_compaction = now + REVISION_COMPACTION_INTERVAL;
                Some(revision - keep).filter(|target| *target > 0)
            }
            AutoCompaction::Periodic(retention) => {
                if now < self.next_sample {
                    return None;
                }
                let interval = retention.min(HOUR) / 10;
                self.next_sample = now + interval;
                self.samples.push_back(revision);
                let kept = usize::try_from(retention.as_nanos() / interval.as_nanos().max(1)).unwrap_or(1);
                while self.samples.len() > kept + 1 {
                    self.samples.pop_front();
                }
                if now < self.next_compaction {
                    return None;
                }
                self.next_compaction = now + retention.min(HOUR);
                self.samples.front().copied()
            }
        }
    }

    pub(crate) fn next_deadline(&self) -> Time {
        match self.mode {
            AutoCompaction::Revision(_) => self.next_compaction,
            AutoCompaction::Periodic(_) => self.next_sample,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revision_compaction_keeps_the_configured_number_of_revisions() {
        let mut compactor = Compactor::new(AutoCompaction::Revision(100), Time(0));
        assert_eq!(compactor.due(Time(0), 1000), None);
        assert_eq!(compactor.due(Time(0) + REVISION_COMPACTION_INTERVAL, 1000), Some(900));
        assert_eq!(
            compactor.due(Time(0) + 2 * REVISION_COMPACTION_INTERVAL, 100),
            None,
            "all revisions are retained"
        );
    }
}
