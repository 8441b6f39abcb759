//! The table of descriptors, and the calls that work on any kind of object.

use std::collections::{BTreeMap, VecDeque};

use nix::errno::Errno;
use nix::libc::{self, O_NONBLOCK};

use super::{Caller, FIRST_DESCRIPTOR, Kernel, Kind, Object, Outcome, Return, Trigger, Wait};
use crate::world;

impl Kernel {
    pub(super) fn add_object(&mut self, kind: Kind, flags: i32) -> u64 {
        let id = self.next_id();
        self.objects.insert(id, Object { kind, flags, descriptors: 0, interests: BTreeMap::new() });
        id
    }

    /// Creates an object, and returns its descriptor.
    pub(super) fn open_object(&mut self, caller: Caller, kind: Kind, flags: i32) -> u64 {
        let id = self.add_object(kind, flags);
        self.attach(caller, id)
    }

    /// Gives an object the lowest free descriptor.
    pub(super) fn attach(&mut self, caller: Caller, id: u64) -> u64 {
        let used = self.process(caller.process).descriptors.range(FIRST_DESCRIPTOR..).zip(FIRST_DESCRIPTOR..);
        let descriptor = FIRST_DESCRIPTOR + used.take_while(|((used, _), next)| *used == next).count() as i32;
        self.attach_at(caller.process, descriptor, id);
        descriptor as u64
    }

    pub(super) fn attach_at(&mut self, process: u64, descriptor: i32, id: u64) {
        self.process(process).descriptors.insert(descriptor, id);
        self.object(id).descriptors += 1;
    }

    /// Returns a descriptor's object.
    pub(super) fn resolve(&self, caller: Caller, descriptor: u64) -> Return {
        match descriptor as i32 {
            3..FIRST_DESCRIPTOR => Err(Outcome::Host),
            descriptor => {
                Ok(*self.processes[&caller.process].descriptors.get(&descriptor).ok_or(Errno::EBADF)?)
            }
        }
    }

    pub(super) fn close(&mut self, caller: Caller, descriptor: u64) -> Return {
        self.release(self.resolve(caller, descriptor)?);
        self.process(caller.process).descriptors.remove(&(descriptor as i32));
        Ok(0)
    }

    pub(super) fn release(&mut self, id: u64) {
        let object = self.object(id);
        object.descriptors -= 1;
        if object.descriptors > 0 {
            return;
        }
        object.interests.clear();
        if let Kind::Socket(_) = object.kind {
            return self.close_socket(id);
        }
        match self.objects.remove(&id).map(|object| object.kind) {
            Some(Kind::File(file)) => self.volume.inode(file.inode).opens -= 1,
            Some(Kind::Pipe { peer: Some(other), .. }) => self.change_pipe(other, |_, peer| *peer = None),
            _ => {}
        }
    }

    pub(super) fn pipe(&mut self, caller: Caller, flags: i32, descriptors: u64) -> Return {
        let [first, second] = [self.last_id + 2, self.last_id + 1].map(|peer| {
            let kind = Kind::Pipe { unread: VecDeque::new(), peer: Some(peer) };
            self.open_object(caller, kind, flags & O_NONBLOCK | libc::O_RDWR)
        });
        caller.fill(descriptors, &[second << 32 | first])
    }

    fn change_pipe(&mut self, id: u64, change: impl FnOnce(&mut VecDeque<u8>, &mut Option<u64>)) {
        if let Some(Object { kind: Kind::Pipe { unread, peer }, .. }) = self.objects.get_mut(&id) {
            change(unread, peer);
            self.notify(id);
        }
    }

    /// Appends to the standard input of a process.
    pub(crate) fn feed(&mut self, process: u64, bytes: &[u8]) {
        if let Some(input) = self.processes.get(&process).and_then(|process| process.descriptors.get(&0)) {
            self.change_pipe(*input, |unread, _| unread.extend(bytes));
        }
    }

