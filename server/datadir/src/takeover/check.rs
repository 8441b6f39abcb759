//! Reads the new files of a transition back, and compares them with etcd's. Unlike a shadow, the member votes at once.

use std::collections::BTreeSet;

use cairn_core::backend::Backend as _;
use cairn_core::mvcc::Store;

use super::plan::Plan;
use crate::data_dir::DataDir;
use crate::shadow::compare::{Window, compare};
use crate::verify;

/// Checks the files in `built`, and that their data leaves room below the quota.
pub(super) fn check(plan: &Plan, built: &DataDir, quota_bytes: Option<u64>) -> Result<(), String> {
    let backend = verify::open_read_only(built)?;
    let used = backend.size().in_use;
    if let Some(quota) = quota_bytes.filter(|quota| used >= *quota) {
        return Err(format!(
            "the data takes {used} bytes in Cairn's format, so this member would raise NOSPACE; raise --quota-backend-bytes \
             above its {quota} bytes"
        ));
    }
    let view = Store::open(backend)?.view();
    let window = Window { before: view.clone(), after: view, changed: BTreeSet::new() };
    let members: Vec<_> = plan.replay.cluster.members().cloned().collect();
    let comparison = compare(&window, &plan.database, &members)?;
    let passwords = comparison.doubts.iter().map(|doubt| format!("the password of user {}", doubt.user));
    let differences: Vec<String> = comparison.differences.into_iter().chain(passwords).collect();
    if !differences.is_empty() {
        return Err(format!("the import differs from etcd's database: {}", differences.join("; ")));
    }

    let (ours, theirs) = (verify::read_log(built)?, &plan.commands.log);
    let is_same = ours.metadata == theirs.metadata
        && ours.hard_state.term >= theirs.hard_state.term
        && ours.hard_state.vote == theirs.hard_state.vote
        && ours.last().index == plan.last()
        && ours.entries.iter().all(|entry| theirs.term(entry.index) == Some(entry.term));
    if is_same { Ok(()) } else { Err("the new log differs from etcd's".to_owned()) }
}
