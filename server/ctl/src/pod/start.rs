//! `pod start`: prepares the membership, and then replaces this process with the server.
//!
//! An init container could not do that job, because it does not run again when the server exits as a removed member.

use std::hash::{BuildHasher as _, RandomState};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use cairn_client::dial::Dialer;
use cairn_core::api::Member;
use cairn_core::error::Fatal;
use cairn_core::start::{Files, Peers, Plan, Refusal, Registry};
use cairn_core::types::ClusterId;
use cairn_core::url::Url;
use cairn_datadir::restore::{RestoreOptions, restore};
use cairn_datadir::start::Findings;
use cairn_datadir::{records, takeover};
use clap::Args;

use super::context::{Context, RETRY_PAUSE};
use super::plan::{Record, Step, next_step};
use super::{conversion, neighbours, volume};
use crate::args::Words;
use crate::error::{CtlError, EXIT_ERROR, Outcome};
use crate::member::replace;

/// The time after which another pod counts as silent.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);

/// The flags of `pod start`.
#[derive(Debug, Args)]
pub(crate) struct StartArgs {
    #[command(flatten)]
    pub(super) words: Words,
    /// A snapshot with the first data of a new cluster; an existing cluster ignores it
    #[arg(long)]
    pub(super) snapshot: Option<PathBuf>,
}

/// How the server starts.
enum Start {
    Restart,
    Found,
    /// The server has no data, and is one of these members.
    Join(Vec<Member>),
}