    pub(super) fn fcntl(&mut self, caller: Caller, descriptor: u64, command: i32, argument: u64) -> Return {
        // The holder of a coverage profile's lock may be stopped, and the host would wait for it forever.
        if command == libc::F_SETLKW && (descriptor as i32) < FIRST_DESCRIPTOR {
            return Ok(0);
        }
        let id = self.resolve(caller, descriptor)?;
        let flags = &mut self.object(id).flags;
        match command {
            libc::F_DUPFD_CLOEXEC => return Ok(self.attach(caller, id)),
            libc::F_GETFL => return Ok(*flags as u64),
            libc::F_SETFL => *flags = *flags & !O_NONBLOCK | argument as i32 & O_NONBLOCK,
            libc::F_GETFD | libc::F_SETFD | libc::F_OFD_GETLK => {}
            libc::F_SETLK | libc::F_OFD_SETLK | libc::F_OFD_SETLKW => {
                let kind = [libc::LOCK_SH, libc::LOCK_EX, libc::LOCK_UN]
                    [caller.memory.int(argument)? as u16 as usize];
                return self.lock(caller, descriptor, 1, kind);
            }
            other => panic!("fcntl command {other} is not simulated"),
        }
        Ok(0)
    }

    pub(super) fn read(&mut self, caller: Caller, descriptor: u64, len: u64, flags: i32) -> Return<Vec<u8>> {
        let id = self.resolve(caller, descriptor)?;
        let result = match &mut self.object(id).kind {
            Kind::File(file) => {
                let offset = file.offset;
                let bytes = self.read_at(caller, descriptor, offset, len)?;
                self.file(caller, descriptor)?.offset += bytes.len() as u64;
                Ok(bytes)
            }
            Kind::Pipe { unread, peer: Some(_) } if unread.is_empty() => Err(Errno::EAGAIN),
            Kind::Pipe { unread, .. } => Ok(unread.drain(..unread.len().min(len as usize)).collect()),
            Kind::Counter(0) => Err(Errno::EAGAIN),
            Kind::Counter(count) => Ok(std::mem::take(count).to_le_bytes().to_vec()),
            Kind::Random => Ok(self.random_bytes(len)),
            Kind::Socket(_) => {
                self.with_connection(id, |connection| connection.read(len, flags & libc::MSG_PEEK != 0))
            }
            Kind::Output(_) | Kind::Epoll(_) => Err(Errno::EINVAL),
        };
        self.wait_if_blocking(id, result)
    }

    pub(super) fn write(&mut self, caller: Caller, descriptor: u64, bytes: Vec<u8>) -> Return {
        let (id, len) = (self.resolve(caller, descriptor)?, bytes.len() as u64);
        world::trace_bytes(&bytes);
        let Object { kind, flags, .. } = self.object(id);
        match *kind {
            Kind::File(_) => {
                let whence = if *flags & libc::O_APPEND == 0 { libc::SEEK_CUR } else { libc::SEEK_END };
                let offset = self.seek(caller, descriptor, 0, whence)?;
                let written = self.write_at(caller, descriptor, offset, &bytes)?;
                self.file(caller, descriptor)?.offset += written;
                return Ok(written);
            }
            Kind::Socket(_) => {
                self.count(caller, &[Trigger::Send])?;
                let result = self.send(id, bytes);
                return self.wait_if_blocking(id, result);
            }
            Kind::Pipe { peer, .. } => {
                self.change_pipe(peer.ok_or(Errno::EPIPE)?, |unread, _| unread.extend(bytes))
            }
            Kind::Output(event) => drop(self.process(caller.process).output.unbounded_send(event(bytes))),
            Kind::Counter(ref mut count) => {
                *count += u64::from_le_bytes(*bytes.first_chunk().ok_or(Errno::EINVAL)?);
                self.notify(id);
            }
            Kind::Random | Kind::Epoll(_) => return Err(Errno::EINVAL.into()),
        }
        Ok(len)
    }

    pub(super) fn wait_if_blocking<T>(&self, id: u64, result: Result<T, Errno>) -> Return<T> {
        match result {
            Err(Errno::EAGAIN) if self.objects[&id].flags & O_NONBLOCK == 0 => {
                Err(Outcome::Blocked(Wait::Object(id)))
            }
            result => Ok(result?),
        }
    }
}
