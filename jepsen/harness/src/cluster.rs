//! A statically bootstrapped cluster in a temporary directory.

use std::path::Path;
use std::time::Duration;

use tempfile::TempDir;

use crate::client::{Client, REQUEST_TIMEOUT};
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

    /// Kills every member and keeps the files.
    pub fn kill_all(&mut self) {
        self.members.iter_mut().for_each(Member::kill);
    }

    /// Configures one more member with the first member's binary and flags. The caller adds it to the running cluster
    /// with `MemberAdd` and starts it.
    pub fn add_member(&mut self, ports: Ports) -> &mut Member {
        let (first, index) = (&self.members[0], self.members.len());
        let mut member = Member::new(&first.binary, self.directory(), &format!("m{index}"), ports);
        member.initial_cluster = initial_cluster(self.members.iter().chain([&member]));
        member.existing = true;
        member.flags.clone_from(&first.flags);
        self.members.push(member);
        &mut self.members[index]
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

    /// Returns the temporary directory, in which a test may keep its own files too.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Returns the last lines of every member's log.
    pub fn log_tails(&self) -> String {
        self.members.iter().map(Member::log_tail).collect::<Vec<_>>().join("\n")
    }
}
