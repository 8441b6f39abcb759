//! The first start of a member, which creates the cluster that the flags describe or joins a running cluster.
//!
//! Invariant: a first start that the peers refuse leaves no file but the record of that refusal.

use std::fs;
use std::io::ErrorKind;
use std::sync::Arc;

use cairn_client::dial::Dialer;
use cairn_core::backend::tree::TreeBackend;
use cairn_core::backend::{Backend, Batch};
use cairn_core::error::Fatal;
use cairn_core::identity::{DirectoryId, Identity};
use cairn_core::node::{bootstrap_batch, transition_rows};
use cairn_core::start::{Files, Peers, Plan, Refusal, Refused};
use cairn_core::types::Index;
use cairn_core::wal::{LogStart, Metadata};
use cairn_datadir::backend_file::FileState;
use cairn_datadir::data_dir::DataDir;
use cairn_datadir::records;
use cairn_datadir::start::Findings;
use cairn_datadir::unused;

use super::peers::{self, Described};
use super::{InitialState, boot_number, create_wal, database, record_unlisted_member, store_refusal};
use crate::config::Config;

/// Asks the peers, and creates the member's files unless they object.
pub(super) async fn start(
    config: &Config,
    findings: &Findings,
    dialer: &Dialer,
) -> Result<InitialState, Fatal> {
    let dir = findings.dir();
    assert!(
        matches!(findings.evidence().files, Files::Empty | Files::UnusedDatabase),
        "no member has run here"
    );
    if config.force_new_cluster {
        tracing::warn!(
            data_dir = %dir.root().display(),
            "--force-new-cluster found no data; starting as a new member"
        );
    }
    let (plan, described) =
        decide(config, findings, dialer).await.inspect_err(|_| dir.remove_empty_member())?;
    let Described { cluster, ids, marker } = described;
    let has_lost_data = matches!(plan, Plan::CreateAndReturn | Plan::JoinAndReturn);
    if has_lost_data && marker.is_in_transition() {
        return Err(Refused { is_in_transition: true, ..wiped(ids) }.into());
    }
    // The peers may have taken seconds to answer.
    if Findings::collect(dir, config.force_new_cluster)?.evidence().files != findings.evidence().files {
        let root = dir.root().display();
        return Err(Fatal::other(format!(
            "files have appeared in {root} during the start; start the member again to use them"
        )));
    }
    remove_leftovers(dir)?;
    // These records are durable before the WAL, whose creation ends the first start.
    marker.write(dir)?;
    records::set_founder(dir, plan == Plan::Create && cluster.members().len() == 1)?;
    if has_lost_data {
        record_loss(dir, ids)?;
    }
    if matches!(plan, Plan::Create | Plan::CreateAndReturn) {
        let (batch, start) = bootstrap_batch(&cluster);
        let backend = create_backend(config, dir, &batch)?;
        return Ok(InitialState { has_lost_data, ..create_wal(config, dir, ids, start, backend)? });
    }
    assert!(
        matches!(plan, Plan::Join | Plan::JoinAndReturn),
        "a member without files creates or joins a cluster"
    );
    let peers = cluster.members().filter(|member| member.id != ids.member_id).cloned().collect();
    let changes = if marker.is_in_transition() { transition_rows(None) } else { Vec::new() };
    let backend = create_backend(config, dir, &Batch { changes })?;
    Ok(InitialState {
        peers,
        marker,
        has_lost_data,
        ..create_wal(config, dir, ids, LogStart::default(), backend)?
    })
}

/// Decides with the peers' answer, and stores a refusal that they prove.
async fn decide(config: &Config, findings: &Findings, dialer: &Dialer) -> Result<(Plan, Described), Fatal> {
    let answer = peers::ask(config, findings, dialer).await?;
    let plan = answer.decide(findings).inspect_err(|refused| {
        // This record comes first, because the refusal alone would let the listed members form a cluster.
        if answer.has_unlisted_member {
            record_unlisted_member(findings.dir());
        }
        if let Peers::KnowRun(ids) | Peers::Removed(ids) = answer.peers {
            store_refusal(findings.dir(), ids, refused);
        }
    })?;
    Ok((plan, answer.described.expect("the peers describe the cluster unless they object")))
}

/// Records that the log which is about to be created replaces a lost one.
fn record_loss(dir: &DataDir, ids: Metadata) -> Result<(), Fatal> {
    let refused = Refused { lacked: Some(Index::MAX), ..wiped(ids) };
    crate::events::log_withdrawal(&refused);
    let directory = Some(DirectoryId::draw(ids.member_id, boot_number()));
    records::store_identity(dir, Identity { directory, history: None })?;
    records::store_refusal(dir, ids, &refused)
}

fn wiped(ids: Metadata) -> Refused {
    Refusal::Wiped.because(format!("member {:x} has already been bootstrapped", ids.member_id))
}

/// Deletes the files of a member that stops before it has stored anything.
pub(crate) fn discard(dir: &DataDir) {
    match unused::remove(dir) {
        Ok(()) => dir.remove_empty_member(),
        Err(error) => tracing::warn!(error = error.message, "cannot delete the unused files"),
    }
}

/// Removes what an interrupted or refused first start has left.
fn remove_leftovers(dir: &DataDir) -> Result<(), Fatal> {
    dir.check_in_place()?;
    let path = dir.backend();
    match fs::remove_file(&path) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(Fatal::io(format!("cannot remove {}", path.display()), &error))
        }
        _ => records::clear_identity(dir),
    }
}

/// Creates the database with its first commit.
fn create_backend(
    config: &Config,
    dir: &DataDir,
    batch: &Batch,
) -> Result<(Arc<TreeBackend>, FileState), Fatal> {
    let (backend, backend_file) = database::open(config, dir)?;
    // The WAL has no copy of the first commit, so sealing writes it to both heads of the database.
    backend.commit(batch).and_then(|()| backend.seal())?;
    Ok((backend, backend_file))
}
