//! Conversions of the core's requests to protobuf messages, and of a protobuf member to the core's type.

use cairn_core::api::{
    AlarmAction, AlarmKind, AlarmRequest, Compare, CompareResult, CompareTarget, DeleteRangeRequest, Member,
    PutRequest, RangeRequest, RequestOp, SortOrder, SortTarget, TxnRequest, WatchCreateRequest, WatchFilter,
};
use cairn_core::types::MemberId;

use crate::proto::etcdserverpb as pb;
use pb::alarm_request::AlarmAction as WireAction;
use pb::compare::{CompareResult as WireResult, CompareTarget as WireTarget, TargetUnion};
use pb::range_request::{SortOrder as WireOrder, SortTarget as WireSort};
use pb::request_op::Request as WireRequest;
use pb::watch_create_request::FilterType;

impl From<RangeRequest> for pb::RangeRequest {
    fn from(request: RangeRequest) -> Self {
        let sort_order = match request.sort_order {
            SortOrder::None => WireOrder::None,
            SortOrder::Ascend => WireOrder::Ascend,
            SortOrder::Descend => WireOrder::Descend,
        };
        let sort_target = match request.sort_target {
            SortTarget::Key => WireSort::Key,
            SortTarget::Version => WireSort::Version,
            SortTarget::Create => WireSort::Create,
            SortTarget::Mod => WireSort::Mod,
            SortTarget::Value => WireSort::Value,
        };
        Self {
            key: request.key,
            range_end: request.range_end,
            limit: request.limit,
            revision: request.revision,
            sort_order: sort_order.into(),
            sort_target: sort_target.into(),
            serializable: request.serializable,
            keys_only: request.keys_only,
            count_only: request.count_only,
            min_mod_revision: request.min_mod_revision,
            max_mod_revision: request.max_mod_revision,
            min_create_revision: request.min_create_revision,
            max_create_revision: request.max_create_revision,
        }
    }
}

impl From<PutRequest> for pb::PutRequest {
    fn from(request: PutRequest) -> Self {
        Self {
            key: request.key,
            value: request.value,
            lease: request.lease,
            prev_kv: request.prev_kv,
            ignore_value: request.ignore_value,
            ignore_lease: request.ignore_lease,
        }
    }
}

impl From<DeleteRangeRequest> for pb::DeleteRangeRequest {
    fn from(request: DeleteRangeRequest) -> Self {
        Self { key: request.key, range_end: request.range_end, prev_kv: request.prev_kv }
    }
}

impl From<TxnRequest> for pb::TxnRequest {
    fn from(request: TxnRequest) -> Self {
        Self {
            compare: request.compare.into_iter().map(Into::into).collect(),
            success: request.success.into_iter().map(Into::into).collect(),
            failure: request.failure.into_iter().map(Into::into).collect(),
        }
    }
}

impl From<RequestOp> for pb::RequestOp {
    fn from(op: RequestOp) -> Self {
        let request = match op {
            RequestOp::Range(range) => WireRequest::RequestRange(range.into()),
            RequestOp::Put(put) => WireRequest::RequestPut(put.into()),
            RequestOp::DeleteRange(delete) => WireRequest::RequestDeleteRange(delete.into()),
            RequestOp::Txn(txn) => WireRequest::RequestTxn(txn.into()),
        };
        Self { request: Some(request) }
    }
}

impl From<Compare> for pb::Compare {
    fn from(compare: Compare) -> Self {
        let result = match compare.result {
            CompareResult::Equal => WireResult::Equal,
            CompareResult::Greater => WireResult::Greater,
            CompareResult::Less => WireResult::Less,
            CompareResult::NotEqual => WireResult::NotEqual,
        };
        let (target, union) = match compare.target {
            CompareTarget::Version(version) => (WireTarget::Version, TargetUnion::Version(version)),
            CompareTarget::Create(revision) => (WireTarget::Create, TargetUnion::CreateRevision(revision)),
            CompareTarget::Mod(revision) => (WireTarget::Mod, TargetUnion::ModRevision(revision)),
            CompareTarget::Value(value) => (WireTarget::Value, TargetUnion::Value(value)),
            CompareTarget::Lease(lease) => (WireTarget::Lease, TargetUnion::Lease(lease)),
        };
        Self {
            result: result.into(),
            target: target.into(),
            key: compare.key,
            range_end: compare.range_end,
            target_union: Some(union),
        }
    }
}

impl From<WatchCreateRequest> for pb::WatchCreateRequest {
    fn from(request: WatchCreateRequest) -> Self {
        let filters = request
            .filters
            .iter()
            .map(|filter| match filter {
                WatchFilter::NoPut => FilterType::Noput.into(),
                WatchFilter::NoDelete => FilterType::Nodelete.into(),
            })
            .collect();
        Self {
            key: request.key,
            range_end: request.range_end,
            start_revision: request.start_revision,
            progress_notify: request.progress_notify,
            filters,
            prev_kv: request.prev_kv,
            watch_id: request.watch_id,
            fragment: request.fragment,
        }
    }
}

impl From<AlarmRequest> for pb::AlarmRequest {
    fn from(request: AlarmRequest) -> Self {
        let action = match request.action {
            AlarmAction::Get => WireAction::Get,
            AlarmAction::Activate => WireAction::Activate,
            AlarmAction::Deactivate => WireAction::Deactivate,
        };
        Self {
            action: action.into(),
            member_id: request.member_id.0,
            alarm: request.alarm.map_or(0, alarm_type),
        }
    }
}

impl From<pb::Member> for Member {
    fn from(wire: pb::Member) -> Self {
        Self {
            id: MemberId(wire.id),
            name: wire.name,
            peer_urls: wire.peer_ur_ls,
            client_urls: wire.client_ur_ls,
            is_learner: wire.is_learner,
        }
    }
}

/// Converts an alarm kind to its protobuf value.
pub fn alarm_type(kind: AlarmKind) -> i32 {
    kind.number().try_into().unwrap_or_default()
}
