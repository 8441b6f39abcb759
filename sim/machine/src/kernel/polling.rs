//! The readiness of objects, for `epoll`, `poll` and `select`.

use nix::errno::Errno;
use nix::libc::{self, EPOLLERR, EPOLLHUP, EPOLLIN, EPOLLOUT, EPOLLRDHUP};

use super::{Caller, DESCRIPTORS_MAX, Kernel, Kind, Object, Return, Wait};

/// The size of an `epoll_event`.
const EVENT_BYTES: usize = 12;

impl Kernel {
    /// Returns those of the `wanted` events that hold.
    fn events(&self, object: &Object, wanted: i32) -> i32 {
        let when = |holds: bool, events: i32| if holds { events } else { 0 };
        let events = match &object.kind {
            Kind::File(_) | Kind::Host(_) | Kind::Null | Kind::Random => EPOLLIN | EPOLLOUT,
            Kind::Output(_) => EPOLLOUT,
            Kind::Epoll(_) => 0,
            Kind::OtherSocket(socket) => when(!socket.unread.is_empty(), EPOLLIN) | EPOLLOUT,
            Kind::Timer { expiries, .. } => when(*expiries > 0, EPOLLIN),
            Kind::Counter(count) => when(*count > 0, EPOLLIN) | EPOLLOUT,
            Kind::Pipe { unread, peer } => {
                let (always, without_peer) = match object.flags & libc::O_ACCMODE {
                    libc::O_RDONLY => (0, EPOLLHUP),
                    libc::O_WRONLY => (EPOLLOUT, EPOLLERR),
                    _ => (EPOLLOUT, EPOLLIN | EPOLLRDHUP | EPOLLHUP),
                };
                always | when(!unread.is_empty(), EPOLLIN) | when(peer.is_none(), without_peer)
            }
            Kind::Socket(socket) => match (&socket.backlog, socket.remote) {
                (Some(backlog), _) => when(!backlog.is_empty(), EPOLLIN),
                (None, None) => EPOLLOUT | EPOLLHUP,
                (None, Some(_)) => {
                    let connection = &socket.connection;
                    when(connection.unread_len() > 0, EPOLLIN)
                        | when(
                            connection.room(self.conditions.window) > 0 || connection.is_write_over(),
                            EPOLLOUT,
                        )
                        | when(connection.is_read_over(), EPOLLIN | EPOLLRDHUP)
                        | when(connection.is_read_over() && connection.is_write_over(), EPOLLHUP)
                        | when(connection.error.is_some(), EPOLLERR)
                }
            },
        };
        events & wanted
    }

    /// Wakes the threads that wait for a change of the object.
    pub(super) fn notify(&mut self, id: u64) {
        if let Some(waker) = self.stream_wakers.remove(&id) {
            waker.wake();
        }
        let mut changed: Vec<u64> =
            self.objects.get(&id).iter().flat_map(|object| object.interests.keys()).copied().collect();
        for epoll in &changed {
            if let Some(Object { kind: Kind::Epoll(ready), .. }) = self.objects.get_mut(epoll) {
                ready.insert(id);
            }
        }
        changed.push(id);
        self.wake(|wait| {
            wait == Wait::AnyObject || matches!(wait, Wait::Object(id) if changed.contains(&id))
        });
    }

    pub(super) fn epoll_ctl(
        &mut self,
        caller: Caller,
        epoll: u64,
        operation: i32,
        descriptor: u64,
        event: u64,
    ) -> Return {
        let (epoll, id) = (self.resolve(caller, epoll)?, self.resolve(caller, descriptor)?);
        let object = self.object(id);
        match (&object.kind, operation, object.interests.contains_key(&epoll)) {
            (Kind::File(_) | Kind::Host(_) | Kind::Null, ..) => return Err(Errno::EPERM.into()),
            (Kind::Epoll(_), ..) => {
                return Err(self.refuse("an epoll instance within another", Errno::EPERM));
            }
            (_, libc::EPOLL_CTL_ADD, true) => return Err(Errno::EEXIST.into()),
            (_, libc::EPOLL_CTL_MOD | libc::EPOLL_CTL_DEL, false) => return Err(Errno::ENOENT.into()),
            (_, libc::EPOLL_CTL_DEL, true) => drop(object.interests.remove(&epoll)),
            _ => {
                let wanted = caller.memory.int(event)? | EPOLLERR | EPOLLHUP;
                let [data] = caller.memory.words(event + 4)?;
                object.interests.insert(epoll, (wanted, data));
                self.notify(id);
            }
        }
        Ok(0)
    }

