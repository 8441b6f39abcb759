//! Responds to the repair requests of other members.

use super::{REPLY_BYTES_MAX, REQUEST_ENTRIES_MAX, Repair};
use crate::node::condition::Source;
use crate::node::older_peers;
use crate::node::peer_message::{PeerMessage, RepairResponse};
use crate::node::replica::Replica;
use crate::wal::{EntryId, LogStart};

/// A member as the source of another member's repair.
pub(crate) struct Donor<'a> {
    pub(crate) replica: &'a Replica,
    pub(crate) source: Source,
    /// This member's own repair, which has its log.
    pub(crate) repair: Option<&'a Repair>,
    /// Whether an entry that the running log lacks counts as absent. The term in the reply is a promise only once it is
    /// durable, and Raft's term changes before its append is emitted. A lost entry is not absent.
    pub(crate) is_certain: bool,
}

impl Donor<'_> {
    /// Returns the replies to a request, in the order in which they must be sent. The offer of the state comes first,
    /// because the other member decides at the last reply whether it has a source.
    pub(crate) fn replies(&self, entries: Vec<EntryId>) -> Vec<PeerMessage> {
        let (mut bytes, mut responses, mut offers) = (0, Vec::new(), false);
        let LogStart { index: applied, term: applied_term } = self.replica.state.applied();
        let last_term =
            self.repair.map_or(self.replica.consensus.last_term(), |repair| repair.recovered.last().term);
        let has_history = older_peers::has_history(last_term);
        for id in entries.into_iter().take(REQUEST_ENTRIES_MAX) {
            let response = self.repair.map_or_else(|| self.response(id), |repair| repair.response(id));
            if let Some(RepairResponse::Have(entry)) = &response {
                bytes += entry.size();
            }
            offers |= !matches!(response, Some(RepairResponse::Have(_))) && id.index <= applied;
            responses.extend(response.filter(|_| has_history));
            if bytes >= REPLY_BYTES_MAX {
                break;
            }
        }
        let offers = offers && older_peers::has_history(applied_term) && self.source <= Source::State;
        let reply = PeerMessage::RepairReply { term: self.replica.consensus.term(), responses };
        offers.then_some(PeerMessage::RepairOffer { applied }).into_iter().chain([reply]).collect()
    }

    /// Returns the response for a requested entry, or `None` if this member cannot be certain.
    fn response(&self, id: EntryId) -> Option<RepairResponse> {
        let raft = &self.replica.consensus;
        if id.index < raft.log().first() {
            return None;
        }
        if !raft.has_entry(id.index, id.term) {
            return self.is_certain.then_some(RepairResponse::Absent(id.index));
        }
        raft.log().entry(id.index).map(|entry| RepairResponse::Have(entry.clone()))
    }
}
