//! A cluster whose network, disks and processes can fail. It needs root.
//!
//! A testbed runs in namespaces of its own, together with its clients. It therefore changes nothing on the
//! host except a temporary directory, and any number of testbeds can run at the same time.

mod disk;
mod fault;
mod fuse;
mod namespace;
mod network;
pub(crate) mod sandbox;

use std::time::Duration;

use cairn_harness::{
    Binary, Cluster, Error, Member, Ports, Result, Signal, TIMEOUT, initial_cluster, programs,
};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

pub(crate) use self::disk::Disk;
pub use self::fault::Fault;
use self::fuse::BadBlocks;
pub use self::fuse::Calls;
pub use self::network::Loss;
use self::network::{Interface, Network};
use crate::endpoint::Endpoint;
use crate::{control, report};

/// The programs that a testbed runs, with their Debian packages.
const PROGRAMS: [(&str, &str); 7] = [
    ("ip", "iproute2"),
    ("tc", "iproute2"),
    ("nft", "nftables"),
    ("mount", "mount"),
    ("umount", "mount"),
    ("nsenter", "util-linux"),
    ("setpriv", "util-linux"),
];

/// A cluster in which each member has its own network namespace and disk.
#[derive(Debug)]
pub struct Testbed {
    /// The host of each member, in the members' order. The disks are unmounted before their directory is deleted.
    hosts: Vec<Host>,
    cluster: Cluster,
    network: Network,
    binary: Binary,
    flags: Vec<String>,
    /// The number of members so far, including the removed ones.
    created: usize,
}

#[derive(Debug)]
struct Host {
    interface: Interface,
    disk: Disk,
    endpoint: Endpoint,
    /// Whether a fault has killed the member.
    killed: bool,
}

impl Testbed {
    /// Checks that this process can run testbeds.
    ///
    /// # Errors
    /// A privilege or a program is missing.
    pub fn check_requirements() -> Result<()> {
        namespace::check_privileges()?;
        let device = std::fs::File::options().write(true).open("/dev/fuse");
        device
            .map_err(|error| Error::new(format!("this scenario needs root and FUSE: /dev/fuse: {error}")))?;
        for (program, package) in PROGRAMS {
            programs::find(program)
                .map_err(|error| Error::new(format!("{error} (Debian package {package})")))?;
        }
        Ok(())
    }

