//! A cluster of one member of etcd and one promoted Cairn member.

use std::path::Path;
use std::time::Duration;

use cairn_e2e::comparison::defects::Release;
use cairn_e2e::comparison::{Client, Message};
use cairn_harness::{Binary, Cluster, Deadline, Error, Ports, Result, TIMEOUT, http};

use super::request::{CAIRN, ETCD, MEMBER_NAMES};

const FLAGS: [&str; 4] =
    ["--bcrypt-cost=4", "--strict-reconfig-check=false", "--snapshot-count=10000", "--log-level=error"];
/// Exceeds the 7 s after which a server gives up on a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// The members' files are in memory if this much of it is free.
const MEMORY_BYTES_MIN: u64 = 2 << 30;

#[derive(Debug)]
pub(super) struct Pair {
    cluster: Cluster,
    /// Clients of both members. While authentication is enabled, they have the token of a user with the role `root`.
    pub(super) clients: [Client; 2],
    /// The IDs and peer URLs of both members.
    pub(super) voters: [(i64, String); 2],
    /// False if the second member runs etcd too, which tests the scenario itself.
    has_cairn: bool,
}

impl Pair {
    pub(super) async fn start(etcd: &Path, release: Release, binary: &Binary) -> Result<Self> {
        let memory = Path::new("/dev/shm");
        let fits = rustix::fs::statvfs(memory).is_ok_and(|it| it.f_bavail * it.f_frsize >= MEMORY_BYTES_MIN);
        let parent = if fits { memory.to_owned() } else { std::env::temp_dir() };
        let mut cluster = Cluster::new_in(&parent, etcd, &[Ports::free()], &FLAGS)?;
        // With its other logger, etcd 3.4 ignores the level.
        cluster.members[ETCD].flags.push("--logger=zap".to_owned());
        if release.0 == 5 {
            // See the defect `outdated-user`.
            cluster.members[ETCD].flags.push("--backend-batch-limit=1".to_owned());
        }
        cluster.start_all()?;
        let member = cluster.add_member(Ports::free());
        member.binary.clone_from(&binary.path);
        if binary.cairn {
            member.flags.push("--shadow-check-interval=1h".to_owned());
        }
        let clients = [ETCD, CAIRN].map(|index| Client::new(&cluster.client_url(index), REQUEST_TIMEOUT));
        let [etcd_url, cairn_url] = [ETCD, CAIRN].map(|index| cluster.members[index].peer_url());
        let learner = vec![("peerURLs", cairn_url.as_str().into()), ("isLearner", 1.into())];
        let added = clients[ETCD].must("MemberAdd", learner).await?;
        let id = |message, field| added.messages(message).first().map_or(0, |it| it.int(field));
        let voters = [(id("header", "member_id"), etcd_url), (id("member", "ID"), cairn_url)];
        cluster.members[CAIRN].spawn()?;

        let mut pair = Self { cluster, clients, voters, has_cairn: binary.cairn };
        let (deadline, id) = (Deadline::after(TIMEOUT), pair.voters[CAIRN].0);
        while let Err(error) = pair.clients[ETCD].must("MemberPromote", vec![("ID", id.into())]).await {
            pair.cluster.members[CAIRN].process().check_running()?;
            deadline.pause_async(format!("the promotion ({error})")).await?;
        }
        pair.cluster.members[CAIRN].wait_healthy_async(TIMEOUT).await?;
        Ok(pair)
    }

    /// Fails if a member has exited or has stopped serving.
    pub(super) async fn check_serving(&mut self) -> Result<()> {
        for (member, name) in self.cluster.members.iter_mut().zip(MEMBER_NAMES) {
            if let Some(status) = member.process().exit_status() {
                let log = member.log();
                let is_cause = |line: &&str| ["panic", "fatal"].iter().any(|word| line.contains(word));
                let causes: Vec<_> =
                    log.lines().filter(is_cause).map(|line| format!("{line:.600}")).collect();
                let details = if causes.is_empty() { member.log_tail() } else { causes.join("\n") };
                return Err(Error::new(format!("{name} has exited ({status})")).with(details));
            }
        }
        if self.has_cairn {
            let text =
                http::get_async(&format!("{}/shadow", self.cluster.client_url(CAIRN)), TIMEOUT).await?;
            let status: serde_json::Value = text.parse().map_err(Error::new)?;
            if !status["stopped"].is_null() {
                return Err(Error::new(format!("Cairn has stopped serving: {}", status["stopped"])));
            }
        }
        Ok(())
    }

    /// Returns the failure of a member if that has caused `error`, or else `error`.
    pub(super) async fn explain(&mut self, error: Error) -> Error {
        // A process closes its connections shortly before its exit is visible.
        let _ = self.cluster.members[ETCD].process().wait_exit_async(Duration::from_millis(300)).await;
        self.check_serving().await.err().unwrap_or(error)
    }

    /// Waits until the member at `leader` leads, and both members have applied all committed entries.
    pub(super) async fn settle(&mut self, leader: usize) -> Result<()> {
        let (deadline, id) = (Deadline::after(TIMEOUT), self.voters[leader].0);
        loop {
            self.check_serving().await?;
            let [etcd, cairn] = &self.clients;
            let (etcd, cairn) = tokio::join!(etcd.must("Status", vec![]), cairn.must("Status", vec![]));
            let statuses = match (etcd, cairn) {
                (Ok(etcd), Ok(cairn)) => [etcd, cairn],
                // A member refuses a token until it has applied the login.
                (Err(error), _) | (_, Err(error)) => {
                    deadline.pause_async(format!("the members' statuses ({error})")).await?;
                    continue;
                }
            };
            let committed = statuses.iter().map(|status| status.int("raftIndex")).max();
            let is_settled =
                |it: &Message| it.int("leader") == id && Some(it.int("raftAppliedIndex")) >= committed;
            if statuses.iter().all(is_settled) {
                return Ok(());
            }
            if statuses[1 - leader].int("leader") == self.voters[1 - leader].0 {
                // The next statuses show whether the transfer has succeeded.
                let _ = self.clients[1 - leader].call("MoveLeader", vec![("targetID", id.into())]).await;
            } else {
                deadline
                    .pause_async(format!("the members to settle: {} {}", statuses[0], statuses[1]))
                    .await?;
            }
            if deadline.elapsed() > TIMEOUT {
                return Err(Error::new(format!("{} does not become the leader", MEMBER_NAMES[leader])));
            }
        }
    }
}
