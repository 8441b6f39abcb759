//! One end of a TCP connection: ordering, retransmission, flow control and keep-alives, with Linux's timeouts.
//!
//! Segments are numbered instead of bytes, and there is no congestion control.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use cairn_sim::time::{MS, SECOND};
use nix::errno::Errno;

const SYN_TIMEOUT: u64 = SECOND;
const TIMEOUT: u64 = 200 * MS;
const TIMEOUT_MAX: u64 = 120 * SECOND;
/// A connection fails after this time without an acknowledgement.
const ACK_TIMEOUT: u64 = 900 * SECOND;
/// An attempt to connect fails after this time.
const CONNECT_TIMEOUT: u64 = 127 * SECOND;
/// A closed socket waits this long for the end of its peer's stream.
const FIN_TIMEOUT: u64 = 60 * SECOND;
/// A reader announces free space in steps of this size. It must be smaller than any window.
const UPDATE_BYTES: u64 = 2048;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Data {
    Syn,
    /// A probe has no bytes.
    Bytes(Bytes),
    Fin,
}

#[derive(Clone, Debug)]
pub(crate) enum Segment {
    Reset,
    Normal {
        data: Option<(u64, Data)>,
        /// The number of segments that the sender has received in order.
        ack: u64,
        /// The number of bytes that the sender's program has read.
        consumed: u64,
    },
}

#[derive(Debug, Default)]
pub(crate) struct Connection {
    pub(crate) outbox: Vec<Segment>,
    /// The error that no call has reported yet.
    pub(crate) error: Option<Errno>,
    /// The idle time before a probe.
    pub(crate) keep_alive: Option<u64>,
    /// Whether all segments that this end sends are lost.
    pub(crate) is_silenced: bool,
    /// Whether a reset or a timeout has ended the connection.
    pub(crate) is_broken: bool,
    /// Whether the program has shut down its reading side.
    pub(crate) is_deaf: bool,
    /// Whether the peer has ended its stream.
    has_ended: bool,
    /// Whether the program has ended its stream.
    is_shut_down: bool,
    /// Whether the last write found the window full.
    is_blocked: bool,
    unacked: VecDeque<Data>,
    acked: u64,
    written: u64,
    peer_consumed: u64,
    timeout: u64,
    retransmit_at: u64,
    /// When the peer last responded, or the wait for a response began.
    active_at: u64,
    out_of_order: BTreeMap<u64, Data>,
    received: u64,
    unread: VecDeque<u8>,
    consumed: u64,
    announced: u64,
}

impl Connection {
    pub(crate) fn connect(&mut self, now: u64) {
        self.queue(now, Data::Syn);
    }

    pub(crate) fn is_connecting(&self) -> bool {
        !self.is_broken && self.unacked.front() == Some(&Data::Syn)
    }

    pub(crate) fn unread_len(&self) -> usize {
        self.unread.len()
    }

    pub(crate) fn is_read_over(&self) -> bool {
        self.is_broken || self.has_ended || self.is_deaf
    }

    pub(crate) fn is_write_over(&self) -> bool {
        self.is_broken || self.is_shut_down
    }

    /// Returns whether no data can travel in either direction.
    pub(crate) fn is_finished(&self) -> bool {
        self.is_broken || self.has_ended && self.is_shut_down
    }

    /// Returns whether a closed socket has nothing more to send or to wait for.
    pub(crate) fn is_settled(&self, now: u64) -> bool {
        self.unacked.is_empty() && (self.has_ended || now >= self.active_at + FIN_TIMEOUT)
    }

    /// Returns the number of bytes that a write would accept.
    pub(crate) fn room(&self, window: u64) -> u64 {
        if self.is_connecting() { 0 } else { window.saturating_sub(self.written - self.peer_consumed) }
    }

    /// Accepts bytes, and sends them in segments of `segment_bytes`.
    pub(crate) fn write(
        &mut self,
        now: u64,
        mut bytes: Bytes,
        window: u64,
        segment_bytes: usize,
    ) -> Result<u64, Errno> {
        if self.is_write_over() {
            return Err(self.error.take().unwrap_or(Errno::EPIPE));
        }
        let len = self.room(window).min(bytes.len() as u64);
        self.is_blocked = len < bytes.len() as u64;
        bytes.truncate(len as usize);
        while !bytes.is_empty() {
            self.queue(now, Data::Bytes(bytes.split_to(segment_bytes.min(bytes.len()))));
        }
        self.written += len;
        if len == 0 && self.is_blocked { Err(Errno::EAGAIN) } else { Ok(len) }
    }

    pub(crate) fn read(&mut self, len: u64, peek: bool) -> Result<Vec<u8>, Errno> {
        if self.unread.is_empty() && !self.has_ended {
            if let Some(error) = self.error.take() {
                return Err(error);
            }
            if !self.is_read_over() {
                return Err(Errno::EAGAIN);
            }
        }
        let mut bytes = Vec::new();
        for part in <[&[u8]; 2]>::from(self.unread.as_slices()) {
            bytes.extend_from_slice(&part[..part.len().min(len as usize - bytes.len())]);
        }
        if !peek {
            self.unread.drain(..bytes.len());
            self.consumed += bytes.len() as u64;
        }
        if self.consumed >= self.announced + UPDATE_BYTES && !self.is_broken && !self.has_ended {
            self.send(None);
        }
        Ok(bytes)
    }

