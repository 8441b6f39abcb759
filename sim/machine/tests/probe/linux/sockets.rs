//! A random sequence of operations on non-blocking TCP sockets, pipes and event counters, many of them invalid.
//!
//! Sockets connect only to loopback ports that this process holds. The results leave out port numbers, and no buffer fills.

use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsRawFd as _, OwnedFd};

use cairn_core::rng::Rng;
use nix::sys::socket::{MsgFlags, recv};
use rustix::event::epoll::{self, EventData, EventFlags};
use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll};
use rustix::fs::OFlags;
use rustix::thread::{CpuSet, sched_getcpu, sched_setaffinity};
use socket2::{Domain, SockAddr, Socket, Type};

use super::{digest, payload, pick, report};

const STEPS: usize = 100;
const SLOTS: usize = 4;
const ANY_PORT: (Ipv4Addr, u16) = (Ipv4Addr::LOCALHOST, 0);
const AT_ONCE: Option<&Timespec> = Some(&Timespec { tv_sec: 0, tv_nsec: 0 });

struct Sequence {
    rng: Rng,
    listener: Socket,
    /// A socket that holds a port without listening.
    refuser: Socket,
    epoll: OwnedFd,
    /// A pipe or a counter is wrapped as a socket too, so that it gets the calls on sockets.
    slots: [Option<Socket>; SLOTS],
    is_counter: [bool; SLOTS],
}

pub(super) fn run(seed: u64) {
    println!("seed {seed}");
    let mut barrier = Barrier::new().expect("the machine has a loopback interface");
    let mut sequence = Sequence::new(seed).expect("the machine has a loopback interface");
    for _ in 0..STEPS {
        let slot = sequence.rng.below(SLOTS as u64) as usize;
        if sequence.slots[slot].is_some() {
            sequence.use_descriptor(slot);
        } else {
            sequence.open(slot);
        }
        barrier.pass().expect("the barrier's connection works");
        sequence.report_readiness();
    }
}

impl Sequence {
    fn new(seed: u64) -> io::Result<Self> {
        let listener = new_socket()?;
        listener.bind(&SocketAddr::from(ANY_PORT).into())?;
        listener.listen(STEPS as i32)?;
        let refuser = new_socket()?;
        refuser.bind(&SocketAddr::from(ANY_PORT).into())?;
        let epoll = epoll::create(epoll::CreateFlags::empty())?;
        Ok(Self {
            rng: Rng::new(seed),
            listener,
            refuser,
            epoll,
            slots: Default::default(),
            is_counter: [false; SLOTS],
        })
    }

    fn open(&mut self, slot: usize) {
        self.is_counter[slot] = false;
        match self.rng.below(13) {
            0 => report(format_args!("socket {slot}"), self.open_socket(slot, |_, _| Ok(()))),
            1 => report(
                format_args!("bind {slot} to the listener's port"),
                self.open_socket(slot, Socket::bind),
            ),
            2..6 => report(format_args!("connect {slot}"), self.open_socket(slot, Socket::connect)),
            6 => report(format_args!("eventfd {slot}"), self.open_counter(slot)),
            7 => report(format_args!("pipe to {slot} from the next slot"), self.open_pipe(slot)),
            _ => report(format_args!("accept {slot}"), self.accept(slot)),
        }
    }

    /// `prepare` gets the new socket and the listener's address.
    fn open_socket(
        &mut self,
        slot: usize,
        prepare: fn(&Socket, &SockAddr) -> io::Result<()>,
    ) -> io::Result<()> {
        prepare(self.slots[slot].insert(new_socket()?), &self.listener.local_addr()?)
    }

    fn open_counter(&mut self, slot: usize) -> io::Result<()> {
        self.slots[slot] = Some(eventfd(0, EventfdFlags::NONBLOCK)?.into());
        self.is_counter[slot] = true;
        Ok(())
    }

    fn open_pipe(&mut self, slot: usize) -> io::Result<()> {
        let (reader, writer) = io::pipe()?;
        rustix::fs::fcntl_setfl(&reader, OFlags::NONBLOCK)?;
        self.slots[slot] = Some(OwnedFd::from(reader).into());
        let next = (slot + 1) % SLOTS;
        self.slots[next] = Some(OwnedFd::from(writer).into());
        self.is_counter[next] = false;
        Ok(())
    }

    fn accept(&mut self, slot: usize) -> io::Result<()> {
        let (socket, _) = self.listener.accept()?;
        socket.set_nonblocking(true)?;
        self.slots[slot].insert(socket).set_tcp_nodelay(true)
    }

