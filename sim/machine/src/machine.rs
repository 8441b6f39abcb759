//! Connects a kernel to a madsim node, and lets a simulation control the machine and its processes.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use cairn_core::rng::Rng;
use cairn_sim::time::MS;
use futures::StreamExt as _;
use futures::channel::mpsc::{self, UnboundedReceiver};
use madsim::net::{Endpoint, NetSim};
use madsim::runtime::Handle;
use madsim::task::NodeId;
use nix::sys::signal::Signal;

use crate::host::HostFiles;
use crate::kernel::{Conditions, Kernel, Packet, Traffic, Trigger};
use crate::program::{Exit, Output, Program};
use crate::tcp::Connection;
use crate::volume::Volume;
use crate::world;

/// All segments travel between these ports of madsim's network.
const PORT: u16 = 1;
/// madsim delays each receive by a millisecond, so several tasks receive at once.
const RECEIVERS: usize = 32;
const TCP_TICK: u64 = 50 * MS;

/// A machine. Clones refer to the same machine.
#[derive(Clone, Debug)]
pub struct Machine {
    address: Ipv4Addr,
    node: NodeId,
    kernel: Arc<Mutex<Kernel>>,
}

/// A process, which may have ended.
#[derive(Clone, Debug)]
pub struct Process {
    machine: Machine,
    id: u64,
}

/// The result of a command.
#[derive(Clone, Debug)]
pub struct Finished {
    /// How the process ended.
    pub exit: Exit,
    /// The standard output and the standard error, interleaved.
    pub text: String,
}

impl Machine {
    /// Creates a machine whose power is on.
    pub fn new(address: Ipv4Addr, volume: Volume, conditions: Conditions, rng: Rng) -> Self {
        let node = Handle::current().create_node().ip(address.into()).build().id();
        let machine = Self {
            address,
            node,
            kernel: Arc::new(Mutex::new(Kernel::new(address, volume, conditions, rng))),
        };
        machine.power_on();
        machine
    }

    /// Returns the address in the simulated network.
    pub fn address(&self) -> Ipv4Addr {
        self.address
    }

