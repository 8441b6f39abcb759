//! The system under test: the members, their processes and the network between them.
//!
//! [`Cluster`] plays the role of the server's driver and of the operating system. It is a separate
//! implementation from the server's driver, with events in place of threads:
//!
//! - `lifecycle` creates members, and starts and crashes their processes.
//! - `driver` runs a node's event loop and performs its outputs.
//! - `storage` simulates the log thread and the storage thread.
//! - `reads` simulates the threads for reads and jobs.
//! - `transport` connects the processes to the network.
//! - `stragglers` holds messages across restarts and elections.
//! - `etcd` makes members simulate etcd.
//! - `damage_policy` decides which member the cluster can spare.

mod damage_policy;
mod driver;
mod etcd;
mod lifecycle;
mod member;
mod network;
mod process;
mod reads;
mod slowdowns;
mod storage;
mod stragglers;
mod transport;
mod tripwire;

use cairn_core::cluster::Cluster as Membership;
use cairn_core::rng::Rng;
use cairn_core::types::MemberId;

pub(crate) use self::damage_policy::DamagePolicy;
pub(crate) use self::driver::ToClient;
pub(crate) use self::member::{Damage, Member, Members};
pub(crate) use self::network::{LinkFault, Network};
pub(crate) use self::process::Process;
pub(crate) use self::slowdowns::{DiskSpeed, Slowdowns};
pub(crate) use self::tripwire::Tripwire;
use crate::coverage::Activity;
use crate::world::World;

/// The simulated members and their network.
pub struct Cluster {
    pub(crate) members: Members,
    pub(crate) network: Network,
    pub(crate) slowdowns: Slowdowns,
    pub(crate) tripwire: Tripwire,
    /// The initial membership, which also determines the cluster ID.
    pub(crate) founders: Membership,
    /// Whether the operator has added `--initial-cluster-allow-missing`.
    pub(crate) allows_missing_founders: bool,
    /// The last boot number. The numbers are unique, but like the server's they have no order.
    boots: u64,
    proposals: etcd::Proposals,
    stragglers: stragglers::Stragglers,
    /// The number of times that a member has become the leader.
    elections: u64,
}

fn disk_rng(seed: u64, id: MemberId) -> Rng {
    Rng::derive(seed, &[0xd15c, id.0])
}

impl Cluster {
    /// Returns a cluster whose members have not been created yet.
    pub(crate) fn new(seed: u64, founders: Membership) -> Self {
        Self {
            members: Members::default(),
            network: Network::new(seed),
            slowdowns: Slowdowns::default(),
            tripwire: Tripwire::default(),
            founders,
            boots: 0,
            proposals: etcd::Proposals::default(),
            stragglers: stragglers::Stragglers::default(),
            elections: 0,
            allows_missing_founders: false,
        }
    }

    /// Replaces the generators of the network and the disks.
    pub(crate) fn reseed(&mut self, seed: u64) {
        self.network.rng = Network::new(seed).rng;
        for (id, member) in self.members.iter() {
            member.disk.replace_rng(disk_rng(seed, *id));
        }
    }

    /// Records that a running member starts an activity that random faults rarely hit. This may trigger a
    /// fault.
    pub(crate) fn note_activity(&mut self, world: &mut World, id: MemberId, activity: Activity) {
        if let Some(process) = self.members.process_mut(id) {
            process.recent_activities.insert(activity, world.now);
            self.tripwire.observe(world, id, activity);
        }
    }
}
