//! `pod start`: prepares the membership, and then replaces this process with the server.
//!
//! An init container could not do that job, because it does not run again when the server exits as a removed member.

use std::hash::{BuildHasher as _, RandomState};
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::Duration;

use cairn_client::dial::Dialer;
use cairn_core::api::Member;
use cairn_core::error::Fatal;
use cairn_core::start::{Files, Peers, Plan, Refusal, Registry};
use cairn_core::types::ClusterId;
use cairn_core::url::Url;
use cairn_datadir::records;
use cairn_datadir::start::Findings;

use super::context::{Context, RETRY_PAUSE};
use super::plan::{Record, Spec, Step, next_step};
use super::volume;
use crate::error::{CtlError, EXIT_ERROR, Outcome};
use crate::member::replace;

/// The time after which another pod counts as silent.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);

/// How the server starts.
enum Start {
    Restart,
    Found,
    /// The server has no data, and is one of these members.
    Join(Vec<Member>),
}

/// Waits until the server may start, and runs it. Returns only if the server cannot be executed.
pub(super) async fn run(context: &mut Context) -> Outcome {
    let start = loop {
        match prepare(context).await {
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
    match start {
        Start::Restart => {}
        Start::Found => {
            eprintln!("founding a new cluster");
            let token = format!("{:x}", RandomState::new().hash_one(()));
            server.env("ETCD_INITIAL_CLUSTER_STATE", "new").env("ETCD_INITIAL_CLUSTER_TOKEN", token);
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
async fn prepare(context: &mut Context) -> Outcome<Option<Start>> {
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
        Ok(Plan::AskPeers) => without_data(context).await,
        Ok(plan) => unreachable!("{plan:?} needs evidence that only the server collects"),
        // Without its log, the member is treated like one that has lost its whole volume.
        Err(refused) if refused.refusal == Refusal::MissingLog => without_data(context).await,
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
    match context.ask(record, others(context.pod.ordinal, spec)).await {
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

async fn without_data(context: &mut Context) -> Outcome<Option<Start>> {
    let (record, spec) = (context.api.record().await?, context.api.spec().await?);
    let running = context.ask(record, others(context.pod.ordinal, spec)).await;
    // Silent pods take seconds, in which a pod with data may have written the record.
    let record = context.api.record().await?;
    let step = next_step(&context.pod, spec, record, running.as_ref().map(|it| (it.id, &it.members[..])));
    match (step.map_err(|reason| CtlError::new(EXIT_ERROR, reason))?, running) {
        (Step::Found, _) => {
            for ordinal in others(context.pod.ordinal, spec) {
                require_silence(&context.pod.client_url_of(ordinal)).await?;
            }
            Ok(Some(Start::Found))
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

fn others(own: u32, spec: Spec) -> impl Iterator<Item = u32> {
    (0..spec.replicas).filter(move |ordinal| *ordinal != own)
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