    pub(crate) fn shut_down(&mut self, now: u64) {
        if self.is_connecting() {
            self.fail(Errno::ECONNRESET);
        } else if !self.is_write_over() {
            self.is_shut_down = true;
            self.queue(now, Data::Fin);
        }
    }

    pub(crate) fn reset(&mut self) {
        if !self.is_broken {
            self.fail(Errno::ECONNRESET);
            self.outbox.push(Segment::Reset);
        }
    }

    fn fail(&mut self, error: Errno) {
        self.is_broken = true;
        self.error = Some(error);
    }

    fn receive_reset(&mut self) {
        if self.is_connecting() {
            self.fail(Errno::ECONNREFUSED);
        } else if !self.has_ended {
            self.fail(Errno::ECONNRESET);
        } else if !self.is_shut_down {
            self.fail(Errno::EPIPE);
        } else {
            // Both streams have ended, so the peer may have forgotten the connection.
            self.is_broken = true;
        }
    }

    /// Returns whether the program must be woken.
    pub(crate) fn receive(&mut self, now: u64, segment: Segment, window: u64) -> bool {
        let before = (self.is_connecting(), self.is_blocked, self.unread.len(), self.has_ended);
        let Segment::Normal { data, ack, consumed } = segment else {
            self.receive_reset();
            return true;
        };
        // Such a segment belongs to an earlier connection between the same ports.
        if ack > self.acked + self.unacked.len() as u64 || consumed > self.written {
            self.reset();
            return true;
        }
        if ack > self.acked {
            self.unacked.drain(..(ack - self.acked) as usize);
            (self.acked, self.timeout, self.retransmit_at) = (ack, TIMEOUT, now + TIMEOUT);
        }
        (self.active_at, self.peer_consumed) = (now, self.peer_consumed.max(consumed));
        self.is_blocked &= self.room(window) == 0;
        if data.is_some() {
            self.out_of_order.extend(data.filter(|(number, _)| *number >= self.received));
            while let Some(data) = self.out_of_order.remove(&self.received) {
                self.received += 1;
                match data {
                    Data::Syn => {}
                    Data::Bytes(bytes) if self.is_deaf && self.is_shut_down && !bytes.is_empty() => {
                        self.reset();
                        return true;
                    }
                    Data::Bytes(bytes) => self.unread.extend(&bytes[..]),
                    Data::Fin => self.has_ended = true,
                }
            }
            self.send(None);
        }
        before != (self.is_connecting(), self.is_blocked, self.unread.len(), self.has_ended)
    }

    /// Sends the retransmissions and probes that are due.
    pub(crate) fn tick(&mut self, now: u64) {
        if self.unacked.is_empty() {
            let idle_max = if self.is_blocked { Some(TIMEOUT) } else { self.keep_alive };
            if idle_max.is_some_and(|idle| now >= self.active_at + idle) {
                self.queue(now, Data::Bytes(Bytes::new()));
            }
        } else if now >= self.active_at + if self.is_connecting() { CONNECT_TIMEOUT } else { ACK_TIMEOUT } {
            self.fail(Errno::ETIMEDOUT);
        } else if now >= self.retransmit_at {
            self.timeout = TIMEOUT_MAX.min(2 * self.timeout);
            self.retransmit_at = now + self.timeout;
            (self.acked..).zip(self.unacked.clone()).for_each(|data| self.send(Some(data)));
        }
    }

    fn queue(&mut self, now: u64, data: Data) {
        if self.unacked.is_empty() {
            self.timeout = if data == Data::Syn { SYN_TIMEOUT } else { TIMEOUT };
            (self.active_at, self.retransmit_at) = (now, now + self.timeout);
        }
        self.send(Some((self.acked + self.unacked.len() as u64, data.clone())));
        self.unacked.push_back(data);
    }

    fn send(&mut self, data: Option<(u64, Data)>) {
        self.announced = self.consumed;
        self.outbox.push(Segment::Normal { data, ack: self.received, consumed: self.consumed });
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::rng::Rng;

    use super::*;

    #[test]
    fn a_stream_survives_loss_and_reordering_and_respects_the_window() {
        const WINDOW: u64 = 4096;
        for seed in 0..50 {
            let rng = &mut Rng::new(seed);
            let sent: Bytes = (0..30_000).map(|_| rng.next_u64() as u8).collect();
            let (mut ends, mut wire, mut read) = (<[Connection; 2]>::default(), Vec::new(), Vec::new());
            ends[0].connect(0);
            for now in (0..20_000).map(|step| step * 10 * MS) {
                match sent.slice(ends[0].written as usize..) {
                    rest if rest.is_empty() => ends[0].shut_down(now),
                    rest => drop(ends[0].write(now, rest, WINDOW, 700)),
                }
                for (from, end) in ends.iter_mut().enumerate() {
                    end.tick(now);
                    wire.extend(
                        end.outbox.drain(..).filter(|_| rng.chance(9, 10)).map(|segment| (1 - from, segment)),
                    );
                }
                if !wire.is_empty() {
                    let (to, segment) = wire.swap_remove(rng.below(wire.len() as u64) as usize);
                    ends[to].receive(now, segment, WINDOW);
                }
                assert!(ends[1].unread.len() as u64 <= WINDOW);
                read.extend(ends[1].read(rng.below(100), false).unwrap_or_default());
            }
            assert!(read == sent && ends[1].has_ended, "seed {seed}");
        }
    }
}
