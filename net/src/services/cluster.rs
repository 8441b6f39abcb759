//! The cluster service. As in etcd, its response headers contain no revision.

use cairn_client::proto::etcdserverpb::cluster_server::Cluster;
use cairn_client::proto::etcdserverpb::{
    Member as WireMember, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse,
    MemberUpdateRequest, MemberUpdateResponse, ResponseHeader,
};
use cairn_core::api::{Header, Request, ResponseBody};
use cairn_core::types::MemberId;
use tonic::{Response, Status};

use super::{Member, expect_body};
use crate::clock;
use crate::convert;

/// Implements `etcdserverpb.Cluster`.
#[derive(Debug)]
pub(super) struct ClusterService(pub(super) Member);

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

#[tonic::async_trait]
impl Cluster for ClusterService {
    async fn member_add(
        &self,
        request: tonic::Request<MemberAddRequest>,
    ) -> Result<Response<MemberAddResponse>, Status> {
        let member = self.0.for_request(&request);
        let MemberAddRequest { peer_ur_ls, is_learner } = request.into_inner();
        // The time makes the new member's ID differ from that of an earlier member with the same URLs.
        let unix_seconds = clock::now_seconds();
        let add = Request::MemberAdd { peer_urls: peer_ur_ls, is_learner, unix_seconds };
        let (header, (member, members)) = expect_body!(
            member.request(add).await?,
            ResponseBody::MemberAdd { member, members } => (member, members)
        );
        Ok(Response::new(MemberAddResponse {
            header: without_revision(header),
            member: Some(convert::member(member)),
            members: convert::members(members),
        }))
    }

    async fn member_remove(
        &self,
        request: tonic::Request<MemberRemoveRequest>,
    ) -> Result<Response<MemberRemoveResponse>, Status> {
        let member = self.0.for_request(&request);
        let (header, members) =
            members(&member, Request::MemberRemove { id: MemberId(request.into_inner().id) }).await?;
        Ok(Response::new(MemberRemoveResponse { header, members }))
    }

    async fn member_update(
        &self,
        request: tonic::Request<MemberUpdateRequest>,
    ) -> Result<Response<MemberUpdateResponse>, Status> {
        let member = self.0.for_request(&request);
        let MemberUpdateRequest { id, peer_ur_ls } = request.into_inner();
        let (header, members) =
            members(&member, Request::MemberUpdate { id: MemberId(id), peer_urls: peer_ur_ls }).await?;
        Ok(Response::new(MemberUpdateResponse { header, members }))
    }

    async fn member_list(
        &self,
        request: tonic::Request<MemberListRequest>,
    ) -> Result<Response<MemberListResponse>, Status> {
        let member = self.0.for_request(&request);
        let linearizable = request.into_inner().linearizable;
        let (header, members) = members(&member, Request::MemberList { linearizable }).await?;
        Ok(Response::new(MemberListResponse { header, members }))
    }

    async fn member_promote(
        &self,
        request: tonic::Request<MemberPromoteRequest>,
    ) -> Result<Response<MemberPromoteResponse>, Status> {
        let member = self.0.for_request(&request);
        let id = MemberId(request.into_inner().id);
        let _token = member.handle.lend_token(id);
        let (header, members) = members(&member, Request::MemberPromote { id }).await?;
        Ok(Response::new(MemberPromoteResponse { header, members }))
    }
}
