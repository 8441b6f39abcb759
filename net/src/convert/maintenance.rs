//! Conversions of alarms and of a member's status.

use cairn_client::convert::alarm_type;
use cairn_client::proto::etcdserverpb as pb;
use cairn_core::api::{AlarmAction, AlarmKind, AlarmMember, AlarmRequest, Header, StatusResponse};
use cairn_core::error::Error;
use cairn_core::types::MemberId;

use super::header;
use pb::AlarmType;
use pb::alarm_request::AlarmAction as WireAction;

/// Converts an alarm request.
///
/// # Errors
/// The action is unknown, or the type of an alarm to raise.
pub fn alarm_request(wire: pb::AlarmRequest) -> Result<AlarmRequest, Error> {
    let action = match WireAction::try_from(wire.action) {
        Ok(WireAction::Get) => AlarmAction::Get,
        Ok(WireAction::Activate) => AlarmAction::Activate,
        Ok(WireAction::Deactivate) => AlarmAction::Deactivate,
        Err(_) => return Err(Error::Other(format!("cairn: unknown alarm action {}", wire.action))),
    };
    let alarm = match AlarmType::try_from(wire.alarm) {
        Ok(AlarmType::None) => None,
        Ok(AlarmType::Nospace) => Some(AlarmKind::NoSpace),
        Ok(AlarmType::Corrupt) => Some(AlarmKind::Corrupt),
        Err(_) if action != AlarmAction::Activate => Some(AlarmKind::Unnamed(wire.alarm.into())),
        Err(_) => return Err(Error::Other(format!("cairn: unknown alarm {}", wire.alarm))),
    };
    Ok(AlarmRequest { action, member_id: MemberId(wire.member_id), alarm })
}

/// Converts the active alarms to protobuf messages.
pub fn alarm_members(alarms: Vec<AlarmMember>) -> Vec<pb::AlarmMember> {
    alarms
        .into_iter()
        .map(|alarm| pb::AlarmMember { member_id: alarm.member_id.0, alarm: alarm_type(alarm.alarm) })
        .collect()
}

/// Converts a member's status to its protobuf message. The versions come from the server, not from the core.
pub fn status_response(
    top: Header,
    status: StatusResponse,
    version: &str,
    storage_version: &str,
) -> pb::StatusResponse {
    pb::StatusResponse {
        header: Some(header(top)),
        version: version.to_owned(),
        db_size: status.db_size,
        leader: status.leader.0,
        raft_index: status.raft_index.0,
        raft_term: status.raft_term.0,
        raft_applied_index: status.raft_applied_index.0,
        errors: status.errors,
        db_size_in_use: status.db_size_in_use,
        is_learner: status.is_learner,
        storage_version: status.downgrade.as_deref().unwrap_or(storage_version).to_owned(),
        db_size_quota: status.db_size_quota,
        downgrade_info: Some(pb::DowngradeInfo {
            enabled: status.downgrade.is_some(),
            target_version: status.downgrade.unwrap_or_default(),
        }),
    }
}
