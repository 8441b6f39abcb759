//! The state of one machine's kernel. Each submodule implements a group of system calls on it.
//!
//! A call that must wait returns [`Outcome::Blocked`], and is made again whenever its thread is woken.

mod calls;
mod descriptors;
mod directories;
mod disk;
mod files;
mod host_files;
mod identity;
mod interfaces;
mod network;
mod other_sockets;
mod paths;
mod polling;
mod processes;
mod signals;
mod sockets;
mod system;
mod threads;
mod timers;
mod wire;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::PathBuf;
use std::task::Waker;

use cairn_core::rng::Rng;
use cairn_sim::time::{Latency, MS, SECOND};
use futures::channel::mpsc::UnboundedSender;
use nix::errno::Errno;
use nix::sys::signal::Signal;
use nix::unistd::Pid;

pub use self::disk::FileOperation;
pub use self::wire::{Traffic, Transfer};
use crate::host::{HostFiles, errno};
use crate::memory::Memory;
use crate::program::{Output, Program};
use crate::tcp::{Connection, Segment};
use crate::tracee::{Call, Tracee};
use crate::volume::Volume;

/// The monotonic clock at the start of a run.
const UPTIME: u64 = 100_000 * SECOND;
const DESCRIPTORS_MAX: i32 = 65_536;
const NAME_CHANGE: &[Trigger] = &[Trigger::Disk, Trigger::Name];

/// The hardware and its faults, which may change at any time.
#[derive(Clone, Debug)]
pub struct Conditions {
    /// The number of processors that programs see.
    pub cores: u64,
    /// A thread is preempted after one call in this many.
    pub preempt_one_in: u64,
    /// The duration of a preemption.
    pub preemption: Latency,
    /// The duration of a sync.
    pub sync: Latency,
    /// The duration of any other file operation, if it takes time.
    pub access: Option<Latency>,
    /// The percentage of reads that miss the page cache, or `None` if the file system does not tell.
    pub cache_misses: Option<u64>,
    /// The operations that do not finish.
    pub hanging: Vec<FileOperation>,
    /// An operation that fails once with EIO, after this many successes.
    pub failing: Option<(FileOperation, u64)>,
    /// The number of operations that have failed in this way.
    pub failures: u64,
    /// The names of the threads that wait for sockets with epoll, and have also used the volume other than by a read.
    pub blocking_pollers: BTreeSet<String>,
    /// Overwriting needs free space too.
    pub copies_on_write: bool,
    /// The size of the unit that a power loss may garble.
    pub garble: Option<u64>,
    /// The bytes that a connection may send ahead of its reader; at least 4 KiB.
    pub window: u64,
    /// The nanoseconds by which the wall clock is ahead of the monotonic clock.
    pub wall_offset: u64,
    /// Prints every system call.
    pub prints_calls: bool,
}

impl Default for Conditions {
    fn default() -> Self {
        let up_to = |max| Latency { min: max / 10, max, outliers: 0, outlier_max: 0 };
        Self {
            cores: 1,
            preempt_one_in: 16,
            preemption: up_to(MS / 10),
            sync: up_to(MS),
            access: None,
            cache_misses: Some(0),
            hanging: Vec::new(),
            failing: None,
            failures: 0,
            blocking_pollers: BTreeSet::new(),
            copies_on_write: false,
            garble: None,
            window: 1 << 20,
            wall_offset: 1_800_000_000 * SECOND,
            prints_calls: false,
        }
    }
}

/// A kind of operation before which a process can be killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trigger {
    /// A write to a socket.
    Send,
    /// The end of a sync, or a change of a name.
    Disk,
    /// A change of a name, or the end of a directory's sync.
    Name,
}

#[derive(Debug)]
pub(crate) struct Packet {
    from: SocketAddrV4,
    pub(crate) to: SocketAddrV4,
    segment: Segment,
}

