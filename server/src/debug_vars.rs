//! `/debug/vars`: the variables that etcd publishes through Go's expvar, except those of the Go runtime.

use cairn_core::node::{Role, Status};
use rustix::process::{Resource, getrlimit};
use serde_json::json;

use crate::log::hex;

/// Renders the page from the node's current status.
pub(crate) fn page(status: &Status) -> String {
    let state = match status.role {
        Role::Leader => "StateLeader",
        Role::Candidate => "StateCandidate",
        Role::PreCandidate => "StatePreCandidate",
        Role::Follower | Role::Learner => "StateFollower",
    };
    let limit = getrlimit(Resource::Nofile).current;
    // Anybody can read this page, and the arguments may have passwords.
    let program = std::env::args_os().next().unwrap_or_default();
    let mut page = json!({
        "cmdline": [program.to_string_lossy()],
        "file_descriptor_limit": limit,
        "raft.status": {
            "id": hex(status.member_id),
            "term": status.term,
            "commit": status.committed,
            "lead": hex(status.leader),
            "raftState": state,
            "applied": status.applied,
        },
    })
    .to_string();
    page.push('\n');
    page
}
