//! Checks the replies of the v2 store. Each reply carries an index, and must match the model at that index. A
//! quorum read must not be older than any index that was acknowledged before the read was sent.

use cairn_checkers::Violation;
use cairn_core::api::{Request, ResponseBody, V2Request, V2Result};
use cairn_core::v2::HistorySearch;
use cairn_core::v2::model::Model;

use crate::history::{Op, Reply};
use crate::rule::Rule;

pub(super) fn check_reply(op: &Op, reply: &Reply, model: &Model) -> Result<(), Violation> {
    let (Request::V2(request), Ok(response)) = (&op.request, reply) else { return Ok(()) };
    let fail = |problem: String| Rule::Linearizability.fail(problem);
    let ResponseBody::V2(found) = &response.body else {
        return fail(format!("a v2 request got the response {:?}", response.body));
    };
    let (index, known) = (found.index, op.known.v2_index);
    if index > model.index() {
        return fail(format!("v2 index {index} does not exist, the last is {}", model.index()));
    }
    let expected = match request {
        V2Request::Get { path, recursive, quorum, now } => {
            if *quorum && index < known {
                return fail(format!("stale response at v2 index {index}, {known} was already acknowledged"));
            }
            let event = model.get_at(index, path, *recursive, *now);
            event.map_or_else(V2Result::Error, |event| V2Result::Event(Box::new(event)))
        }
        V2Request::Find(watch) | V2Request::Wait(watch) => match model.find_at(index, watch) {
            Ok(HistorySearch::Event(event)) => V2Result::Event(event),
            Ok(HistorySearch::Nothing) => V2Result::Nothing,
            Err(error) => V2Result::Error(error),
        },
        // The linearizability check compares a change with its log entry.
        V2Request::Change(_) | V2Request::Stats => return Ok(()),
    };
    if found.result == expected { Ok(()) } else { fail(format!("the v2 model expects {expected:?}")) }
}
