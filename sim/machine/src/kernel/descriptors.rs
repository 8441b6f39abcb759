//! The table of descriptors, and the calls that work on any kind of object.

use std::collections::{BTreeMap, VecDeque};
use std::io::Write as _;

use nix::errno::Errno;
use nix::libc::{self, O_ACCMODE, O_CLOEXEC, O_NONBLOCK, O_RDONLY, O_RDWR, O_WRONLY};

use super::{Caller, DESCRIPTORS_MAX, Kernel, Kind, Object, OpenFile, Outcome, Return, Trigger, Wait};
use crate::world;

/// The flags that `F_SETFL` changes.
const STATUS_FLAGS: i32 = O_NONBLOCK | libc::O_APPEND;

impl Kernel {
    pub(super) fn add_object(&mut self, kind: Kind, flags: i32) -> u64 {
        let id = self.next_id();
        self.objects.insert(id, Object { kind, flags, descriptors: 0, interests: BTreeMap::new() });
        id
    }

    /// Creates an object, and returns its descriptor.
    pub(super) fn open_object(&mut self, caller: Caller, kind: Kind, flags: i32) -> u64 {
        let id = self.add_object(kind, flags & (O_ACCMODE | STATUS_FLAGS));
        self.attach(caller.process, id, 0, flags)
    }

    /// Gives an object the lowest free descriptor from `lowest` on. Of the flags, only `O_CLOEXEC` counts.
    pub(super) fn attach(&mut self, process: u64, id: u64, lowest: i32, flags: i32) -> u64 {
        self.object(id).descriptors += 1;
        let process = self.process(process);
        let used = process.descriptors.range(lowest..).zip(lowest..);
        let descriptor = lowest + used.take_while(|((used, _), next)| *used == next).count() as i32;
        process.descriptors.insert(descriptor, id);
        if flags & O_CLOEXEC != 0 {
            process.closed_on_exec.insert(descriptor);
        }
        descriptor as u64
    }

    /// Returns a descriptor's object.
    pub(super) fn resolve(&self, caller: Caller, descriptor: u64) -> Return {
        Ok(*self.processes[&caller.process].descriptors.get(&(descriptor as i32)).ok_or(Errno::EBADF)?)
    }

    pub(super) fn duplicate(&mut self, caller: Caller, descriptor: u64, lowest: i32, flags: i32) -> Return {
        let id = self.resolve(caller, descriptor)?;
        if !(0..DESCRIPTORS_MAX).contains(&lowest) {
            return Err(Errno::EINVAL.into());
        }
        Ok(self.attach(caller.process, id, lowest, flags))
    }

    pub(super) fn duplicate_onto(
        &mut self,
        caller: Caller,
        descriptor: u64,
        target: u64,
        flags: i32,
    ) -> Return {
        self.resolve(caller, descriptor)?;
        if descriptor as i32 == target as i32 {
            return Ok(target);
        }
        let _ = self.close(caller, target);
        self.duplicate(caller, descriptor, target as i32, flags)
    }

