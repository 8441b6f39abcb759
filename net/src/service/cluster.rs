//! The cluster service. As in etcd, its response headers contain no revision.

use cairn_client::proto::etcdserverpb::{
    Member as WireMember, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse,
    MemberUpdateRequest, MemberUpdateResponse, ResponseHeader,
};
use cairn_core::api::{Header, Request, ResponseBody};
use cairn_core::types::MemberId;
use tonic::Status;

use super::{Member, expect_body};
use crate::clock;
use crate::convert;

/// Submits a request whose response is the member list.
async fn members(
    member: &Member,
    request: Request,
) -> Result<(Option<ResponseHeader>, Vec<WireMember>), Status> {
    let reply = member.request(request).await?;
    let (header, members) = expect_body!(reply, ResponseBody::Members { members } => members);
    Ok((without_revision(header), convert::members(members)))
}

fn without_revision(header: Header) -> Option<ResponseHeader> {
    Some(convert::header(Header { revision: 0, ..header }))
}

pub(super) async fn member_add(
    member: Member,
    request: MemberAddRequest,
) -> Result<MemberAddResponse, Status> {
    let MemberAddRequest { peer_ur_ls, is_learner } = request;
    // The time makes the new member's ID differ from that of an earlier member with the same URLs.
    let unix_seconds = clock::now_seconds();
    let add = Request::MemberAdd { peer_urls: peer_ur_ls, is_learner, unix_seconds };
    let (header, (member, members)) = expect_body!(
        member.request(add).await?,
        ResponseBody::MemberAdd { member, members } => (member, members)
    );
    Ok(MemberAddResponse {
        header: without_revision(header),
        member: Some(convert::member(member)),
        members: convert::members(members),
    })
}

pub(super) async fn member_remove(
    member: Member,
    request: MemberRemoveRequest,
) -> Result<MemberRemoveResponse, Status> {
    let (header, members) = members(&member, Request::MemberRemove { id: MemberId(request.id) }).await?;
    Ok(MemberRemoveResponse { header, members })
}

pub(super) async fn member_update(
    member: Member,
    request: MemberUpdateRequest,
) -> Result<MemberUpdateResponse, Status> {
    let MemberUpdateRequest { id, peer_ur_ls } = request;
    let (header, members) =
        members(&member, Request::MemberUpdate { id: MemberId(id), peer_urls: peer_ur_ls }).await?;
    Ok(MemberUpdateResponse { header, members })
}

pub(super) async fn member_list(
    member: Member,
    request: MemberListRequest,
) -> Result<MemberListResponse, Status> {
    let linearizable = request.linearizable;
    let (header, members) = members(&member, Request::MemberList { linearizable }).await?;
    Ok(MemberListResponse { header, members })
}

pub(super) async fn member_promote(
    member: Member,
    request: MemberPromoteRequest,
) -> Result<MemberPromoteResponse, Status> {
    let id = MemberId(request.id);
    let _token = member.handle.lend_token(id);
    let (header, members) = members(&member, Request::MemberPromote { id }).await?;
    Ok(MemberPromoteResponse { header, members })
}
