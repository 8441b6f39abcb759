//! Starts on a data directory that etcd wrote. The files are converted only if the preflight checks show that
//! the member can run afterwards.

use std::time::Instant;

use cairn_client::dial::Dialer;
use cairn_core::command::Command;
use cairn_datadir::data_dir::DataDir;
use cairn_datadir::etcd::is_etcd_data;
use cairn_datadir::etcd::log::{EtcdEntry, EtcdEntryKind};
use cairn_datadir::shadow::Marker;
use cairn_datadir::takeover::{Options, TakeoverSummary, Transition, begin, confirm_swap};
use cairn_net::peer::etcd_log::{self, EntryPosition};
use futures::future::OptionFuture;

use super::liveness::Liveness;
use super::preflight::{Report, Verdict};
use super::swap::{Mode, choose_mode};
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

/// Takes over the data directory if etcd wrote it.
///
/// # Errors
/// A message with the problem in the files, flags or peers, and its remedy.
pub(crate) async fn take_over(config: &Config, dir: &DataDir) -> Result<(), String> {
    let mut report = Report::default();
    // The ports are checked before the probes occupy them, and the probes are served before the files are read.
    let security = is_etcd_data(dir).unwrap_or(false).then(|| report.check_host(config, dir)).flatten();
    let dialer = security.as_ref().map(|security| security.dialer.clone()).unwrap_or_default();
    let liveness = security.map(|security| Liveness::start(config.clone(), security));
    let result = import(config, dir, &dialer, report).await;
    OptionFuture::from(liveness.map(Liveness::stop)).await;
    result?;
    // Each start makes this step, because the previous one may have ended before it.
    if Marker::read(dir).is_ok_and(|marker| marker.is_in_transition()) && confirm_swap(dir)? {
        tracing::info!(
            advice = "run cairnctl convert finish once all members run Cairn",
            "this member has taken its place beside etcd; cairnctl revert is the way back"
        );
    }
    Ok(())
}

async fn import(config: &Config, dir: &DataDir, dialer: &Dialer, mut report: Report) -> Result<(), String> {
    let started = Instant::now();
    let Some(locked) = begin(dir, options(config))? else { return Ok(()) };
    let mode = choose_mode(&mut report, config, dialer, &locked.takeover).await?;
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
    let transition = Transition {
        import_entry: &|entry, release| cairn_rafthttp::import_entry(entry, release, config.bcrypt_cost),
        quota_bytes: config.quota_backend_bytes,
    };
    let taken = locked.convert((mode == Mode::Swap).then_some(transition), &mut progress)?;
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
        "old-files" = (mode == Mode::Native).then(|| kept.display().to_string()),
        undo = (mode == Mode::Native)
            .then_some("cairnctl takeover undo needs the old files, which may otherwise be removed"),
        took = format!("{:.3}s", started.elapsed().as_secs_f64()),
        "took over the data directory of an etcd"
    );
    Ok(())
}
