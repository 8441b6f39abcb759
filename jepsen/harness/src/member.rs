//! One cluster member: its configuration, its files and its current process.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;

use crate::process::{log_tail, read_log};
use crate::usage::{self, Usage};
use crate::{Error, Ports, Process, Result, programs};

/// A Cairn or etcd member. Dropping it kills its process and leaves its files.
///
/// The public fields make up the command line. A change to them takes effect at the next start.
#[derive(Debug)]
pub struct Member {
    /// The server binary.
    pub binary: PathBuf,
    /// The value of `--name`.
    pub name: String,
    /// The address that the member listens on and advertises, by default the loopback address.
    pub address: Ipv4Addr,
    /// The ports at that address.
    pub ports: Ports,
    /// Whether the client URL is `https`. The certificates belong in `flags`.
    pub client_tls: bool,
    /// The value of `--data-dir`, by default `NAME.data` in the member's directory.
    pub data_dir: PathBuf,
    /// The value of `--initial-cluster`, by default this member alone.
    pub initial_cluster: String,
    /// Whether `--initial-cluster-state` is `existing` instead of `new`.
    pub existing: bool,
    /// Additional flags. They come last, so they override the others.
    pub flags: Vec<String>,
    /// A program with arguments that runs the server, such as `unshare --pid --fork`. Empty by default.
    pub wrapper: Vec<String>,
    peer_tls: bool,
    log: PathBuf,
    process: Option<Process>,
}

impl Member {
    /// Configures a member whose data and log are in `directory`. Does not start it.
    pub fn new(binary: &Path, directory: &Path, name: &str, ports: Ports) -> Self {
        Self {
            binary: binary.to_owned(),
            name: name.to_owned(),
            address: Ipv4Addr::LOCALHOST,
            ports,
            client_tls: false,
            data_dir: directory.join(format!("{name}.data")),
            initial_cluster: format!("{name}={}", ports.peer_url()),
            existing: false,
            flags: Vec::new(),
            wrapper: Vec::new(),
            peer_tls: false,
            log: directory.join(format!("{name}.log")),
            process: None,
        }
    }

    /// Returns the client URL.
    pub fn client_url(&self) -> String {
        let scheme = if self.client_tls { "https" } else { "http" };
        format!("{scheme}://{}:{}", self.address, self.ports.client)
    }

    /// Returns the peer URL.
    pub fn peer_url(&self) -> String {
        let scheme = if self.peer_tls { "https" } else { "http" };
        format!("{scheme}://{}:{}", self.address, self.ports.peer)
    }

    /// Makes both ports use TLS with `cert` and `key`, and demand a certificate from `ca`. All members must do so.
    pub fn use_mutual_tls(&mut self, ca: &Path, cert: &Path, key: &Path) {
        (self.client_tls, self.peer_tls) = (true, true);
        self.initial_cluster = self.initial_cluster.replace("http:", "https:");
        for port in ["", "peer-"] {
            let files = [("cert-file", cert), ("key-file", key), ("trusted-ca-file", ca)];
            self.flags.extend(files.map(|(name, path)| format!("--{port}{name}={}", path.display())));
            self.flags.push(format!("--{port}client-cert-auth"));
        }
    }

    /// Returns the command that starts the member.
    pub fn command(&self) -> Command {
        let mut command = match self.wrapper.split_first() {
            Some((wrapper, args)) => {
                let mut command = programs::command(wrapper);
                command.args(args).arg(&self.binary);
                command
            }
            None => programs::command(&self.binary),
        };
        let (client, peer) = (self.client_url(), self.peer_url());
        command.args(["--name", &self.name]).arg("--data-dir").arg(&self.data_dir);
        command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
        command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
        command.args(["--initial-cluster", &self.initial_cluster]);
        command.args(["--initial-cluster-state", if self.existing { "existing" } else { "new" }]);
        command.args(&self.flags);
        command
    }

    /// Starts the member's process. Does not wait until it serves clients.
    ///
    /// # Errors
    /// The member is already running, or the binary cannot be started.
    pub fn spawn(&mut self) -> Result<&mut Process> {
        self.spawn_with(&[])
    }

    /// Like [`Self::spawn`], with additional flags for this start only.
    ///
    /// # Errors
    /// As [`Self::spawn`].
    pub fn spawn_with(&mut self, flags: &[&str]) -> Result<&mut Process> {
        if self.is_running() {
            return Err(Error::new(format!("{} is already running", self.name)));
        }
        let process = Process::spawn(self.command().args(flags), &self.log)?;
        Ok(self.process.insert(process))
    }

    /// Starts the member and waits until it is healthy, which requires a quorum.
    ///
    /// # Errors
    /// As [`Self::spawn`] and [`Self::wait_healthy`].
    pub fn start(&mut self) -> Result<()> {
        self.spawn()?;
        self.wait_healthy()
    }

    /// Kills the member if it is running, starts it again on the same data, and waits until it is healthy.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub fn restart(&mut self) -> Result<()> {
        self.kill();
        self.start()
    }

    /// Waits until `/health` reports true.
    ///
    /// # Errors
    /// As [`Process::wait_healthy`].
    pub fn wait_healthy(&mut self) -> Result<()> {
        let url = self.client_url();
        self.process().wait_healthy(&url)
    }

    /// The async form of [`Self::wait_healthy`]. Returns how long the wait took.
    ///
    /// # Errors
    /// As [`Process::wait_healthy_async`].
    pub async fn wait_healthy_async(&mut self, timeout: Duration) -> Result<Duration> {
        let url = self.client_url();
        self.process().wait_healthy_async(&url, timeout).await
    }

    /// Returns the CPU time and the memory that the member's process has used.
    ///
    /// # Errors
    /// The process does not exist.
    pub fn usage(&self) -> Result<Usage> {
        let pid = self.pid().ok_or_else(|| Error::new(format!("{} was never started", self.name)))?;
        Ok(usage::of(pid)?)
    }

    /// Returns the process of the latest start, which may have exited.
    ///
    /// # Panics
    /// If the member was never started.
    pub fn process(&mut self) -> &mut Process {
        self.process.as_mut().unwrap_or_else(|| panic!("{} was never started", self.name))
    }

    /// Returns the process ID of the latest start.
    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Process::pid)
    }

    /// Returns whether the member's process is running.
    pub fn is_running(&mut self) -> bool {
        self.process.as_mut().is_some_and(|process| process.exit_status().is_none())
    }

    /// Sends SIGKILL if the member is running, and waits until its process is gone.
    pub fn kill(&mut self) {
        if let Some(process) = &mut self.process {
            process.kill();
        }
    }

    /// Sends SIGTERM and waits for the exit.
    ///
    /// # Errors
    /// As [`Process::terminate`].
    pub fn terminate(&mut self) -> Result<ExitStatus> {
        self.process().terminate()
    }

    /// Returns the log of the latest start.
    pub fn log(&self) -> String {
        self.process.as_ref().map(Process::log).unwrap_or_default()
    }

    /// Returns the log of all starts.
    pub fn full_log(&self) -> String {
        read_log(&self.log, 0)
    }

    /// Returns the last lines of the log under a heading.
    pub fn log_tail(&self) -> String {
        log_tail(&self.log)
    }
}

/// Returns the value of `--initial-cluster` that lists these members.
pub fn initial_cluster<'a>(members: impl IntoIterator<Item = &'a Member>) -> String {
    let entries = members.into_iter().map(|member| format!("{}={}", member.name, member.peer_url()));
    entries.collect::<Vec<_>>().join(",")
}