    /// Starts `size` members with additional `flags`, waits until all are healthy and runs `scenario`. Only
    /// `scenario` and the tasks that it spawns can reach the members. Dropping the future removes the testbed.
    ///
    /// # Errors
    /// The testbed cannot be created, or the scenario fails. The error includes the members' logs.
    pub async fn run<T: Send + 'static>(
        binary: &Binary,
        size: usize,
        flags: &[&str],
        scenario: impl AsyncFnOnce(&mut Testbed) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        Self::check_requirements()?;
        // The disks keep all of the members' files open. The usual soft limit suffices for a few testbeds.
        let limit = getrlimit(Resource::Nofile);
        let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
        let (binary, flags) = (binary.clone(), flags.iter().map(ToString::to_string).collect());
        let report = report::current();
        let run = async move || {
            let (cluster, network) = (Cluster::new(&binary.path, &[], &[])?, Network::new()?);
            let mut testbed = Self { hosts: Vec::new(), cluster, network, binary, flags, created: 0 };
            testbed.bootstrap(size).await?;
            scenario(&mut testbed).await.map_err(|error| control::with_logs(&testbed.cluster, error))
        };
        namespace::isolate(async move || report.scope(run()).await).await
    }

    async fn bootstrap(&mut self, size: usize) -> Result<()> {
        for _ in 0..size {
            self.add_member()?;
        }
        let all = initial_cluster(&self.cluster.members);
        for index in 0..size {
            self.cluster.members[index].initial_cluster.clone_from(&all);
            self.start(index)?;
        }
        for member in &mut self.cluster.members {
            member.wait_healthy_async(TIMEOUT).await?;
        }
        Ok(())
    }

    /// Returns the cluster.
    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// Returns a member.
    pub fn member(&mut self, index: usize) -> &mut Member {
        &mut self.cluster.members[index]
    }

    /// Returns the endpoint of each member.
    pub fn endpoints(&self) -> Vec<Endpoint> {
        self.hosts.iter().map(|host| host.endpoint.clone()).collect()
    }

    /// Configures another member on a new host, and returns its index. Does not start the member.
    ///
    /// # Errors
    /// The namespace or the disk cannot be created.
    pub fn add_member(&mut self) -> Result<usize> {
        let (name, directory) = (format!("m{}", self.created), self.cluster.directory());
        self.created += 1;
        let interface = self.network.connect()?;
        let [mount_point, storage] = ["disk", "files"].map(|kind| directory.join(format!("{name}.{kind}")));
        let disk = Disk::mount(mount_point, &storage, BadBlocks::new())?;
        let mut member = Member::new(&self.binary.path, directory, &name, Ports { client: 2379, peer: 2380 });
        member.address = interface.address;
        member.data_dir = disk.path.join("data");
        member.flags.clone_from(&self.flags);
        // The member must not outlive this process, even if a SIGKILL prevents the clean-up.
        member.wrapper = interface
            .wrapper()
            .into_iter()
            .chain(["setpriv", "--pdeathsig=KILL"].map(str::to_owned))
            .collect();
        self.hosts.push(Host {
            interface,
            disk,
            endpoint: Endpoint::new(&member.client_url()),
            killed: false,
        });
        self.cluster.members.push(member);
        Ok(self.hosts.len() - 1)
    }

    /// Kills a member and removes its host. The indexes of the later members decrease.
    pub fn remove_member(&mut self, index: usize) {
        self.kill(index);
        self.cluster.members.remove(index);
        self.hosts.remove(index);
    }

    /// Starts a member's process without waiting for it.
    ///
    /// # Errors
    /// The member is already running, or the process cannot be started.
    pub fn start(&mut self, index: usize) -> Result<()> {
        self.hosts[index].killed = false;
        self.hosts[index].endpoint.count_boot();
        control::spawn(&mut self.cluster.members[index])
    }

    /// Returns whether a member's process has ended although no fault has killed it.
    pub fn has_exited(&mut self, index: usize) -> bool {
        !self.hosts[index].killed && self.member(index).pid().is_some() && !self.member(index).is_running()
    }

    /// Starts a fault and records it. A member that is not running is neither killed nor paused.
    ///
    /// # Errors
    /// The packet filter cannot be changed.
    pub fn inject(&mut self, fault: &Fault) -> Result<()> {
        match *fault {
            Fault::Kill(index) | Fault::Pause(index) if !self.member(index).is_running() => return Ok(()),
            Fault::Kill(index) => self.kill(index),
            Fault::Pause(index) => self.member(index).process().signal(Signal::STOP),
            Fault::SlowDisk(index, delay) => self.hosts[index].disk.delay_syncs(delay),
            Fault::HungDisk(index) => self.hosts[index].disk.delay_syncs(disk::FOREVER),
            Fault::SlowCalls(index, calls, delay) => self.hosts[index].disk.delay_calls(calls, delay),
            Fault::Partition(ref links, loss) => {
                let address = |index: usize| self.hosts[index].interface.address;
                self.network.cut(links.iter().map(|(from, to)| (address(*from), address(*to))), loss)?;
            }
        }
        let names: Vec<&str> = self.cluster.members.iter().map(|member| member.name.as_str()).collect();
        for (index, member) in self.cluster.members.iter().enumerate() {
            if let Some(effect) = fault.describe(index, &names) {
                report::fault_starts(&member.client_url(), &member.name, &effect);
            }
        }
        Ok(())
    }

    /// Replaces the broken links by those of `partition`, without a moment in which all links work.
    ///
    /// # Errors
    /// As [`Self::inject`].
    pub fn replace(&mut self, partition: &Fault) -> Result<()> {
        self.network.forget();
        report::faults_end();
        self.inject(partition)
    }

    /// Ends all faults, and starts the members that they have killed.
    ///
    /// # Errors
    /// The packet filter cannot be changed, or a process cannot be started.
    pub fn heal(&mut self) -> Result<()> {
        self.network.heal()?;
        for index in 0..self.hosts.len() {
            self.hosts[index].disk.delay_syncs(Duration::ZERO);
            if self.hosts[index].killed {
                self.start(index)?;
            } else if self.member(index).is_running() {
                self.member(index).process().signal(Signal::CONT);
            }
        }
        report::faults_end();
        Ok(())
    }

    fn kill(&mut self, index: usize) {
        let (host, member) = (&mut self.hosts[index], &mut self.cluster.members[index]);
        if member.is_running() {
            member.process().signal(Signal::KILL);
            // A process cannot end during a sync.
            host.disk.delay_syncs(Duration::ZERO);
            member.kill();
            host.killed = true;
        }
        control::down(member, "SIGKILL");
    }
}

impl Drop for Testbed {
    fn drop(&mut self) {
        self.hosts.iter().for_each(|host| host.disk.delay_syncs(Duration::ZERO));
        self.cluster.kill_all();
    }
}