    pub(super) fn epoll_wait(
        &mut self,
        caller: Caller,
        epoll: u64,
        buffer: u64,
        max: u32,
        timeout: Option<u64>,
    ) -> Return {
        self.thread(caller.thread).polls = true;
        let epoll = self.resolve(caller, epoll)?;
        let Kind::Epoll(ready) = &mut self.object(epoll).kind else { return Err(Errno::EINVAL.into()) };
        let mut ready = std::mem::take(ready);
        let mut found = Vec::new();
        ready.retain(|id| {
            let Some(object) = self.objects.get(id) else { return false };
            let Some((wanted, data)) = object.interests.get(&epoll) else { return false };
            match self.events(object, *wanted) {
                0 => false,
                _ if found.len() == EVENT_BYTES * max as usize => true,
                events => {
                    found.extend(events.to_le_bytes().into_iter().chain(data.to_le_bytes()));
                    let keeps = wanted & (libc::EPOLLET | libc::EPOLLONESHOT) == 0;
                    if wanted & libc::EPOLLONESHOT != 0 {
                        let disarmed = (0, *data);
                        self.object(*id).interests.insert(epoll, disarmed);
                    }
                    keeps
                }
            }
        });
        self.object(epoll).kind = Kind::Epoll(ready);
        if found.is_empty() {
            return self.block(caller, Wait::Object(epoll), timeout);
        }
        Ok(caller.copy_out(buffer, &found)? / EVENT_BYTES as u64)
    }

    pub(super) fn poll(&mut self, caller: Caller, entries: u64, count: u64, timeout: Option<u64>) -> Return {
        let mut ready = 0;
        for address in (0..count).map(|at| entries + 8 * at) {
            let [entry] = caller.memory.words(address)?;
            let wanted = i32::from((entry >> 32) as u16) | EPOLLERR | EPOLLHUP;
            let events = match self.resolve(caller, entry) {
                Ok(id) => self.events(&self.objects[&id], wanted),
                Err(_) if (entry as i32) < 0 => 0,
                Err(_) => libc::POLLNVAL.into(),
            };
            caller.copy_out(address + 6, &(events as u16).to_le_bytes())?;
            ready += u64::from(events != 0);
        }
        if ready == 0 { self.block(caller, Wait::AnyObject, timeout) } else { Ok(ready) }
    }

    /// `sets` has the addresses of the sets of readers, of writers, and of sockets with urgent data, which never arrives.
    pub(super) fn select(
        &mut self,
        caller: Caller,
        count: u64,
        sets: [u64; 3],
        timeout: Option<u64>,
    ) -> Return {
        let count = u64::try_from((count as i32).min(DESCRIPTORS_MAX)).map_err(|_| Errno::EINVAL)?;
        let mut ready = 0;
        let mut results = Vec::new();
        for (address, wanted) in sets.into_iter().zip([EPOLLIN | EPOLLHUP | EPOLLERR, EPOLLOUT | EPOLLERR, 0])
        {
            if address == 0 {
                continue;
            }
            let asked = caller.memory.read(address, count.div_ceil(8))?;
            let mut found = vec![0; asked.len()];
            for descriptor in 0..count {
                let at = descriptor as usize / 8;
                let bit = 1 << (descriptor % 8);
                if asked[at] & bit != 0
                    && self.events(&self.objects[&self.resolve(caller, descriptor)?], wanted) != 0
                {
                    found[at] |= bit;
                    ready += 1;
                }
            }
            results.push((address, found));
        }
        // The sets are read again after each wait, so they must not change before the call ends.
        if ready == 0 {
            self.block(caller, Wait::AnyObject, timeout)?;
        }
        for (address, found) in results {
            caller.copy_out(address, &found)?;
        }
        Ok(ready)
    }
}
