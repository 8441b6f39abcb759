//! Collects the counts of all members over the peer connections.
//!
//! The peer port has no users, and any caller can claim to be a member. A member therefore never returns its counts to the
//! caller. It sends them in a call of its own, to the member that the caller has named. That member accepts them only under the
//! random number of a question that it has open for an admitted client.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use cairn_core::node::Status;
use cairn_core::types::MemberId;
use cairn_diagnosis::Resource;
use cairn_net::admit::auth::Authenticator;
use cairn_net::respond::meter::Meter;
use cairn_usage::{Dimension, Holding, Order, PERIOD, Rates, Summary};
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use crate::census::{Census, Measured};
use crate::driver::{Event, Inbox, Peers, WatcherRow, peer_calls};
use crate::log::hex;

/// The number of rows that a member contributes.
pub(super) const ROWS_MAX: usize = 100;
/// How long a report waits for a member.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(3);

/// The time over which the load is added up to find the holder of the CPU.
const CPU_WINDOW: Duration = Duration::from_secs(20);
/// Members that were started together differ by this many seconds at most.
const START_SPREAD_MAX: f64 = 5.0;

/// What to collect.
#[derive(Clone, Copy, Deserialize, Serialize)]
pub(super) struct Question {
    /// `None` asks for the watchers. [`Dimension::Writers`] is asked for with `writers`.
    pub(super) dimension: Option<Dimension>,
    pub(super) sort: Order,
    pub(super) seconds: u64,
    pub(super) rates: bool,
    /// Asks for the writers instead of the prefixes.
    #[serde(default)]
    pub(super) writers: bool,
    /// Also asks for a census.
    #[serde(default)]
    pub(super) resources: bool,
}

/// The counts of one member or of several.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct MemberCounts {
    pub(super) summary: Summary,
    pub(super) watchers: Vec<WatcherRow>,
    /// Newest first.
    pub(super) rates: Vec<Rates>,
    /// Whether `summary` has the writers.
    has_writers: bool,
    resources: Vec<Measured>,
}

/// The sorted counts of the cluster.
#[derive(Default)]
pub(super) struct Gathered {
    pub(super) counts: MemberCounts,
    /// Each with the name of its member.
    pub(super) resources: Vec<(String, Measured)>,
    pub(super) members: Vec<Contributor>,
}

#[derive(Serialize)]
pub(super) struct Contributor {
    id: String,
    name: String,
    /// Why the member's counts are missing.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    /// The time that the member's counts cover.
    #[serde(skip_serializing_if = "Option::is_none")]
    seconds: Option<f64>,
    /// Whether the member has started within the time that the report covers.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    partial: bool,
}

/// The JSON body of a call between members.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
enum Message {
    Ask { number: u64, question: Question, has_auth: bool },
    Answer { number: u64, counts: MemberCounts },
}

/// Why a member's counts are missing.
#[derive(Debug, thiserror::Error)]
enum Missing {
    #[error("it runs etcd")]
    Etcd,
    #[error("it does not respond")]
    Silent,
    #[error("{0}")]
    Declined(String),
}

/// This member's counts, and its access to those of its peers.
pub(crate) struct Gatherer {
    pub(crate) census: Arc<Census>,
    meter: Arc<Meter>,
    inbox: Inbox,
    peers: Arc<Peers>,
    status: watch::Receiver<Status>,
    auth: Arc<Authenticator>,
    started: Instant,
    /// The open questions by their number. Each has a client's request in flight.
    open: Mutex<HashMap<u64, oneshot::Sender<MemberCounts>>>,
}

impl Gatherer {
    pub(crate) fn new(
        census: Arc<Census>,
        meter: Arc<Meter>,
        inbox: Inbox,
        peers: Arc<Peers>,
        status: watch::Receiver<Status>,
        auth: Arc<Authenticator>,
    ) -> Self {
        Self { census, meter, inbox, peers, status, auth, started: Instant::now(), open: Mutex::default() }
    }

    /// Ends each period of the counts, until the future is dropped.
    pub(crate) async fn end_periods(self: Arc<Self>) {
        // The interval makes up for missed ticks, so the position of a period tells its age.
        let mut ticks = tokio::time::interval_at(self.started + PERIOD, PERIOD);
        loop {
            let due = ticks.tick().await;
            self.meter.usage().end_period(due - self.started);
        }
    }

    /// Returns the handler of the peers' calls. The transport owns the handler, which therefore must not own the transport.
    pub(crate) fn peer_handler(self: &Arc<Self>) -> peer_calls::TopHandler {
        let gatherer = Arc::downgrade(self);
        Box::new(move |from, body| {
            let gatherer = gatherer.upgrade();
            Box::pin(async move {
                gatherer.ok_or("it is stopping")?.handle_message(from, &body).await?;
                Ok(Bytes::new())
            })
        })
    }