    pub(super) fn close(&mut self, caller: Caller, descriptor: u64) -> Return {
        self.release(self.resolve(caller, descriptor)?);
        let process = self.process(caller.process);
        process.descriptors.remove(&(descriptor as i32));
        process.closed_on_exec.remove(&(descriptor as i32));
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
            Some(Kind::File(file)) => {
                self.volume.inode(file.inode).opens -= 1;
                self.wake(|wait| wait == Wait::Lock);
            }
            Some(Kind::Pipe { peer: Some(other), .. }) => self.change_pipe(other, |_, peer| *peer = None),
            _ => {}
        }
    }

    /// Creates a pipe or a socket pair, whose ends have the given access modes.
    pub(super) fn pipe(&mut self, caller: Caller, modes: [i32; 2], flags: i32, descriptors: u64) -> Return {
        let end = |peer| Kind::Pipe { unread: VecDeque::new(), peer: Some(peer) };
        let flags = flags & (O_NONBLOCK | O_CLOEXEC);
        let first_id = self.last_id + 1;
        let first = self.open_object(caller, end(first_id + 1), flags | modes[0]);
        let second = self.open_object(caller, end(first_id), flags | modes[1]);
        caller.fill(descriptors, &[second << 32 | first])
    }

    pub(super) fn event_counter(&mut self, caller: Caller, count: u32, flags: i32) -> Return {
        if flags & libc::EFD_SEMAPHORE != 0 {
            return Err(self.refuse("an eventfd with EFD_SEMAPHORE", Errno::EINVAL));
        }
        Ok(self.open_object(caller, Kind::Counter(count.into()), flags | O_RDWR))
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
        let id = self.resolve(caller, descriptor)?;
        let closed_on_exec = &mut self.process(caller.process).closed_on_exec;
        match command {
            libc::F_GETFD => return Ok(closed_on_exec.contains(&(descriptor as i32)).into()),
            libc::F_SETFD if argument as i32 & libc::FD_CLOEXEC == 0 => {
                closed_on_exec.remove(&(descriptor as i32));
            }
            libc::F_SETFD => {
                closed_on_exec.insert(descriptor as i32);
            }
            libc::F_DUPFD => return self.duplicate(caller, descriptor, argument as i32, 0),
            libc::F_DUPFD_CLOEXEC => return self.duplicate(caller, descriptor, argument as i32, O_CLOEXEC),
            libc::F_GETFL => return Ok(self.object(id).flags as u64),
            libc::F_SETFL => {
                let flags = &mut self.object(id).flags;
                *flags = *flags & !STATUS_FLAGS | argument as i32 & STATUS_FLAGS;
            }
            // etcd only tests whether this command exists.
            libc::F_OFD_GETLK => {}
            libc::F_SETLK | libc::F_SETLKW | libc::F_OFD_SETLK | libc::F_OFD_SETLKW => {
                let kinds = [libc::LOCK_SH, libc::LOCK_EX, libc::LOCK_UN];
                let kind = kinds.get(caller.memory.int(argument)? as u16 as usize).ok_or(Errno::EINVAL)?;
                let waits = matches!(command, libc::F_SETLKW | libc::F_OFD_SETLKW);
                return self.lock(caller, descriptor, 1, if waits { *kind } else { kind | libc::LOCK_NB });
            }
            other => return Err(self.refuse(format!("the fcntl command {other}"), Errno::EINVAL)),
        }
        Ok(0)
    }

    pub(super) fn ioctl(&mut self, caller: Caller, descriptor: u64, request: u64, argument: u64) -> Return {
        let id = self.resolve(caller, descriptor)?;
        match request as _ {
            libc::FIOCLEX => self.fcntl(caller, descriptor, libc::F_SETFD, libc::FD_CLOEXEC as u64),
            libc::FIONCLEX => self.fcntl(caller, descriptor, libc::F_SETFD, 0),
            libc::FIONBIO => {
                let flag = if caller.memory.int(argument)? == 0 { 0 } else { O_NONBLOCK };
                let flags = &mut self.object(id).flags;
                *flags = *flags & !O_NONBLOCK | flag;
                Ok(0)
            }
            libc::FIONREAD => {
                let len = match &self.object(id).kind {
                    Kind::Pipe { unread, .. } => unread.len(),
                    Kind::Socket(socket) => socket.connection.unread_len(),
                    _ => return Err(Errno::ENOTTY.into()),
                };
                caller.copy_out(argument, &(len as u32).to_le_bytes()).and(Ok(0))
            }
            _ if matches!(self.objects[&id].kind, Kind::Socket(_) | Kind::OtherSocket(_)) => {
                self.describe_interface(caller, request as u32 as u64, argument)
            }
            _ => Err(Errno::ENOTTY.into()),
        }
    }

    /// Returns a descriptor's object, unless it has the access mode `excluded`.
    pub(super) fn resolve_unless(&self, caller: Caller, descriptor: u64, excluded: i32) -> Return {
        let id = self.resolve(caller, descriptor)?;
        if self.objects[&id].flags & O_ACCMODE == excluded { Err(Errno::EBADF.into()) } else { Ok(id) }
    }

    /// `flags` are those of `recv`.
    pub(super) fn read(&mut self, caller: Caller, descriptor: u64, len: u64, flags: i32) -> Return<Vec<u8>> {
        let id = self.resolve_unless(caller, descriptor, O_WRONLY)?;
        let result = match &mut self.object(id).kind {
            Kind::File(file) => {
                let offset = file.offset;
                let bytes = self.read_at(caller, descriptor, offset, len)?;
                self.file(caller, descriptor)?.offset += bytes.len() as u64;
                Ok(bytes)
            }
            Kind::Host(file) => Ok(file.read(len)?),
            Kind::Pipe { unread, peer: Some(_) } if unread.is_empty() && len > 0 => Err(Errno::EAGAIN),
            Kind::Pipe { unread, .. } if flags & libc::MSG_PEEK != 0 => {
                Ok(unread.iter().take(len as usize).copied().collect())
            }
            Kind::Pipe { unread, .. } => Ok(unread.drain(..unread.len().min(len as usize)).collect()),
            Kind::Counter(_) | Kind::Timer { .. } if len < 8 => Err(Errno::EINVAL),
            Kind::Counter(0) | Kind::Timer { expiries: 0, .. } => Err(Errno::EAGAIN),
            Kind::Counter(count) | Kind::Timer { expiries: count, .. } => {
                Ok(std::mem::take(count).to_le_bytes().to_vec())
            }
            Kind::Null => Ok(Vec::new()),
            Kind::Random => Ok(self.random_bytes(len)),
            Kind::Socket(_) if len == 0 => Ok(Vec::new()),
            Kind::Socket(socket) if socket.remote.is_none() => Err(Errno::ENOTCONN),
            Kind::Socket(_) => self.read_socket(id, len, flags & libc::MSG_PEEK != 0),
            Kind::Output(_) | Kind::Epoll(_) | Kind::OtherSocket(_) => Err(Errno::EINVAL),
        };
        if result == Err(Errno::EAGAIN) && flags & libc::MSG_DONTWAIT == 0 {
            return Err(self.wait_for(caller, id, libc::SO_RCVTIMEO));
        }
        Ok(result?)
    }

    /// Reads into an array of `iovec`s.
    pub(super) fn read_parts(
        &mut self,
        caller: Caller,
        descriptor: u64,
        parts: u64,
        count: u64,
        flags: i32,
    ) -> Return {
        let parts = caller.memory.parts(parts, count)?;
        let bytes = self.read(caller, descriptor, parts.iter().map(|part| part.len as u64).sum(), flags)?;
        caller.memory.scatter(&parts, &bytes)?;
        Ok(bytes.len() as u64)
    }

    /// `flags` are those of `send`.
    pub(super) fn write(&mut self, caller: Caller, descriptor: u64, bytes: Vec<u8>, flags: i32) -> Return {
        let id = self.resolve_unless(caller, descriptor, O_RDONLY)?;
        let len = bytes.len() as u64;
        // A coverage profile is shared with other runs.
        if let Kind::Host(profile) = &mut self.object(id).kind {
            profile.file.write_all(&bytes)?;
            return Ok(len);
        }
        world::trace_bytes(&bytes);
        let object = self.object(id);
        match object.kind {
            Kind::File(OpenFile { offset, .. }) => {
                let offset = self.write_offset(caller, descriptor, offset)?;
                let written = self.write_at(caller, descriptor, offset, &bytes)?;
                if written > 0 {
                    self.file(caller, descriptor)?.offset = offset + written;
                }
                return Ok(written);
            }
            Kind::Socket(_) => {
                self.count(caller, &[Trigger::Send])?;
                let result = self.send(id, bytes);
                if result == Err(Errno::EAGAIN) && flags & libc::MSG_DONTWAIT == 0 {
                    return Err(self.wait_for(caller, id, libc::SO_SNDTIMEO));
                }
                return Ok(result?);
            }
            Kind::Pipe { .. } if bytes.is_empty() => {}
            Kind::Pipe { peer, .. } => {
                self.change_pipe(peer.ok_or(Errno::EPIPE)?, |unread, _| unread.extend(bytes))
            }
            Kind::Output(event) => drop(self.process(caller.process).output.unbounded_send(event(bytes))),
            Kind::Counter(ref mut count) => {
                *count = count.saturating_add(u64::from_le_bytes(*bytes.first_chunk().ok_or(Errno::EINVAL)?));
                self.notify(id);
            }
            Kind::Null | Kind::Random => {}
            Kind::Host(_) | Kind::Epoll(_) | Kind::OtherSocket(_) | Kind::Timer { .. } => {
                return Err(Errno::EINVAL.into());
            }
        }
        Ok(len)
    }

    /// Blocks a call on an object that is not ready. The call fails with EAGAIN if the object has `O_NONBLOCK`, or after
    /// the timeout in the socket's `option`.
    pub(super) fn wait_for(&mut self, caller: Caller, id: u64, option: i32) -> Outcome {
        let object = &self.objects[&id];
        let timeout = match &object.kind {
            _ if object.flags & O_NONBLOCK != 0 => Some(0),
            Kind::Socket(socket) => socket.timeout(option),
            _ => None,
        };
        self.block(caller, Wait::Object(id), timeout).err().unwrap_or(Errno::EAGAIN.into())
    }
}
