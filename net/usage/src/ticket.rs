//! The client and the keys of a request in flight.
//!
//! A ticket copies them, because the node consumes the request. Its buffers are used again for later requests.

use std::ops::Range;

use crate::name::{Client, Kind, Subject, cut};

/// The length at which a ticket cuts a key. The log shows more of a key than a row does.
const KEY_BYTES_MAX: usize = 512;
/// Both branches of a transaction at the default of `--max-txn-ops`. Further operations are not counted.
const OPERATIONS_MAX: usize = 256;
/// The limits of the tickets that are kept for reuse.
const SPARE_TICKETS_MAX: usize = 1024;
const SPARE_BYTES_MAX: usize = 768;

/// What an operation does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Action {
    /// Changes neither keys nor leases.
    #[default]
    Read,
    /// Changes keys.
    Write,
    /// Grants a lease.
    Grant,
    /// Revokes a lease.
    Revoke,
    /// Sends events to a watcher.
    Notify,
}

/// A request, or one operation of a transaction.
#[derive(Clone, Copy, Debug, Default)]
pub struct Operation<'a> {
    /// What the operation does.
    pub action: Action,
    /// What `key` means.
    pub kind: Kind,
    /// The key, or the first key of a range.
    pub key: &'a [u8],
    /// The end of a range, or nothing.
    pub range_end: &'a [u8],
    /// The limit of a range.
    pub limit: i64,
    /// The size of the operation's keys and values.
    pub bytes: u64,
    /// In a transaction: whether the operation belongs to the branch `success`, and its index there.
    pub position: Option<(bool, u16)>,
}

/// The result of an operation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Returned {
    /// The number of returned keys or events.
    pub keys: u64,
    /// The number of keys that were counted or deleted.
    pub visited: u64,
    /// The size of the returned keys and values.
    pub bytes: u64,
    /// Whether the request ended with an error.
    pub has_failed: bool,
}

/// The work for a connection that is charged to its next request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Overhead {
    /// The CPU time of the handshake and of password checks.
    pub cpu_micros: u32,
    /// Whether the request is the first of its connection.
    pub is_new_connection: bool,
}

/// The client and the operations of a request.
#[derive(Clone, Debug, Default)]
pub struct Ticket {
    /// The client, followed by the keys.
    bytes: Vec<u8>,
    client_len: usize,
    port: u16,
    is_private: bool,
    pub(crate) overhead: Overhead,
    /// Each operation without its keys, and their places in `bytes`.
    operations: Vec<(Operation<'static>, [Range<u32>; 2])>,
}

impl Ticket {
    /// Creates a ticket without operations.
    pub fn new(client: Client<'_>) -> Self {
        Tickets::default().take(client)
    }

    /// Adds an operation.
    #[inline]
    pub fn push(&mut self, operation: Operation<'_>) {
        if self.operations.len() < OPERATIONS_MAX {
            let Operation { action, kind, key, range_end, limit, bytes, position } = operation;
            let places = [self.store(key), self.store(range_end)];
            let rest = Operation { action, kind, key: &[], range_end: &[], limit, bytes, position };
            self.operations.push((rest, places));
        }
    }

    /// Keeps the client and the keys out of the tables.
    pub fn make_private(&mut self) {
        self.is_private = true;
    }

    /// Charges the request with work for its connection.
    #[inline]
    pub fn set_overhead(&mut self, overhead: Overhead) {
        self.overhead = overhead;
    }

    /// Returns the client.
    pub fn client(&self) -> Client<'_> {
        Client::read(&self.bytes[..self.client_len], self.port).unwrap_or_default()
    }

    /// Returns the operations in their order.
    #[inline]
    pub fn operations(&self) -> impl Iterator<Item = Operation<'_>> {
        let stored = |place: &Range<u32>| &self.bytes[place.start as usize..place.end as usize];
        self.operations.iter().map(move |(rest, [key, range_end])| Operation {
            key: stored(key),
            range_end: stored(range_end),
            ..*rest
        })
    }

    #[inline]
    pub(crate) fn port(&self) -> u16 {
        if self.is_private { 0 } else { self.port }
    }

    #[inline]
    pub(crate) fn public_client(&self) -> &[u8] {
        if self.is_private { &[] } else { &self.bytes[..self.client_len] }
    }

    #[inline]
    pub(crate) fn public_subject<'a>(&self, operation: &Operation<'a>) -> Subject<'a> {
        match operation.kind {
            _ if self.is_private => Subject::new(Kind::Label, b"protected v2 keys"),
            Kind::Key => Subject::of_range(operation.key, operation.range_end),
            kind => Subject::new(kind, operation.key),
        }
    }

    #[inline]
    fn store(&mut self, key: &[u8]) -> Range<u32> {
        let start = self.bytes.len() as u32;
        self.bytes.extend_from_slice(cut(key, KEY_BYTES_MAX));
        start..self.bytes.len() as u32
    }
}

/// Spare tickets.
#[derive(Debug, Default)]
pub struct Tickets(Vec<Ticket>);

impl Tickets {
    /// Returns a ticket without operations.
    #[inline]
    pub fn take(&mut self, client: Client<'_>) -> Ticket {
        let Ticket { mut bytes, mut operations, .. } = self.0.pop().unwrap_or_default();
        bytes.clear();
        operations.clear();
        client.write(&mut bytes);
        Ticket {
            client_len: bytes.len(),
            bytes,
            port: client.port,
            is_private: false,
            overhead: Overhead::default(),
            operations,
        }
    }

    /// Keeps a ticket for reuse, unless it is large or enough are kept.
    #[inline]
    pub fn give_back(&mut self, ticket: Ticket) {
        let bytes = ticket.bytes.capacity() + ticket.operations.capacity() * size_of::<Operation<'_>>();
        if self.0.len() < SPARE_TICKETS_MAX && bytes <= SPARE_BYTES_MAX {
            self.0.push(ticket);
        }
    }
}
