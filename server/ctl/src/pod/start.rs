//! `pod start`: prepares the membership, and then replaces this process with the server.
//!
//! An init container could not do that job, because it does not run again when the server exits as a removed member.

use std::hash::{BuildHasher as _, RandomState};
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::Duration;

use cairn_client::dial::Dialer;
use cairn_core::api::Member;
use cairn_core::url::Url;
use cairn_core::wal::Metadata;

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
    /// The server is a new learner among these members.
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
    context.dir.check_complete()?;
    if volume::has_log(&context.dir)? { with_data(context).await } else { without_data(context).await }
}

/// A member with data starts unless there is proof against it, so that a restart needs neither Kubernetes nor a quorum.
/// If the member was removed after all, the server exits, and the container's next start asks again.
async fn with_data(context: &mut Context) -> Outcome<Option<Start>> {
    let known = async {
        Outcome::Ok((volume::owner(&context.dir)?, context.api.record().await?, context.api.spec().await?))
    };
    let known =
        known.await.inspect_err(|error| eprintln!("starting without a check of the membership: {error}"));
    let Ok((Metadata { cluster_id, member_id }, record @ Record::Cluster(id), spec)) = known else {
        return Ok(Some(Start::Restart));
    };
    if cluster_id != id {
        let name = &context.api.record_name;
        let text =
            format!("the volume belongs to cluster {cluster_id:x}, but the ConfigMap {name} has {id:x}");
        return Err(CtlError::new(EXIT_ERROR, text));
    }
    match context.ask(record, others(context.pod.ordinal, spec)).await {
        Some(running) if running.members.iter().all(|member| member.id != member_id) => {
            volume::set_aside(&context.dir).map(|()| None)
        }
        _ => Ok(Some(Start::Restart)),
    }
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
