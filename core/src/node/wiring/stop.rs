//! A member that has stopped serving, because its state differs from etcd's.
//!
//! Invariant: after the stop, only Raft's log and the status leave the member. The table of duties has the other rules.

use crate::capability::Capability;
use crate::command::CommandId;
use crate::error::Error;
use crate::node::condition::Limit;
use crate::node::peer_message::PeerMessage;
use crate::node::{Node, NodeEvent, Output};
use crate::types::MemberId;

impl Node {
    /// Stops serving. A leader keeps leading until its handover, so that the other members keep serving.
    pub(super) fn handle_diverged(&mut self, reason: String) {
        self.modes.diverge(reason);
        for id in self.requests.waiting(|_| true) {
            self.proposals.forget(id);
            self.v2.forget(id);
            // A write may still commit, and a follower repeats its request at the next leader.
            self.finish(
                id,
                Err(if id < CommandId::INTERNAL { Error::Stopped } else { Error::LeaderChanged }),
            );
        }
        // A client reopens a closed stream on another member, whereas it gives up on a canceled watcher.
        for stream in self.watch.stream_ids() {
            self.watch.close(stream);
            self.emit(Output::CloseWatch { stream });
        }
        self.announce_stop();
    }

    /// Runs once per tick. Tells the peers not to choose this member as a leader, and not to finish the transition.
    pub(super) fn announce_stop(&mut self) {
        if self.duties().serve.has(Limit::Stopped) {
            let peers: Vec<MemberId> =
                self.peers.ids().filter(|peer| self.peer_supports(*peer, Capability::Stop)).collect();
            peers.into_iter().for_each(|peer| self.send(peer, &PeerMessage::Stopped));
        }
    }

    /// Fails a snapshot that Raft has requested. Raft asks again after the next heartbeat.
    pub(super) fn withhold_snapshot(&mut self, to: MemberId) {
        self.replica.consensus.report_snapshot(to, false);
        if self.leadership.handover.record_stranded(to) {
            self.event(NodeEvent::SnapshotWithheld { to });
        }
    }
}