    pub(super) async fn gather(&self, question: Question) -> Gathered {
        let members = self.status.borrow().members.clone();
        let answers =
            members.iter().map(|member| tokio::time::timeout(MEMBER_TIMEOUT, self.ask(member.id, question)));
        let answers = join_all(answers).await;
        let mut gathered = Gathered::default();
        for (member, answer) in members.iter().zip(answers) {
            let id = hex(member.id);
            let name = if member.name.is_empty() {
                id.clone()
            } else {
                cairn_usage::printable(member.name.as_bytes())
            };
            let added = answer.unwrap_or(Err(Missing::Silent)).map(|counts| gathered.add(&name, counts));
            gathered.members.push(Contributor {
                id,
                name,
                seconds: added.as_ref().ok().copied().filter(|_| question.dimension.is_some()),
                error: added.err().map(|missing| missing.to_string()),
                partial: false,
            });
        }
        let covered = (gathered.counts.summary.seconds - START_SPREAD_MAX).min(question.seconds as f64);
        for member in &mut gathered.members {
            member.partial = member.seconds.is_some_and(|seconds| seconds < covered);
        }
        gathered.counts.summary.sort(question.sort);
        gathered.counts.watchers.sort_by_key(WatcherRow::rank);
        gathered
    }

    async fn ask(&self, member: MemberId, question: Question) -> Result<MemberCounts, Missing> {
        if member == self.status.borrow().member_id {
            return self.own_counts(question).await;
        }
        if self.peers.etcd_for(member).is_some() {
            return Err(Missing::Etcd);
        }
        let number = RandomState::new().hash_one(0);
        let (sender, answer) = oneshot::channel();
        self.open_questions().insert(number, sender);
        self.call(member, &Message::Ask { number, question, has_auth: self.auth.is_enabled() }).await?;
        answer.await.map_err(|_| Missing::Silent)
    }

    async fn handle_message(&self, from: MemberId, body: &[u8]) -> Result<(), String> {
        match serde_json::from_slice(body).map_err(|_| "it cannot read the request")? {
            Message::Ask { number, question, has_auth } => {
                // The transport also dials the URLs that an unknown caller has announced.
                if !self.status.borrow().members.iter().any(|member| member.id == from) {
                    return Err("it does not know the asking member".to_owned());
                }
                if self.auth.is_enabled() && !has_auth {
                    return Err("it has authentication enabled, unlike the asking member".to_owned());
                }
                let counts = self.own_counts(question).await.map_err(|missing| missing.to_string())?;
                let sent = self.call(from, &Message::Answer { number, counts }).await;
                sent.map_err(|_| "it cannot deliver its counts to the asking member".to_owned())
            }
            Message::Answer { number, counts } => {
                let asker = self.open_questions().remove(&number).ok_or("it has not asked")?;
                // Sending fails only if the client has disconnected.
                let _ = asker.send(counts);
                Ok(())
            }
        }
    }

    async fn call(&self, member: MemberId, message: &Message) -> Result<(), Missing> {
        let body = peer_calls::top_request(&serde_json::to_vec(message).expect("a message has no map"));
        match self.peers.transport().call(member, body, MEMBER_TIMEOUT).await {
            Ok(_) => Ok(()),
            // A peer that declines a request responds with the code `Unknown`.
            Err(status) if status.code() != tonic::Code::Unknown => Err(Missing::Silent),
            Err(status) => Err(Missing::Declined(status.message().to_owned())),
        }
    }

    async fn own_counts(&self, question: Question) -> Result<MemberCounts, Missing> {
        let usage = self.meter.usage();
        let window = Duration::from_secs(question.seconds);
        let mut counts = MemberCounts::default();
        if let Some(dimension) = question.dimension {
            let dimension = if question.writers { Dimension::Writers } else { dimension };
            counts.has_writers = question.writers;
            counts.summary = usage.summary(dimension, window, self.started.elapsed());
            counts.summary.sort(question.sort);
            counts.summary.rows.truncate(ROWS_MAX);
        } else {
            let (reply, rows) = oneshot::channel();
            self.inbox
                .send(Event::ListWatchers { window, rows_max: ROWS_MAX, reply })
                .map_err(|_| Missing::Silent)?;
            counts.watchers = rows.await.map_err(|_| Missing::Silent)?;
        }
        if question.resources {
            counts.resources = self.census.take_all().await.ok_or(Missing::Silent)?;
            for cpu in counts.resources.iter_mut().filter(|it| it.resource == Resource::Cpu) {
                let clients = usage.summary(Dimension::Clients, CPU_WINDOW, self.started.elapsed());
                let load = clients.main_holder(Dimension::Clients);
                let used = cpu.holding.used;
                let held = (used as f64 * load.held as f64 / load.used.max(1) as f64) as u64;
                cpu.holding = Holding { used, held, ..load };
            }
        }
        if question.rates {
            counts.rates = usage.rates(self.started.elapsed());
        }
        Ok(counts)
    }

    /// Locks the open questions, and forgets those that have been given up.
    fn open_questions(&self) -> MutexGuard<'_, HashMap<u64, oneshot::Sender<MemberCounts>>> {
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        open.retain(|_, asker| !asker.is_closed());
        open
    }
}

impl Gathered {
    /// Adds the answer of a member, and returns the seconds that it covers.
    fn add(&mut self, member: &str, mut counts: MemberCounts) -> f64 {
        let seconds = counts.summary.seconds;
        self.resources.extend(counts.resources.drain(..).map(|measured| (member.to_owned(), measured)));
        self.counts.add(member, counts);
        seconds
    }
}

impl MemberCounts {
    fn add(&mut self, member: &str, other: Self) {
        self.summary.merge(other.summary);
        for mut row in other.watchers {
            row.member = member.to_owned();
            self.watchers.push(row);
        }
        self.rates.resize(self.rates.len().max(other.rates.len()), Rates::default());
        for (sum, rates) in self.rates.iter_mut().zip(&other.rates) {
            sum.add(rates);
        }
    }
}