    fn use_descriptor(&mut self, slot: usize) {
        let rng = &mut self.rng;
        let socket = self.slots[slot].as_ref().expect("the slot is open");
        let mut bytes = payload(rng);
        // More bytes could fill a pipe, and a larger number could overflow a counter.
        bytes.truncate(600);
        bytes.iter_mut().skip(7).take(1).for_each(|highest| *highest = 0);
        // Kernels disagree about a longer write to a counter.
        if self.is_counter[slot] {
            bytes.truncate(8);
        }
        let len = bytes.len();
        let label = |operation: &str| format!("{operation} {slot} ({len} bytes)");
        let is_listener = |address: SockAddr| self.listener.local_addr().is_ok_and(|own| own == address);
        match rng.below(24) {
            0..5 => report(label("write"), rustix::io::write(socket, &bytes).map_err(Into::into)),
            5..9 => report(label("read"), digest(len, |buffer| Ok(rustix::io::read(socket, buffer)?))),
            9 => {
                let peek = |buffer: &mut [u8]| Ok(recv(socket.as_raw_fd(), buffer, MsgFlags::MSG_PEEK)?);
                report(label("peek"), digest(1 + len, peek));
            }
            10 => report(label("send"), socket.send(&bytes)),
            11 | 12 => {
                let how = pick(rng, &[Shutdown::Read, Shutdown::Write, Shutdown::Write, Shutdown::Both]);
                let result = socket.shutdown(how);
                // Linux remembers a shutdown that has failed, which no program needs.
                if result.is_err() {
                    self.slots[slot] = None;
                }
                report(format_args!("shutdown {slot} {how:?}"), result);
            }
            13 | 14 => {
                let (name, target) = pick(rng, &[("listener", &self.listener), ("refuser", &self.refuser)]);
                let result = target.local_addr().and_then(|address| socket.connect(&address));
                report(format_args!("connect {slot} to the {name}"), result);
            }
            15 => report("bind the listener again", self.listener.bind(&SocketAddr::from(ANY_PORT).into())),
            16 => report(format_args!("accept from {slot}"), socket.accept().map(drop)),
            17 => {
                let error = socket.take_error().map(|error| error.map(|error| error.kind()));
                report(format_args!("error of {slot}"), error);
            }
            18 => report(format_args!("peer of {slot} is the listener"), socket.peer_addr().map(is_listener)),
            19 | 20 => {
                let flags =
                    pick(rng, &[EventFlags::IN, EventFlags::OUT, EventFlags::IN | EventFlags::ONESHOT]);
                let data = EventData::new_u64(slot as u64);
                let (operation, result) = match rng.below(4) {
                    0 => ("modify", epoll::modify(&self.epoll, socket, data, flags)),
                    1 => ("delete", epoll::delete(&self.epoll, socket)),
                    _ => ("add", epoll::add(&self.epoll, socket, data, flags)),
                };
                report(format_args!("epoll {operation} {slot} {flags:?}"), result.map_err(Into::into));
            }
            _ => {
                self.slots[slot] = None;
                println!("close {slot}");
            }
        }
    }

    /// Prints the events of `poll` in hexadecimal, for each slot and for the listener, and then those of `epoll`.
    fn report_readiness(&self) {
        let wanted = PollFlags::IN | PollFlags::OUT | PollFlags::RDHUP;
        let sockets = self.slots.iter().flatten().chain([&self.listener]);
        let mut entries: Vec<PollFd<'_>> = sockets.map(|socket| PollFd::new(socket, wanted)).collect();
        let count = poll(&mut entries, AT_ONCE).expect("the descriptors are open");
        let polled: Vec<u16> = entries.iter().map(|entry| entry.revents().bits()).collect();
        let mut events = Vec::with_capacity(SLOTS);
        epoll::wait(&self.epoll, rustix::buffer::spare_capacity(&mut events), AT_ONCE)
            .expect("the instance is open");
        let mut events: Vec<_> =
            events.into_iter().map(|event| ({ event.data }.u64(), { event.flags }.bits())).collect();
        events.sort_unstable();
        println!("    {count} ready: {polled:x?}, epoll {events:x?}");
    }
}

fn new_socket() -> io::Result<Socket> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM.nonblocking(), None)?;
    socket.set_tcp_nodelay(true)?;
    Ok(socket)
}

/// Waits until all earlier segments, and the answers to them, have arrived. The loopback segments of one processor pass
/// through one queue, so bytes that travel back and forth on another connection arrive after them.
struct Barrier([TcpStream; 2]);

impl Barrier {
    fn new() -> io::Result<Self> {
        let mut processors = CpuSet::new();
        processors.set(sched_getcpu());
        sched_setaffinity(None, &processors)?;
        let listener = TcpListener::bind(ANY_PORT)?;
        let client = TcpStream::connect(listener.local_addr()?)?;
        let (server, _) = listener.accept()?;
        Ok(Self([client, server]))
    }

    fn pass(&mut self) -> io::Result<()> {
        // A handshake has three segments.
        for _ in 0..3 {
            self.0[0].write_all(&[0])?;
            self.0[1].read_exact(&mut [0])?;
            self.0.swap(0, 1);
        }
        Ok(())
    }
}
