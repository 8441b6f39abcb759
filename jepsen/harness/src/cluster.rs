//! A statically bootstrapped cluster in a temporary directory.

use std::path::{Path, PathBuf};
use std::time::Duration;

use tempfile::TempDir;

use crate::client::{Client, Outcome, REQUEST_TIMEOUT, member_id, retry};
use crate::error::Context as _;
use crate::{Deadline, Member, Ports, Result, TIMEOUT, block_on, grpc, initial_cluster};

/// A cluster's leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leader {
    /// The leader's index in [`Cluster::members`].
    pub index: usize,
    /// The leader's member ID.
    pub id: u64,
    /// The leader's Raft term.
    pub term: u64,
}

/// Members named `m0`, `m1` and so on. Dropping the cluster kills them and deletes their files.
#[derive(Debug)]
pub struct Cluster {
    /// The members, in the order of their names.
    pub members: Vec<Member>,
    // Declared after the members, so that it is deleted after their processes have exited.
    directory: TempDir,
}

impl Cluster {
    /// Starts `size` members of `binary` with additional `flags`, and waits until all are healthy.
    ///
    /// # Errors
    /// A member does not become healthy.
    pub fn start(binary: &Path, size: usize, flags: &[&str]) -> Result<Self> {
        Self::start_on(binary, &Ports::for_members(size), flags)
    }

    /// Like [`Self::start`], on the given ports.
    ///
    /// Member and cluster IDs are hashes of the peer URLs, so Cairn and etcd get the same IDs on the same
    /// ports.
    ///
    /// # Errors
    /// A member does not become healthy.
    pub fn start_on(binary: &Path, ports: &[Ports], flags: &[&str]) -> Result<Self> {
        let mut cluster = Self::new(binary, ports, flags)?;
        cluster.start_all()?;
        Ok(cluster)
    }

    /// Configures one member for each entry of `ports`. Does not start them.
    ///
    /// # Errors
    /// The temporary directory cannot be created.
    pub fn new(binary: &Path, ports: &[Ports], flags: &[&str]) -> Result<Self> {
        Self::new_in(&std::env::temp_dir(), binary, ports, flags)
    }

    /// Like [`Self::new`], with the temporary directory below `parent`.
    ///
    /// # Errors
    /// The temporary directory cannot be created.
    pub fn new_in(parent: &Path, binary: &Path, ports: &[Ports], flags: &[&str]) -> Result<Self> {
        let directory = TempDir::with_prefix_in("cairn-", parent).context(parent.display())?;
        let member = |(index, ports): (usize, &Ports)| {
            Member::new(binary, directory.path(), &format!("m{index}"), *ports)
        };
        let mut members: Vec<Member> = ports.iter().enumerate().map(member).collect();
        let all = initial_cluster(&members);
        for member in &mut members {
            member.initial_cluster.clone_from(&all);
            member.flags = flags.iter().map(ToString::to_string).collect();
        }
        Ok(Self { members, directory })
    }

    /// Starts every member that is not running. Does not wait until they serve clients.
    ///
    /// # Errors
    /// A binary cannot be started.
    pub fn spawn_all(&mut self) -> Result<()> {
        for member in &mut self.members {
            if !member.is_running() {
                member.spawn()?;
            }
        }
        Ok(())
    }

    /// Starts every member that is not running, and waits until all are healthy.
    ///
    /// # Errors
    /// A member does not become healthy.
    pub fn start_all(&mut self) -> Result<()> {
        self.spawn_all()?;
        self.members.iter_mut().try_for_each(Member::wait_healthy)?;
        // A health check is a linearizable read. After a second one, each member knows the attributes of all members.
        self.members.iter_mut().try_for_each(Member::wait_healthy)
    }

    /// Like [`Self::start_all`], but lets other tasks run, and checks each member's health once.
    ///
    /// # Errors
    /// A member does not become healthy.
    pub async fn start_all_async(&mut self) -> Result<()> {
        self.spawn_all()?;
        for member in &mut self.members {
            member.wait_healthy_async(TIMEOUT).await?;
        }
        Ok(())
    }

    /// Kills every member and keeps the files.
    pub fn kill_all(&mut self) {
        self.members.iter_mut().for_each(Member::kill);
    }

    /// Sends SIGTERM to one member after the other, and waits for each exit.
    ///
    /// # Errors
    /// A member does not exit in time.
    pub fn terminate_all(&mut self) -> Result<()> {
        self.members.iter_mut().try_for_each(|member| member.terminate().map(drop))
    }

    /// Configures a member that joins the present members, with the first member's binary and flags. Neither starts it
    /// nor adds it to [`Self::members`].
    pub fn new_member(&self, name: &str, ports: Ports) -> Member {
        let first = &self.members[0];
        let mut member = Member::new(&first.binary, self.directory(), name, ports);
        member.initial_cluster = initial_cluster(self.members.iter().chain([&member]));
        member.existing = true;
        member.flags.clone_from(&first.flags);
        member
    }

