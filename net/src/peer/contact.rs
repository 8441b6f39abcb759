//! Tracks the connections with each peer, to distinguish a dead process from a lost message.
//!
//! When a process dies, all its connections close at once and its port refuses new connections. Anything
//! less, such as a failure in one direction or a successful reconnect, does not count.
//!
//! Invariant: a peer is reported as lost at most once between two connections to it.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard};

use cairn_core::types::MemberId;
use tokio::sync::Notify;
use tonic::metadata::AsciiMetadataValue;

/// The state of our outgoing connection to a peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Outgoing {
    /// There has been no connection since the peer was last lost.
    #[default]
    None,
    Open,
    /// The connection broke, and no reconnect has been attempted yet.
    Broken,
    /// The connection broke, and the reconnect failed.
    Refused,
}

#[derive(Debug, Default)]
struct Contact {
    outgoing: Outgoing,
    /// The number of open streams from the peer to us.
    incoming: u32,
    /// Whether the peer's last stream came over a connection that we have lent.
    is_borrowing: bool,
    /// Set by each batch from the peer.
    was_heard: Arc<AtomicBool>,
    /// The ticket that the peer has sent with its last stream.
    ticket: Option<AsciiMetadataValue>,
    /// Notifies the task that is waiting to redial the peer that the peer is back.
    redial_signal: Arc<Notify>,
}

/// The connection state of all peers.
#[derive(Debug, Default)]
pub(super) struct Contacts(Mutex<BTreeMap<MemberId, Contact>>);

impl Contacts {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<MemberId, Contact>> {
        self.0.lock().expect("no code panics while it holds the contacts")
    }

    /// Records that our connection is open.
    pub(super) fn opened(&self, id: MemberId) {
        self.lock().entry(id).or_default().outgoing = Outgoing::Open;
    }

    /// Records that our connection broke.
    pub(super) fn broke(&self, id: MemberId) {
        let mut peers = self.lock();
        let contact = peers.entry(id).or_default();
        if contact.outgoing == Outgoing::Open {
            contact.outgoing = Outgoing::Broken;
        }
    }

    /// Records a failed connection attempt. Returns true if the peer is now lost.
    pub(super) fn record_refusal(&self, id: MemberId) -> bool {
        let mut peers = self.lock();
        let contact = peers.entry(id).or_default();
        if contact.outgoing == Outgoing::Broken {
            contact.outgoing = Outgoing::Refused;
        }
        contact.take_loss()
    }

    /// Records that the peer opened a stream to us.
    pub(super) fn record_incoming(&self, id: MemberId) {
        let mut peers = self.lock();
        let contact = peers.entry(id).or_default();
        contact.incoming += 1;
        contact.redial_signal.notify_one();
    }

    /// Records what the peer has announced with a new stream.
    pub(super) fn describe(&self, id: MemberId, is_borrowing: bool, ticket: Option<AsciiMetadataValue>) {
        let mut peers = self.lock();
        let contact = peers.entry(id).or_default();
        contact.is_borrowing = is_borrowing;
        // A trial on a lent connection must not cost the ticket of a working session.
        if ticket.is_some() || !is_borrowing {
            contact.ticket = ticket;
        }
    }

    /// Returns the flag that each batch from the peer sets.
    pub(super) fn was_heard(&self, id: MemberId) -> Arc<AtomicBool> {
        self.lock().entry(id).or_default().was_heard.clone()
    }

    /// Returns the ticket for passing requests on to the peer.
    pub(super) fn ticket(&self, id: MemberId) -> Option<AsciiMetadataValue> {
        self.lock().get(&id)?.ticket.clone()
    }

    /// Returns whether the peer has no stream to us that it has dialled itself.
    pub(super) fn needs_spare(&self, id: MemberId) -> bool {
        self.lock().get(&id).is_none_or(|contact| contact.incoming == 0 || contact.is_borrowing)
    }

    /// Returns whether the peer has an open stream to us.
    pub(super) fn dials_us(&self, id: MemberId) -> bool {
        self.lock().get(&id).is_some_and(|contact| contact.incoming > 0)
    }

    /// Returns the signal that fires when the peer opens a stream to us.
    pub(super) fn redial_signal(&self, id: MemberId) -> Arc<Notify> {
        self.lock().entry(id).or_default().redial_signal.clone()
    }

    /// Records that a stream from the peer ended. Returns true if the peer is now lost.
    pub(super) fn ended(&self, id: MemberId) -> bool {
        let mut peers = self.lock();
        let contact = peers.entry(id).or_default();
        contact.incoming = contact.incoming.saturating_sub(1);
        contact.take_loss()
    }
}

impl Contact {
    fn take_loss(&mut self) -> bool {
        let lost = self.outgoing == Outgoing::Refused && self.incoming == 0;
        if lost {
            self.outgoing = Outgoing::None;
        }
        lost
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_is_lost_once_and_only_when_all_connections_fail() {
        let contacts = Contacts::default();
        assert!(!contacts.record_refusal(MemberId(1)), "the peer was never connected");
        contacts.opened(MemberId(1));
        contacts.record_incoming(MemberId(1));
        contacts.record_incoming(MemberId(1));
        contacts.broke(MemberId(1));
        assert!(!contacts.record_refusal(MemberId(1)), "the peer's streams are open");
        assert!(!contacts.ended(MemberId(1)));
        assert!(contacts.ended(MemberId(1)));
        assert!(!contacts.record_refusal(MemberId(1)), "the loss was already reported");

        contacts.opened(MemberId(1));
        contacts.broke(MemberId(1));
        contacts.opened(MemberId(1));
        assert!(!contacts.record_refusal(MemberId(1)), "the reconnect succeeded");
        contacts.record_incoming(MemberId(1));
        assert!(!contacts.ended(MemberId(1)), "our connection is still open");
        contacts.broke(MemberId(1));
        assert!(contacts.record_refusal(MemberId(1)));
    }
}
