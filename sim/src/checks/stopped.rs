//! Checks that nothing of a stopped member's state reaches a client or a peer.

use cairn_checkers::Violation;
use cairn_core::api::ResponseBody;
use cairn_core::node::{EtcdMessage, NodeEvent, Output};
use cairn_core::types::MemberId;

use crate::rule::Rule;

/// Checks an iteration that began after the member had stopped serving.
pub(crate) fn check_outputs(id: MemberId, outputs: &[Output]) -> Result<(), Violation> {
    let uses_state = |output: &&Output| match output {
        Output::Reply { result: Ok(response), .. } => !matches!(response.body, ResponseBody::Status(_)),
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
