//! Conversions of cluster members.

use cairn_core::api::Member;

use crate::proto::etcdserverpb as pb;

/// Converts a member to its protobuf message.
pub fn member(member: Member) -> pb::Member {
    pb::Member {
        id: member.id,
        name: member.name,
        peer_ur_ls: member.peer_urls,
        client_ur_ls: member.client_urls,
        is_learner: member.is_learner,
    }
}

/// Converts a list of members to protobuf messages.
pub fn members(members: Vec<Member>) -> Vec<pb::Member> {
    members.into_iter().map(member).collect()
}

impl From<pb::Member> for Member {
    fn from(wire: pb::Member) -> Self {
        Self {
            id: wire.id,
            name: wire.name,
            peer_urls: wire.peer_ur_ls,
            client_urls: wire.client_ur_ls,
            is_learner: wire.is_learner,
        }
    }
}
