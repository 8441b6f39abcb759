//! The machine with the S3 server, and its faults. The judge does not know of them, so they excuse no loss of service.

use std::cell::Cell;
use std::net::Ipv4Addr;

use cairn_core::rng::Rng;
use cairn_guest::BUCKET;
use cairn_machine::{Conditions, Finished, Machine, Volume};

use crate::programs::Programs;

const ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 100);
const PORT: u16 = 9000;

/// A fault between the bucket and some members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outage {
    /// The server is frozen for all members, and afterwards handles the requests that have arrived.
    Pause,
    LostRequests,
    /// An upload on an open connection succeeds, but its member does not learn that.
    LostResponses,
    /// The open connections end.
    Reset,
}

impl Outage {
    pub(super) const ALL: [Self; 4] = [Self::Pause, Self::LostRequests, Self::LostResponses, Self::Reset];
}

/// The S3 server keeps its objects in memory, so its machine never loses power during a run.
pub(super) struct Bucket {
    machine: Machine,
    is_down: Cell<bool>,
}

impl Bucket {
    pub(super) fn start(programs: &Programs, conditions: Conditions, rng: Rng) -> Self {
        let machine = Machine::new(ADDRESS, Volume::new(0), conditions, rng);
        let (_, output) = machine.spawn(programs.command("cairn-guest", &format!("bucket {ADDRESS}:{PORT}")));
        madsim::task::spawn_local(async {
            let finished = Finished::collect(output).await;
            assert!(finished.text.is_empty(), "the S3 server failed: {finished:?}");
        });
        Self { machine, is_down: Cell::new(false) }
    }

    pub(super) fn url() -> String {
        format!("s3://{BUCKET}/cluster?endpoint=http://{ADDRESS}:{PORT}")
    }

    pub(super) fn is_down(&self) -> bool {
        self.is_down.get()
    }

    pub(super) fn begin_outage<'a>(&self, outage: Outage, members: impl Iterator<Item = &'a Machine>) {
        self.is_down.set(outage != Outage::Reset);
        match outage {
            Outage::Pause => self.machine.set_paused(true),
            Outage::LostRequests => members.for_each(|member| member.set_cut(&self.machine, true)),
            Outage::LostResponses => members.for_each(|member| self.machine.set_cut(member, true)),
            Outage::Reset => members.for_each(|member| self.machine.reset_connections(member)),
        }
    }

    pub(super) fn end_outage(&self, members: &[Machine]) {
        self.is_down.set(false);
        self.machine.set_paused(false);
        for member in members {
            member.set_cut(&self.machine, false);
            self.machine.set_cut(member, false);
        }
    }

    pub(super) fn power_off(&self) {
        self.machine.power_off();
    }
}
