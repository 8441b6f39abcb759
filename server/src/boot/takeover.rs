//! The start on a directory that an etcd wrote: its files become Cairn's before anything else looks at them.

use cairn_core::command::Command;
use cairn_files::etcd::log::{EtcdEntry, EtcdEntryKind};
use cairn_files::takeover::{Options, TakenOver, take_over as take_over_files};
use cairn_net::convert::etcd_log::{self, EntryPlace};

use crate::config::Config;
use crate::data_dir::DataDir;
use crate::driver::hex;

fn translate(cluster_id: u64, entry: &EtcdEntry) -> Result<Option<Command>, String> {
    match entry.kind {
        EtcdEntryKind::ConfChange => etcd_log::conf_change(&entry.data).map(Some),
        EtcdEntryKind::Normal => {
            let place = EntryPlace { cluster_id, term: entry.term, index: entry.index };
            etcd_log::request(place, &entry.data)
        }
    }
}

/// Takes over the member's directory if an etcd wrote it.
///
/// # Errors
/// What is wrong with its files and what to do. They are as they were.
pub(crate) fn take_over(config: &Config, dir: &DataDir) -> Result<(), String> {
    let options = Options { translate, learners_max: usize::try_from(config.max_learners).unwrap_or(1) };
    let mut announced = false;
    let mut progress = |changes: u64, _| {
        if !std::mem::replace(&mut announced, true) {
            tracing::info!(data_dir = %dir.root().display(), changes, "importing the data of an etcd");
        }
    };
    let Some(taken) = take_over_files(dir, options, &mut progress)? else { return Ok(()) };
    let TakenOver { version, ids, data, members, v2_nodes, applied, last, torn, kept } = taken;
    if let Some(torn) = torn {
        tracing::warn!(torn, "the log of the etcd ended with a write that was cut off");
    }
    tracing::info!(
        "etcd-version" = version,
        "cluster-id" = hex(ids.cluster_id),
        "local-member-id" = hex(ids.member_id),
        members,
        keys = data.keys,
        leases = data.leases,
        users = data.users,
        roles = data.roles,
        "auth-enabled" = data.auth_enabled,
        "v2-nodes" = v2_nodes,
        revision = data.revision,
        "applied-index" = applied,
        "last-index" = last,
        "old-files" = %kept.display(),
        "took over the data directory of an etcd; its old files are kept and may be removed"
    );
    Ok(())
}