/// Waits until the server may start, and runs it. Returns only if the server cannot be executed.
pub(super) async fn run(context: &mut Context, snapshot: Option<&Path>) -> Outcome {
    let start = loop {
        match prepare(context, snapshot).await {
            Ok(Some(start)) => break start,
            Ok(None) => continue,
            Err(error) => eprintln!("waiting: {error}"),
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    };
    let pod = &context.pod;
    let mut initial = vec![format!("{}={}", pod.name, pod.peer_url)];
    let mut server = Command::new(std::env::current_exe()?.with_file_name("cairn"));
    // With this state, a server whose log has vanished in the meantime fails instead of founding a cluster.
    server.env("ETCD_INITIAL_CLUSTER_STATE", "existing");
    if let Some(file) = conversion::login_file(context)? {
        server.env(conversion::LOGIN_FILE, file);
    }
    match start {
        Start::Restart => {}
        Start::Found => {
            eprintln!("founding a new cluster");
            server.env("ETCD_INITIAL_CLUSTER_STATE", "new").env("ETCD_INITIAL_CLUSTER_TOKEN", new_token());
        }
        Start::Join(members) => {
            // Only the URLs matter, and a member that has not started has no name.
            for other in members.iter().filter(|member| pod.ordinal_of(member) != Some(pod.ordinal)) {
                initial.extend(other.peer_urls.iter().map(|url| format!("{:x}={url}", other.id)));
            }
        }
    }
    let error = server.env("ETCD_INITIAL_CLUSTER", initial.join(",")).exec();
    Err(CtlError::new(EXIT_ERROR, crate::child::not_started(server.get_program(), &error)))
}

/// Takes one step. Returns `None` if another step follows, and an error if the pod must wait.
async fn prepare(context: &mut Context, snapshot: Option<&Path>) -> Outcome<Option<Start>> {
    if takeover::is_interrupted(&context.dir)? {
        return Ok(Some(Start::Restart));
    }
    let mut findings = Findings::collect(&context.dir, false)?;
    if matches!(findings.evidence().files, Files::Log { .. }) {
        findings = add_membership(context, findings).await;
    }
    match findings.decide() {
        Ok(Plan::Examine) => {
            // The server does not know the ConfigMap, which may have ended a refusal.
            if findings.standing_refusal().is_some_and(|refused| refused.refusal == Refusal::OtherCluster) {
                records::clear_refusal(&context.dir)?;
            }
            Ok(Some(Start::Restart))
        }
        Ok(Plan::SetAside) => volume::set_aside(&context.dir).map(|()| None),
        Ok(Plan::AskPeers) => without_data(context, snapshot).await,
        Ok(plan) => unreachable!("{plan:?} needs evidence that only the server collects"),
        // Without its log, the member is treated like one that has lost its whole volume.
        Err(refused) if refused.refusal == Refusal::MissingLog => without_data(context, snapshot).await,
        Err(refused)
            if refused.refusal == Refusal::UnfinishedRestore
                && snapshot.is_some()
                && context.api.record().await? == Record::Absent =>
        {
            without_data(context, snapshot).await
        }
        Err(refused) => Err(Fatal::from(refused).into()),
    }
}

/// Adds what Kubernetes and a quorum know about a member with a log. That member starts unless there is proof against it, so
/// that a restart needs neither of them. If the member was removed after all, the server exits, and the container's next
/// start asks again.
async fn add_membership(context: &mut Context, findings: Findings) -> Findings {
    let known = async {
        Outcome::Ok((volume::owner(&context.dir)?, context.api.record().await?, context.api.spec().await?))
    };
    let known =
        known.await.inspect_err(|error| eprintln!("starting without a check of the membership: {error}"));
    let Ok((ids, record @ Record::Cluster(id), spec)) = known else { return findings };
    if ids.cluster_id != id {
        return findings.with_registry(Registry::Contradicts, contradiction(context, ids.cluster_id, id));
    }
    let findings = findings.with_registry(Registry::Agrees, String::new());
    match context.ask(record, context.pod.others(spec.replicas)).await {
        Some(running) if running.members.iter().all(|member| member.id != ids.member_id) => {
            findings.with_peers(Peers::Removed(ids), String::new())
        }
        _ => findings,
    }
}

/// Stops a server that has founded a cluster while the other pods were recording an earlier one. The server watches for the
/// stored refusal. A cluster that has grown was recorded once, so an edit of the ConfigMap does not stop it.
pub(super) async fn refuse_second_cluster(context: &Context) -> Outcome {
    if records::is_founder(&context.dir)
        && let Record::Cluster(recorded) = context.api.record().await?
    {
        let ids = volume::owner(&context.dir)?;
        if ids.cluster_id != recorded {
            let refused = Refusal::OtherCluster.because(contradiction(context, ids.cluster_id, recorded));
            records::store_refusal(&context.dir, ids, &refused)?;
        }
    }
    Ok(())
}

fn contradiction(context: &Context, own: ClusterId, recorded: ClusterId) -> String {
    format!(
        "the volume belongs to cluster {own:x}, but the ConfigMap {} has {recorded:x}",
        context.api.record_name
    )
}

async fn without_data(context: &mut Context, snapshot: Option<&Path>) -> Outcome<Option<Start>> {
    neighbours::before_joining(&context.dir)?;
    let (record, mut spec) = (context.api.record().await?, context.api.spec().await?);
    let running = context.ask(record, context.pod.others(spec.replicas)).await;
    if let Some(running) = &running {
        spec.replaces_wiped |= conversion::is_unfinished(running).await?;
    }
    // Silent pods take seconds, in which a pod with data may have written the record.
    let record = context.api.record().await?;
    let step = next_step(&context.pod, spec, record, running.as_ref().map(|it| (it.id, &it.members[..])));
    match (step.map_err(|reason| CtlError::new(EXIT_ERROR, reason))?, running) {
        (Step::Found, _) => {
            neighbours::before_founding(&context.dir)?;
            for ordinal in context.pod.others(spec.replicas) {
                require_silence(&context.pod.client_url_of(ordinal)).await?;
            }
            match snapshot {
                Some(snapshot) => found_from(context, snapshot).await.map(|()| Some(Start::Restart)),
                None => Ok(Some(Start::Found)),
            }
        }
        (Step::Remove(old), Some(running)) => {
            replace::remove(&running.client, &running.members, old).await.map(|()| None)
        }
        (Step::Join, Some(running)) => {
            // The server would refuse a database that has lost its log.
            volume::set_aside(&context.dir)?;
            let members = replace::add(&running.client, std::slice::from_ref(&context.pod.peer_url)).await?;
            Ok(Some(Start::Join(members)))
        }
        (Step::Return, Some(running)) => {
            volume::set_aside(&context.dir)?;
            Ok(Some(Start::Join(running.members)))
        }
        (_, None) => unreachable!("only a running cluster is changed"),
    }
}

/// Restores a snapshot as a new cluster of this pod alone.
async fn found_from(context: &Context, snapshot: &Path) -> Outcome {
    let pod = &context.pod;
    let options = RestoreOptions {
        snapshot: snapshot.into(),
        skip_hash_check: false,
        name: pod.name.clone(),
        data_dir: context.dir.root().into(),
        wal_dir: None,
        initial_cluster: format!("{}={}", pod.name, pod.peer_url),
        initial_cluster_token: new_token(),
        initial_advertise_peer_urls: pod.peer_url.clone(),
        bump_revision: 0,
        mark_compacted: false,
    };
    // Another thread restores, so that a SIGTERM in that time is noticed.
    let restored = tokio::task::spawn_blocking(move || restore(&options, &mut |_, _| ())).await;
    restored.map_err(std::io::Error::other)?.map_err(|error| CtlError::new(EXIT_ERROR, error))?;
    eprintln!("founding a new cluster from {}", snapshot.display());
    Ok(records::set_founder(&context.dir, true)?)
}

/// Returns a token that gives a cluster new IDs.
fn new_token() -> String {
    format!("{:x}", RandomState::new().hash_one(()))
}

/// Fails if a pod listens. It then has data, even if it lacks a quorum or refuses this pod's credentials.
async fn require_silence(url: &str) -> Outcome {
    let address = Url::parse(url).map_err(|error| CtlError::args(error.to_string()))?.host_port();
    match Dialer::default().tcp(&address, DIAL_TIMEOUT).await {
        Ok(_) => Err(CtlError::new(EXIT_ERROR, format!("{url} accepts connections, so a cluster may exist"))),
        Err(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_pod_that_listens_without_responding_prevents_a_new_cluster() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        assert!(require_silence(&format!("https://127.0.0.1:{port}")).await.is_err());
        assert!(require_silence(&format!("https://127.0.0.2:{port}")).await.is_ok());
    }
}
