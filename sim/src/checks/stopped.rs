//! Checks that nothing of a stopped member's state reaches a client or a peer.

use std::collections::BTreeMap;

use cairn_checkers::Violation;
use cairn_core::api::{AlarmAction, AlarmRequest, Request, ResponseBody};
use cairn_core::node::{EtcdMessage, NodeEvent, Output};
use cairn_core::types::MemberId;

use crate::history::Op;
use crate::rule::Rule;

/// Checks an iteration that began after the member had stopped serving.
pub(crate) fn check_outputs(
    id: MemberId,
    pending: &BTreeMap<u64, Op>,
    outputs: &[Output],
) -> Result<(), Violation> {
    // The server tests for `root` with this request before it reveals the member's status. Its response is constant.
    let only_authorizes = |op: &Op| {
        matches!(
            op.request,
            Request::Alarm(AlarmRequest { action: AlarmAction::Deactivate, alarm: None, .. })
        )
    };
    let uses_state = |output: &&Output| match output {
        Output::Reply { id, result: Ok(response) } => match &response.body {
            ResponseBody::Status(_) => false,
            ResponseBody::Alarm { alarms } if alarms.is_empty() => {
                !pending.get(id).is_some_and(only_authorizes)
            }
            _ => true,
        },
        Output::Send { message, .. } => {
            matches!(EtcdMessage::from_output(message), Some(EtcdMessage::CallReply(_, Ok(_))))
        }
        Output::StartRead { .. }
        | Output::Watch { .. }
        | Output::SendSnapshot { .. }
        | Output::Event(NodeEvent::LeaseExpired { .. }) => true,
        _ => false,
    };
    match outputs.iter().find(uses_state) {
        Some(output) => Rule::Stopped.fail(format!("{id:x} has stopped serving, but emits {output:?}")),
        None => Ok(()),
    }
}
