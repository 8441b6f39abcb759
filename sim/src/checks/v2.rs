//! The v2 store's answers. Each names the index that it was given at, and must be what the model says there; one
//! that asked a quorum may not be older than anything that a client had been told before.

use cairn_core::api::{ResponseBody, V2Request, V2Result};
use cairn_core::v2::model::Model;
use cairn_core::v2::{Found, V2Error};

use crate::history::{Answer, Op};

/// An answer came. `floor` is the newest index that clients have been told.
///
/// # Errors
/// It does not follow from the log.
pub fn answered(
    floor: &mut u64,
    op: &Op,
    request: &V2Request,
    answer: &Answer,
    model: &Model,
) -> Result<(), String> {
    let Ok(response) = answer else { return Ok(()) };
    let ResponseBody::V2(found) = &response.body else {
        return Err(format!("a v2 request is answered by {:?}", response.body));
    };
    let index = found.index;
    if index > model.index() {
        return Err(format!("v2 index {index} does not exist, the last is {}", model.index()));
    }
    let refused = |error: V2Error| V2Result::Error(error);
    let expected = match request {
        V2Request::Get { path, recursive, quorum, now } => {
            if *quorum && index < op.v2_floor {
                return Err(format!("stale: answered at v2 index {index}, {} was known before", op.v2_floor));
            }
            let event = model.get_at(index, path, *recursive, *now);
            event.map_or_else(refused, |event| V2Result::Event(Box::new(event)))
        }
        V2Request::Find(watch) | V2Request::Wait(watch) => match model.find_at(index, watch) {
            Ok(Found::Event(event)) => V2Result::Event(event),
            Ok(Found::Nothing) => V2Result::Nothing,
            Err(error) => refused(error),
        },
        // The log says what a change did.
        V2Request::Change(_) | V2Request::Stats => found.result.clone(),
    };
    *floor = (*floor).max(index);
    if found.result == expected { Ok(()) } else { Err(format!("the v2 model says {expected:?}")) }
}
