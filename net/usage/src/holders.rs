//! Finds the client that holds most of a resource, such as connections or watchers.
//!
//! The request path does not maintain these sums. A census walks over what is held, and adds each part to [`Holders`].

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::name::{Client, Subject};
use crate::summary::{Dimension, Summary, Vote};
use crate::ticket::Ticket;

/// The use of a resource, and its largest holder. Members exchange these values.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Holding {
    /// The amount that is in use.
    pub used: u64,
    /// A lower bound of the largest holder's amount; zero if no holder is known.
    pub held: u64,
    /// The encoded holder.
    pub client: Vec<u8>,
    /// The port of a connection with most of the holder's amount, or zero.
    pub port: u16,
    /// The encoded subject for which the holder mainly uses the resource.
    pub subject: Option<Vec<u8>>,
}

impl Holding {
    /// Returns the largest holder.
    pub fn holder(&self) -> Option<Client<'_>> {
        (self.held > 0).then(|| Client::decode(&self.client, self.port))
    }
}

/// The sums of a census. They need memory for each client that holds something, until the census ends.
#[derive(Debug, Default)]
pub struct Holders {
    used: u64,
    by_client: BTreeMap<Vec<u8>, Share>,
    /// The buffer for one name. The event loop takes part of a census, so only a new client allocates.
    name: Vec<u8>,
}

#[derive(Debug, Default)]
struct Share {
    amount: u64,
    port: Vote<u16>,
    subject: Vote<Vec<u8>>,
}

impl Holders {
    /// Adds an amount that a client holds, perhaps for a key or a prefix.
    pub fn add(&mut self, client: Client<'_>, subject: Option<Subject<'_>>, amount: u64) {
        self.used = self.used.saturating_add(amount);
        client.encode_into(&mut self.name);
        let share = match self.by_client.get_mut(&self.name) {
            Some(share) => share,
            None => self.by_client.entry(self.name.clone()).or_default(),
        };
        share.amount = share.amount.saturating_add(amount);
        share.port.merge(Vote { leader: client.port, lead: amount });
        if let Some(subject) = subject {
            subject.encode_into(&mut self.name);
            share.subject.add(&self.name, amount);
        }
    }

    /// Adds one request in flight.
    pub fn add_request(&mut self, ticket: &Ticket) {
        let client = Client::read(ticket.public_client(), ticket.port()).unwrap_or_default();
        let first = ticket.operations().next();
        self.add(client, first.map(|operation| ticket.public_subject(&operation).prefix()), 1);
    }

    /// Adds the largest holder of another census.
    pub fn add_holding(&mut self, holding: &Holding) {
        if let Some(client) = holding.holder() {
            self.add(client, holding.subject.as_deref().map(Subject::decode), holding.held);
        }
    }

    /// Returns the sum, and the client with the largest amount.
    pub fn largest(self) -> Holding {
        let used = self.used;
        let Some((client, share)) = self.by_client.into_iter().max_by_key(|(_, share)| share.amount) else {
            return Holding::default();
        };
        Holding {
            used,
            held: share.amount,
            client,
            port: if share.port.lead > share.amount / 2 { share.port.leader } else { 0 },
            subject: share.subject.winner(share.amount).cloned(),
        }
    }
}

impl Summary {
    /// Returns the total load, and the client with the largest part of it.
    pub fn main_holder(&self, dimension: Dimension) -> Holding {
        let mut holders = Holders::default();
        for row in &self.rows {
            let port = row.main_port();
            if dimension == Dimension::Clients {
                let prefix = row.partner.winner(row.counts.load).map(|prefix| Subject::decode(prefix));
                holders.add(Client::decode(&row.name, port), prefix, row.counts.load);
            } else {
                let client = Client::decode(&row.partner.leader, port);
                holders.add(client, Some(Subject::decode(&row.name)), row.partner.lead);
            }
        }
        Holding { used: self.total.load, ..holders.largest() }
    }
}
