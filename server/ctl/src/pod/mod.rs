//! `pod start`, `pod sync` and `pod leave`: they keep the members of a cluster equal to the pods of a StatefulSet.
//! `pod secure` enables its authentication.
//!
//! An empty volume and silent peers look the same at a first start and after a disaster. The *record*, a ConfigMap
//! with the cluster's ID, tells these cases apart. Each step follows from the record, the StatefulSet, the volume and
//! a linearizable member list, so a command may be killed at any time.
//!
//! Invariants:
//! - A cluster is founded only while there is no record, by the first pod alone, and with a new ID.
//! - Only the recorded cluster is changed. A cluster without a record therefore never gets a second member.
//! - No cluster is founded beside another member's files, and none is joined beside those of etcd.
//! - A server without data starts only as that founder, or under a member ID that the same process has added.
//! - Data is moved aside only after a quorum has confirmed that its member is removed.

mod api;
mod context;
mod conversion;
mod identity;
mod neighbours;
mod plan;
mod quorum;
mod secure;
mod shrink;
mod start;
mod volume;

use clap::Subcommand;
use tokio::signal::unix::{SignalKind, signal};

use self::context::Context;
use self::start::StartArgs;
use crate::args::Words;
use crate::client::Client;
use crate::error::{CtlError, Outcome};

/// The subcommands of `pod`.
#[derive(Debug, Subcommand)]
pub(crate) enum PodCommand {
    /// Makes this pod a member unless it is one, and then runs the server
    Start(StartArgs),
    /// Records the cluster's ID, and keeps removing the members beyond the number of replicas
    Sync(Words),
    /// Waits while the quorum needs this pod, and removes its member if it is beyond the number of replicas
    Leave(Words),
    /// Creates the user root with this pod's credentials and enables authentication, unless that is done
    Secure(Words),
}

/// Runs a subcommand.
pub(crate) async fn run(client: &Client, command: PodCommand) -> Outcome {
    let (PodCommand::Start(StartArgs { words, .. })
    | PodCommand::Sync(words)
    | PodCommand::Leave(words)
    | PodCommand::Secure(words)) = &command;
    if !words.args.is_empty() {
        return Err(CtlError::args("pod commands take no arguments; set the server's ETCD_ variables"));
    }
    // A container's first process gets only the signals that it handles.
    let mut terminate = signal(SignalKind::terminate())?;
    let mut context = Context::new(client).await?;
    let work = async {
        match command {
            PodCommand::Start(args) => start::run(&mut context, args.snapshot.as_deref()).await,
            PodCommand::Sync(_) => shrink::sync(&mut context).await,
            PodCommand::Leave(_) => shrink::leave(&mut context).await,
            PodCommand::Secure(_) => secure::run(&context.loopback()).await,
        }
    };
    tokio::select! {
        biased;
        _ = terminate.recv() => Ok(()),
        outcome = work => outcome,
    }
}