    pub(crate) fn kernel(&self) -> MutexGuard<'_, Kernel> {
        let mut kernel = self.kernel_without_clock();
        kernel.now = world::now();
        kernel
    }

    pub(crate) fn kernel_without_clock(&self) -> MutexGuard<'_, Kernel> {
        self.kernel.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn spawn_task(&self, task: impl Future<Output = ()> + Send + 'static) {
        Handle::current().get_node(self.node).expect("nodes are never removed").spawn(task);
    }

    /// Reads or changes the files. The volume may be replaced only while no process runs.
    pub fn volume<T>(&self, access: impl FnOnce(&mut Volume) -> T) -> T {
        access(&mut self.kernel().volume)
    }

    /// Lets programs read the host's files wherever the volume has no such path, and starts them in `working_directory`.
    ///
    /// New files go to the volume, and a change of a host's file fails with EROFS. The host's `/proc`, `/sys` and `/dev` stay
    /// hidden, and so do the entries of `/tmp` that neither the working directory nor a [`Program`] names.
    pub fn show_host_files(&self, working_directory: &Path) {
        let directory = working_directory.canonicalize().unwrap_or_else(|_| working_directory.to_owned());
        self.kernel().host = Some(HostFiles::new(directory.to_string_lossy().into_owned()));
    }

    /// Hides files that [`Machine::show_host_files`] has shown. The paths must be canonical.
    pub fn hide_host_files(&self, paths: &[PathBuf]) {
        if let Some(host) = &mut self.kernel().host {
            host.hidden.extend(paths.iter().cloned());
        }
    }

    /// Gives a new machine a host name that resolves to its address, and its own process IDs and `/etc/machine-id`.
    pub fn set_name(&self, name: &str) {
        self.kernel().set_name(name);
    }

    /// Lets a call that is not simulated fail, as on an older kernel, instead of ending its process.
    pub fn list_refusals(&self) {
        self.kernel().refusals.get_or_insert_default();
    }

    /// Returns what programs have needed in vain since [`Machine::list_refusals`], such as "the system call symlink".
    pub fn refusals(&self) -> BTreeSet<String> {
        self.kernel().refusals.clone().unwrap_or_default()
    }

    /// Returns the paths to which a process of this program has renamed data that it had written but not synced. A
    /// power loss can leave a partial file under such a name.
    pub fn unsynced_renames(&self, program: &Path) -> BTreeSet<String> {
        self.kernel().unsynced_renames.get(program).cloned().unwrap_or_default()
    }

    /// Returns what the programs do with their TCP connections from now on. The receiver must keep up.
    pub fn tap(&self) -> UnboundedReceiver<Traffic> {
        let (sender, traffic) = mpsc::unbounded();
        self.kernel().tap = Some(sender);
        traffic
    }

    /// Reads or changes the conditions.
    pub fn conditions<T>(&self, access: impl FnOnce(&mut Conditions) -> T) -> T {
        let mut kernel = self.kernel();
        kernel.conditions_changed();
        access(&mut kernel.conditions)
    }

    /// Kills all processes without closing their connections, and loses a part of the unsynced data.
    pub fn power_off(&self) {
        self.kernel().power_off();
        Handle::current().kill(self.node);
    }

    /// Boots the machine, unless its power is on.
    pub fn power_on(&self) {
        let mut kernel = self.kernel();
        if kernel.network.is_none() {
            let (sender, packets) = mpsc::unbounded();
            kernel.network = Some(sender);
            Handle::current().restart(self.node);
            self.spawn_task(self.clone().run_network(packets));
        }
    }

    /// Freezes the whole machine while its clocks run, or lets it continue.
    pub fn set_paused(&self, is_paused: bool) {
        if is_paused { Handle::current().pause(self.node) } else { Handle::current().resume(self.node) }
    }

    /// Drops the packets from this machine to another, or delivers them again.
    pub fn set_cut(&self, to: &Self, is_cut: bool) {
        let network = NetSim::current();
        if is_cut { network.clog_link(self.node, to.node) } else { network.unclog_link(self.node, to.node) }
    }

    /// Resets the connections with another machine.
    pub fn reset_connections(&self, peer: &Self) {
        self.kernel().change_connections(peer.address, Connection::reset);
    }

    /// Drops all further segments of the open connections with another machine, as a firewall that has lost its state does.
    pub fn silence_connections(&self, peer: &Self) {
        for (from, to) in [(self, peer), (peer, self)] {
            from.kernel().change_connections(to.address, |connection| connection.is_silenced = true);
        }
    }

    /// Ends this machine's silenced connections with another machine, as TCP does after 15 minutes.
    pub fn expire_silenced_connections(&self, peer: &Self) {
        self.kernel().change_connections(peer.address, |connection| {
            if connection.is_silenced {
                connection.reset();
            }
        });
    }

    async fn run_network(self, mut packets: UnboundedReceiver<Packet>) {
        let endpoint = Endpoint::bind((self.address, PORT)).await.expect("a power loss frees the port");
        for _ in 0..RECEIVERS {
            let (machine, endpoint) = (self.clone(), endpoint.clone());
            madsim::task::spawn(async move {
                while let Ok((packet, _)) = endpoint.recv_from_raw(0).await {
                    machine.kernel().receive(*packet.downcast().expect("only packets are sent"));
                }
            });
        }
        let machine = self.clone();
        madsim::task::spawn(async move {
            loop {
                world::sleep(TCP_TICK).await;
                machine.kernel().tick();
            }
        });
        while let Some(packet) = packets.next().await {
            // No fault of the network affects the connections within a machine.
            if packet.to.ip().is_loopback() || *packet.to.ip() == self.address {
                self.kernel().receive(packet);
                continue;
            }
            let (endpoint, to) = (endpoint.clone(), (*packet.to.ip(), PORT).into());
            madsim::task::spawn(async move { endpoint.send_to_raw(to, 0, Box::new(packet)).await });
        }
    }

    /// Starts a program, and boots the machine if necessary. A failure is reported as [`Exit::NotStarted`].
    pub fn spawn(&self, program: Program) -> (Process, UnboundedReceiver<Output>) {
        self.power_on();
        let (sender, output) = mpsc::unbounded();
        let mut kernel = self.kernel();
        let id = kernel.start_process(program, sender);
        self.spawn_tasks(&mut kernel);
        (Process { machine: self.clone(), id }, output)
    }

    /// Gives each new thread and timer its task.
    fn spawn_tasks(&self, kernel: &mut Kernel) {
        for deadline in kernel.deadlines.drain(..) {
            let machine = self.clone();
            self.spawn_task(async move {
                world::sleep(deadline.saturating_sub(world::now())).await;
                let mut kernel = machine.kernel();
                kernel.expire_timers();
                machine.spawn_tasks(&mut kernel);
            });
        }
        for thread in kernel.spawned.drain(..) {
            let machine = self.clone();
            self.spawn_task(poll_fn(move |context| {
                let mut kernel = machine.kernel();
                let poll = kernel.run(thread, context.waker());
                machine.spawn_tasks(&mut kernel);
                poll
            }));
        }
    }
}

impl Process {
    /// Returns whether the process exists.
    pub fn is_running(&self) -> bool {
        self.machine.kernel().is_running(self.id)
    }

    /// Sends SIGKILL.
    pub fn kill(&self) {
        self.machine.kernel().end_process(self.id, Exit::Killed);
    }

    /// Sends SIGTERM.
    pub fn terminate(&self) {
        self.machine.kernel().send_signal(self.id, None, Signal::SIGTERM);
    }

    /// Kills the process after this many more operations of a kind. `None` cancels that.
    pub fn kill_after(&self, operations: Option<(Trigger, u64)>) {
        self.machine.kernel().kill_after(self.id, operations);
    }

    /// Appends to the standard input.
    pub fn write(&self, bytes: &[u8]) {
        self.machine.kernel().feed(self.id, bytes);
    }
}

impl Finished {
    /// Collects the output of a process until it ends.
    pub async fn collect(mut output: UnboundedReceiver<Output>) -> Self {
        let mut text = Vec::new();
        loop {
            match output.next().await.expect("the exit is the last event") {
                Output::Stdout(bytes) | Output::Stderr(bytes) => text.extend(bytes),
                Output::Restarted => {}
                Output::Exited(exit) => {
                    return Self { exit, text: String::from_utf8_lossy(&text).into_owned() };
                }
            }
        }
    }

    /// Returns the output, as an error unless the exit code is 0.
    ///
    /// # Errors
    /// The command has failed.
    pub fn into_result(self) -> Result<String, String> {
        if self.exit == Exit::Code(0) { Ok(self.text) } else { Err(self.text) }
    }
}
