//! The readiness of objects, for `epoll` and `poll`.

use nix::errno::Errno;
use nix::libc::{self, EPOLLERR, EPOLLHUP, EPOLLIN, EPOLLOUT, EPOLLRDHUP};

use super::{Caller, Kernel, Kind, Object, Return, Wait};

/// The size of an `epoll_event`.
const EVENT_BYTES: usize = 12;

impl Kernel {
    /// Returns those of the `wanted` events that hold, and any error.
    fn events(&self, object: &Object, wanted: i32) -> i32 {
        let (is_readable, is_writable, has_ended, has_failed) = match &object.kind {
            Kind::File(_) | Kind::Random => (true, true, false, false),
            Kind::Output(_) | Kind::Epoll(_) => (false, true, false, false),
            Kind::Counter(count) => (*count > 0, true, false, false),
            Kind::Pipe { unread, peer } => (!unread.is_empty(), true, peer.is_none(), false),
            Kind::Socket(socket) => (
                socket.connection.has_unread() || !socket.backlog.is_empty(),
                socket.remote.is_some() && socket.connection.room(self.conditions.window) > 0,
                socket.connection.has_ended,
                socket.connection.error.is_some(),
            ),
        };
        let events = [
            (is_readable, EPOLLIN),
            (is_writable, EPOLLOUT),
            (has_ended, EPOLLIN | EPOLLRDHUP),
            (has_failed, EPOLLIN | EPOLLRDHUP | EPOLLOUT | EPOLLERR | EPOLLHUP),
        ];
        events.iter().filter(|(holds, _)| *holds).fold(0, |all, (_, events)| all | events)
            & (wanted | EPOLLERR | EPOLLHUP)
    }

    /// Wakes the threads that wait for a change of the object.
    pub(super) fn notify(&mut self, id: u64) {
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
        if let Kind::File(_) = object.kind {
            return Err(Errno::EPERM.into());
        } else if operation == libc::EPOLL_CTL_DEL {
            object.interests.remove(&epoll).ok_or(Errno::ENOENT)?;
        } else {
            let [data] = caller.memory.words(event + 4)?;
            object.interests.insert(epoll, (caller.memory.int(event)?, data));
            self.notify(id);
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
        let epoll = self.resolve(caller, epoll)?;
        let Kind::Epoll(ready) = &mut self.object(epoll).kind else { return Err(Errno::EINVAL.into()) };
        let (mut ready, mut found) = (std::mem::take(ready), Vec::new());
        ready.retain(|id| {
            let Some(object) = self.objects.get(id) else { return false };
            let Some((wanted, data)) = object.interests.get(&epoll) else { return false };
            match self.events(object, *wanted) {
                0 => false,
                _ if found.len() == EVENT_BYTES * max as usize => true,
                events => {
                    found.extend(events.to_le_bytes().into_iter().chain(data.to_le_bytes()));
                    wanted & libc::EPOLLET == 0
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
            let events =
                self.events(&self.objects[&self.resolve(caller, entry)?], i32::from((entry >> 32) as u16));
            caller.copy_out(address + 6, &(events as u16).to_le_bytes())?;
            ready += u64::from(events != 0);
        }
        if ready == 0 { self.block(caller, Wait::AnyObject, timeout) } else { Ok(ready) }
    }
}
