//! The decisions about who leads that Raft leaves open: early elections, handovers, and the health of the members.

mod comparison;
mod evidence;
pub(crate) mod failover;
mod handover;
mod stall;
mod survey;

pub(crate) use survey::{Fitness, Survey};

use super::peers::Silence;
use super::peers::strangers::Strangers;
use super::replica::Replica;

/// The observations behind these decisions. Each part runs on its own.
#[derive(Debug)]
pub(crate) struct Leadership {
    pub(crate) silence: Silence,
    pub(crate) comparison: comparison::Comparison,
    pub(crate) evidence: evidence::Evidence,
    pub(crate) stalls: stall::Stalls,
    pub(crate) failover: failover::Failover,
    pub(crate) handover: handover::Handover,
    pub(crate) strangers: Strangers,
}

impl Leadership {
    pub(crate) fn new(replica: &Replica) -> Self {
        Self {
            silence: Silence::default(),
            comparison: comparison::Comparison::default(),
            evidence: evidence::Evidence::default(),
            stalls: stall::Stalls::default(),
            failover: failover::Failover::default(),
            handover: handover::Handover::default(),
            strangers: Strangers::new(replica),
        }
    }
}
