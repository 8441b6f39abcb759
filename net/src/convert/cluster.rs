//! Conversions of cluster members.

use cairn_client::proto::etcdserverpb as pb;
use cairn_core::api::Member;

/// Converts a member to its protobuf message.
pub fn member(member: Member) -> pb::Member {
    pb::Member {
        id: member.id.0,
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