    /// Appends a [`Self::new_member`] to the members. The caller announces it to the running cluster and starts it.
    pub fn add_member(&mut self, ports: Ports) -> &mut Member {
        let index = self.members.len();
        self.members.push(self.new_member(&format!("m{index}"), ports));
        &mut self.members[index]
    }

    /// Sends `MemberAdd` for `member` to the leader until it takes effect, and returns the member's ID.
    ///
    /// # Errors
    /// There is no leader, or it refuses the member for longer than [`TIMEOUT`].
    pub async fn announce(&self, member: &Member, is_learner: bool) -> Result<u64> {
        let (leader, url) = (self.client(self.leader_async().await?.index), member.peer_url());
        let attempt = || async {
            // An earlier attempt may have lost its response. A member has no name before its first start.
            let listed = leader.member_list().await.ok().unwrap_or_default().members;
            match listed.iter().find(|it| it.name.is_empty() && it.peer_ur_ls.contains(&url)) {
                Some(added) => Outcome::Ok(added.id),
                None => leader.member_add(&url, is_learner).await.map(|it| it.member.unwrap_or_default().id),
            }
        };
        retry(&format!("member add {}", member.name), attempt).await
    }

    /// Returns the ID of the member at `index`.
    ///
    /// # Errors
    /// The member does not respond within [`TIMEOUT`].
    pub async fn member_id(&self, index: usize) -> Result<u64> {
        let client = self.client(index);
        Ok(member_id(&retry("status", || client.status()).await?.header))
    }

    /// Transfers the leadership to the member at `index`.
    ///
    /// # Errors
    /// The transfer does not succeed within [`TIMEOUT`].
    pub async fn move_leader(&self, index: usize) -> Result<()> {
        let id = self.member_id(index).await?;
        let transfer = || async {
            match self.leader_async().await {
                Ok(leader) if leader.id == id => Outcome::Ok(()),
                Ok(leader) => self.client(leader.index).move_leader(id).await.map(drop),
                Err(error) => Outcome::Unknown(error.to_string()),
            }
        };
        retry("transfer the leadership", transfer).await
    }

    /// Waits until a member reports that it is the leader, and returns its index.
    ///
    /// # Errors
    /// No member does within [`TIMEOUT`].
    pub fn leader(&self) -> Result<usize> {
        block_on(self.leader_async()).map(|leader| leader.index)
    }

    /// The async form of [`Self::leader`], which also returns the leader's ID and term.
    ///
    /// # Errors
    /// As [`Self::leader`].
    pub async fn leader_async(&self) -> Result<Leader> {
        let found = grpc::leader(&self.client_urls(), TIMEOUT).await;
        let (index, status) = found.map_err(|error| error.with(self.log_tails()))?;
        Ok(Leader { index, id: status.leader, term: status.raft_term })
    }

    /// Waits until the member at `index` has applied every entry that the member at `other` has committed by now.
    ///
    /// # Errors
    /// The member does not catch up within `timeout`.
    pub async fn wait_caught_up(&self, index: usize, other: usize, timeout: Duration) -> Result<()> {
        let (deadline, mut goal) = (Deadline::after(timeout), None);
        loop {
            if goal.is_none() {
                goal = self.client(other).status().await.ok().map(|status| status.raft_index);
            }
            let applied = self.client(index).status().await.ok().map(|status| status.raft_applied_index);
            if goal.is_some() && applied >= goal {
                return Ok(());
            }
            deadline.pause_async(format!("{} to apply index {goal:?}", self.members[index].name)).await?;
        }
    }

    /// Returns a client of one member.
    pub fn client(&self, index: usize) -> Client {
        Client::new(&self.client_url(index), REQUEST_TIMEOUT)
    }

    /// Returns a client of each member.
    pub fn clients(&self) -> Vec<Client> {
        (0..self.members.len()).map(|index| self.client(index)).collect()
    }

    /// Returns a member's client URL.
    pub fn client_url(&self, index: usize) -> String {
        self.members[index].client_url()
    }

    /// Returns all client URLs.
    pub fn client_urls(&self) -> Vec<String> {
        self.members.iter().map(Member::client_url).collect()
    }

    /// Returns a member's data directory.
    pub fn data_dir(&self, index: usize) -> PathBuf {
        self.members[index].data_dir.clone()
    }

    /// Returns the temporary directory, in which a test may keep its own files too.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Returns the last lines of every member's log.
    pub fn log_tails(&self) -> String {
        self.members.iter().map(Member::log_tail).collect::<Vec<_>>().join("\n")
    }
}
