//! Starts on a data directory that etcd wrote. The files are converted only if the preflight checks show that
//! the member can run afterwards.

use cairn_core::command::Command;
use cairn_datadir::data_dir::DataDir;
use cairn_datadir::etcd::log::{EtcdEntry, EtcdEntryKind};
use cairn_datadir::takeover::{Options, Takeover, TakeoverSummary, begin};
use cairn_net::convert::etcd_log::{self, EntryPosition};

use super::preflight::{PeerUrls, Report, Verdict};
use crate::config::Config;
use crate::log::hex;

fn translate(cluster_id: u64, entry: &EtcdEntry) -> Result<Option<Command>, String> {
    match entry.kind {
        EtcdEntryKind::ConfChange => etcd_log::conf_change(&entry.data).map(Some),
        EtcdEntryKind::Normal => {
            let place = EntryPosition { cluster_id, term: entry.term, index: entry.index };
            etcd_log::request(place, &entry.data)
        }
    }
}

pub(super) fn options(config: &Config) -> Options {
    Options { translate, learners_max: usize::try_from(config.max_learners).unwrap_or(1) }
}

/// Returns the peer URLs that the members will connect to.
pub(super) fn peer_urls(config: &Config, takeover: &Takeover) -> PeerUrls {
    if config.force_new_cluster {
        return PeerUrls::default();
    }
    PeerUrls {
        own: takeover.own_peer_urls(),
        others: takeover.peers().map(|member| member.peer_urls.clone()).collect(),
    }
}

/// Takes over the data directory if etcd wrote it.
///
/// # Errors
/// A message with the problem in the files, flags or peers, and its remedy.
pub(crate) async fn take_over(config: &Config, dir: &DataDir) -> Result<(), String> {
    let Some(locked) = begin(dir, options(config))? else { return Ok(()) };
    let mut report = Report::default();
    if let Some(dialer) = report.check_host(config, dir) {
        report.check_peers(&dialer, &peer_urls(config, &locked.takeover)).await;
    }
    report.result().map_err(|error| {
        format!("{error}. Nothing was changed: etcd can still start on {}", dir.root().display())
    })?;
    for (_, warning) in report.lines.iter().filter(|(verdict, _)| *verdict == Verdict::Warning) {
        tracing::warn!("{warning}");
    }
    let mut announced = false;
    let mut progress = |changes: u64, _| {
        if !std::mem::replace(&mut announced, true) {
            tracing::info!(data_dir = %dir.root().display(), changes, "importing etcd's data");
        }
    };
    let taken = locked.convert(&mut progress)?;
    let TakeoverSummary { version, ids, data, members, v2_nodes, applied, last, torn, kept } = taken;
    if let Some(torn) = torn {
        tracing::warn!(torn, "etcd's log ended with a torn write");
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
        "applied-index" = applied.0,
        "last-index" = last.0,
        "old-files" = %kept.display(),
        undo = "cairnctl takeover undo needs the old files",
        "took over the data directory of an etcd; its old files are kept and may be removed"
    );
    Ok(())
}