/// Processes, threads and objects have IDs from one counter.
#[derive(Debug)]
pub(crate) struct Kernel {
    pub(crate) conditions: Conditions,
    pub(crate) volume: Volume,
    /// `None` unless programs see the host's files.
    pub(crate) host: Option<HostFiles>,
    /// The threads that have no task yet.
    pub(crate) spawned: Vec<u64>,
    /// `None` while the power is off.
    pub(crate) network: Option<UnboundedSender<Packet>>,
    /// The time of the current event.
    pub(crate) now: u64,
    /// What programs have needed in vain. `None` if such a need ends the process.
    pub(crate) refusals: Option<BTreeSet<String>>,
    /// The paths to which each program has renamed its unsynced data.
    pub(crate) unsynced_renames: BTreeMap<PathBuf, BTreeSet<String>>,
    pub(crate) tap: Option<UnboundedSender<Traffic>>,
    /// The expiries of timers that have no task yet.
    pub(crate) deadlines: Vec<u64>,
    /// The task that waits for each of the simulation's own connections.
    stream_wakers: BTreeMap<u64, Waker>,
    name: String,
    address: Ipv4Addr,
    rng: Rng,
    boot_id: u64,
    last_id: u64,
    processes: BTreeMap<u64, Process>,
    threads: BTreeMap<u64, Thread>,
    objects: BTreeMap<u64, Object>,
    listeners: BTreeMap<u16, u64>,
    /// The socket for each local port and remote address.
    connections: BTreeMap<(u16, SocketAddrV4), u64>,
    last_port: u16,
}

#[derive(Debug)]
struct Process {
    program: Program,
    tracee: Tracee,
    output: UnboundedSender<Output>,
    /// The root is the empty path.
    working_directory: String,
    /// The directory of the host in which the process may write a coverage profile.
    profile_directory: Option<PathBuf>,
    descriptors: BTreeMap<i32, u64>,
    closed_on_exec: BTreeSet<i32>,
    /// The inode and the address of each mapped file.
    mappings: Vec<(u64, u64)>,
    /// The signals whose handlers have the flag `SA_RESTART`.
    restarting_signals: BTreeSet<i32>,
    /// The signals that no thread has taken yet, each with its thread if it has one.
    pending_signals: Vec<(Signal, Option<u64>)>,
    /// The number of operations that precede a kill.
    kill_after: Option<(Trigger, u64)>,
    /// The timer that sends SIGALRM.
    alarm: Timer,
}

#[derive(Clone, Copy, Debug, Default)]
struct Timer {
    deadline: Option<u64>,
    /// 0 unless the timer repeats.
    interval: u64,
}

#[derive(Debug)]
struct Thread {
    process: u64,
    host: Pid,
    waker: Waker,
    /// The call that is blocked.
    call: Option<Box<Call>>,
    wait: Wait,
    /// The timeout of the current call.
    deadline: Option<u64>,
    preempted_until: u64,
    /// The futex that the thread's exit wakes.
    exit_futex: u64,
    /// The name that the thread has given itself.
    name: String,
    /// Whether the thread has waited with epoll.
    polls: bool,
}

/// What a blocked call waits for, besides its deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wait {
    Nothing,
    Futex(u64),
    /// The futex was woken.
    Woken,
    Object(u64),
    AnyObject,
    /// The release of any file lock.
    Lock,
    Disk,
}

/// An open file description.
#[derive(Debug)]
struct Object {
    kind: Kind,
    flags: i32,
    descriptors: u64,
    /// The events and the user's data for each epoll instance that watches the object.
    interests: BTreeMap<u64, (i32, u64)>,
}

#[derive(Debug)]
enum Kind {
    File(OpenFile),
    Host(HostFile),
    /// One end of a pipe, or of a socket pair if it has the mode `O_RDWR`. Without a peer, a read ends after the buffered bytes.
    Pipe {
        unread: VecDeque<u8>,
        peer: Option<u64>,
    },
    Output(fn(Vec<u8>) -> Output),
    Null,
    Random,
    Counter(u64),
    /// An epoll instance, with the objects that may be ready.
    Epoll(BTreeSet<u64>),
    Socket(Box<Socket>),
    OtherSocket(OtherSocket),
    Timer {
        timer: Timer,
        clock: i32,
        /// The expiries since the last read.
        expiries: u64,
    },
}

/// A socket that does not use TCP.
#[derive(Debug)]
struct OtherSocket {
    family: i32,
    remote: Option<SocketAddrV4>,
    /// The answer to the last netlink request.
    unread: Vec<u8>,
}

#[derive(Debug, Default)]
struct OpenFile {
    inode: u64,
    offset: u64,
    /// `LOCK_SH`, `LOCK_EX` or 0. Locks from `flock` and from `fcntl` are independent.
    locks: [i32; 2],
    /// The entries that a directory had when it was last read from its start.
    listing: Vec<Vec<u8>>,
}

