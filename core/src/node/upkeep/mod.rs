//! The upkeep of the database: flushes, compactions, defragmentations, and the space for all of them. The upkeep also
//! holds the archive's feed.

mod auto_defrag;
mod compactor;
mod counting;
mod flusher;
mod hash;
mod reports;
mod space;
mod throttle;

pub(crate) use auto_defrag::Turn;
pub(crate) use flusher::Task;
pub(crate) use space::Admission;

use super::condition::{Duties, Health};
use super::peer_message::Report;
use super::pins::Pins;
use super::replica::Replica;
use crate::backend::Size;

/// The parts of the upkeep. Each part runs on its own.
#[derive(Debug)]
pub(crate) struct Upkeep {
    /// Exists only if the driver archives.
    pub(crate) feed: Option<Box<super::Feed>>,
    pub(crate) flusher: flusher::Flusher,
    pub(crate) space: space::Space,
    pub(crate) throttle: throttle::Throttle,
    pub(crate) pins: Pins,
    pub(crate) compactor: Option<compactor::Compactor>,
    pub(crate) hashing: hash::CompactionHash,
    pub(crate) counting: counting::Counting,
    pub(crate) auto_defrag: auto_defrag::Defragmenter,
    pub(crate) reports: reports::Reports,
}

impl Upkeep {
    pub(crate) fn new(replica: &Replica, size: Size) -> Self {
        Self {
            feed: None,
            flusher: flusher::Flusher::default(),
            space: space::Space::new(size),
            throttle: throttle::Throttle::default(),
            pins: Pins::default(),
            compactor: replica
                .config
                .auto_compaction
                .map(|mode| compactor::Compactor::new(mode, replica.now)),
            hashing: hash::CompactionHash::default(),
            counting: counting::Counting::default(),
            auto_defrag: auto_defrag::Defragmenter::default(),
            reports: reports::Reports::default(),
        }
    }

    /// Returns this member's current report on its storage.
    pub(crate) fn own_report(&self, replica: &Replica, duties: Duties) -> Report {
        Report {
            id: self.reports.latest_id(replica),
            applied: replica.applied(),
            is_lagging: duties.health >= Health::Slow,
            has_room: self.space.has_room(replica),
            defrag: self.auto_defrag.state(replica, self.flusher.is_defragmenting()),
        }
    }
}
