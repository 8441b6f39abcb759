//! Checks that the members have converged: one leader, and the same applied index and features everywhere.

use std::collections::BTreeMap;

use cairn_core::node::{Role, Status};
use cairn_core::types::{Index, MemberId};

/// Returns why the members selected by `among` have not converged, or `None` if they have.
pub fn find_obstacle(
    statuses: &BTreeMap<MemberId, Status>,
    committed: Index,
    among: impl Fn(MemberId) -> bool,
) -> Option<String> {
    let leaders = statuses.values().filter(|status| status.role == Role::Leader);
    let leaders: Vec<MemberId> = leaders.map(|status| status.member_id).collect();
    let [leader] = leaders[..] else { return Some(format!("the leaders are {leaders:x?}")) };
    for status in statuses.values().filter(|status| among(status.member_id)) {
        if status.removed_members.contains(&status.member_id) {
            return Some(format!("{:x} is removed, and still runs", status.member_id));
        }
        if status.leader != leader {
            return Some(format!("{:x} follows {:x}", status.member_id, status.leader));
        }
        if status.applied != committed {
            return Some(format!(
                "{:x} has applied {} of {committed} (log {}..={})",
                status.member_id, status.applied, status.first, status.last
            ));
        }
        if status.features != statuses[&leader].features {
            return Some(format!("{:x} uses the features {:?}", status.member_id, status.features));
        }
        if !status.published {
            return Some(format!("{:x} is not published", status.member_id));
        }
    }
    None
}