#[derive(Debug)]
struct HostFile {
    path: String,
    file: std::fs::File,
    is_profile: bool,
}

#[derive(Debug)]
struct Socket {
    /// The port is 0 until the socket is bound.
    local: SocketAddrV4,
    remote: Option<SocketAddrV4>,
    /// Whether a call of `connect` or `accept` has reported the connection.
    is_announced: bool,
    connection: Connection,
    /// The connections that wait for `accept`, if the socket listens.
    backlog: Option<VecDeque<u64>>,
    /// The value of each option, by level and name.
    options: BTreeMap<(i32, i32), Vec<u8>>,
}

/// The thread that makes a call.
#[derive(Clone, Copy, Debug)]
struct Caller {
    process: u64,
    thread: u64,
    memory: Memory,
}

impl Caller {
    /// Writes to a buffer, and returns the number of bytes.
    fn copy_out(self, address: u64, bytes: &[u8]) -> Return {
        self.memory.write(address, bytes)?;
        Ok(bytes.len() as u64)
    }

    /// Fills in a structure, and returns 0.
    fn fill(self, address: u64, words: &[u64]) -> Return {
        self.memory.write_words(address, words)?;
        Ok(0)
    }

    /// Sets integers to 0, except at the address 0, and returns 0.
    fn clear_ints(self, addresses: &[u64]) -> Return {
        for address in addresses.iter().filter(|address| **address != 0) {
            self.memory.write(*address, &[0; 4])?;
        }
        Ok(0)
    }

    /// Fills in a time whose fraction counts `unit` nanoseconds, and returns 0.
    fn fill_time(self, address: u64, time: u64, unit: u64) -> Return {
        self.fill(address, &[time / SECOND, time % SECOND / unit])
    }
}

/// How a call ends if it does not return a value.
#[derive(Debug)]
enum Outcome {
    Failed(Errno),
    Blocked(Wait),
    /// The call needs something that is not simulated, which ends the process.
    Unsupported(String),
    /// The host's kernel performs the call, which must affect only the process itself.
    Host,
    /// The thread no longer exists.
    Gone,
}

impl From<Errno> for Outcome {
    fn from(error: Errno) -> Self {
        Self::Failed(error)
    }
}

impl From<std::io::Error> for Outcome {
    fn from(error: std::io::Error) -> Self {
        Self::Failed(errno(&error))
    }
}

type Return<T = u64> = Result<T, Outcome>;

impl Kernel {
    pub(crate) fn new(address: Ipv4Addr, volume: Volume, conditions: Conditions, mut rng: Rng) -> Self {
        Self {
            conditions,
            volume,
            host: None,
            spawned: Vec::new(),
            network: None,
            now: 0,
            refusals: None,
            unsynced_renames: BTreeMap::new(),
            tap: None,
            deadlines: Vec::new(),
            stream_wakers: BTreeMap::new(),
            name: "machine".to_owned(),
            address,
            boot_id: rng.next_u64(),
            rng,
            last_id: 100,
            processes: BTreeMap::new(),
            threads: BTreeMap::new(),
            objects: BTreeMap::new(),
            listeners: BTreeMap::new(),
            connections: BTreeMap::new(),
            last_port: 0,
        }
    }

    /// Ends all processes and connections in silence, and drops the page cache.
    pub(crate) fn power_off(&mut self) {
        self.network = None;
        while let Some(process) = self.processes.keys().next() {
            self.end_process(*process, crate::program::Exit::Killed);
        }
        self.objects.clear();
        self.connections.clear();
        self.volume.power_off(&mut self.rng, self.conditions.garble);
        self.boot_id = self.rng.next_u64();
    }

    /// Lets blocked file operations see the new conditions.
    pub(crate) fn conditions_changed(&self) {
        self.wake(|wait| wait == Wait::Disk);
    }

    fn wake(&self, is_over: impl Fn(Wait) -> bool) {
        self.threads
            .values()
            .filter(|thread| is_over(thread.wait))
            .for_each(|thread| thread.waker.wake_by_ref());
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn process(&mut self, id: u64) -> &mut Process {
        self.processes.get_mut(&id).expect("a process outlives its threads")
    }

    fn thread(&mut self, id: u64) -> &mut Thread {
        self.threads.get_mut(&id).expect("the thread is running")
    }

    fn object(&mut self, id: u64) -> &mut Object {
        self.objects.get_mut(&id).expect("an object outlives its references")
    }
}
