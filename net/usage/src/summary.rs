//! The rows of a span of time, which can be merged with those of other spans and other members.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

use crate::counts::{Counts, Order};
use crate::name::{Kind, Subject};

/// The rows that a trimmed summary keeps for each order besides the load.
const ROWS_PER_ORDER: usize = 3;
/// A vote has a winner if the leader provably has one part in this many.
const WINNING_SHARE: u64 = 5;

/// What the rows of a summary stand for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[allow(missing_docs)]
pub enum Dimension {
    Prefixes,
    Clients,
    Keys,
    /// The prefixes of successful writes. The load of these rows is the written size, and so decides their main client.
    Writers,
}

impl Dimension {
    /// All dimensions, in numeric order.
    pub const ALL: [Self; 4] = [Self::Prefixes, Self::Clients, Self::Keys, Self::Writers];
}

/// The counts of a span of time.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Summary {
    /// The length of the span.
    pub seconds: f64,
    /// The counts of all requests, including those without a row.
    pub total: Counts,
    /// The rows, each with another name.
    pub rows: Vec<Row>,
}

/// The counts of one prefix, client or key.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Row {
    /// An encoded subject or client.
    pub name: Vec<u8>,
    /// Lower bounds of the counts.
    pub counts: Counts,
    /// The main client of a subject, or the main prefix of a client.
    pub partner: Vote<Vec<u8>>,
    /// The main port among the connections.
    pub port: Vote<u16>,
}

/// A weighted majority vote (Boyer and Moore). A candidate with more than half of the weight is always the leader.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Vote<T> {
    /// The leading candidate.
    pub leader: T,
    /// A lower bound of the leader's weight.
    pub lead: u64,
}

impl<T: PartialEq> Vote<T> {
    /// Adds the result of another vote.
    #[inline]
    pub fn merge(&mut self, other: Self) {
        if outvotes(&mut self.lead, self.leader == other.leader, other.lead) {
            self.leader = other.leader;
        }
    }

    /// Returns the leader if it has a considerable part of the `total` weight.
    pub fn winner(&self, total: u64) -> Option<&T> {
        (self.lead > total / WINNING_SHARE).then_some(&self.leader)
    }
}

impl Vote<Vec<u8>> {
    /// Adds weight to a candidate.
    pub fn add(&mut self, candidate: &[u8], weight: u64) {
        if outvotes(&mut self.lead, self.leader == candidate, weight) {
            candidate.clone_into(&mut self.leader);
        }
    }
}

/// Updates a lead, and returns whether the candidate replaces the leader.
#[inline]
pub(crate) fn outvotes(lead: &mut u64, is_leader: bool, weight: u64) -> bool {
    let replaces = !is_leader && weight > *lead;
    *lead = if is_leader { lead.saturating_add(weight) } else { lead.abs_diff(weight) };
    replaces
}

impl Row {
    /// Returns the port of a connection with most of the load, which then also belongs to the main client; or else zero.
    pub fn main_port(&self) -> u16 {
        if self.port.lead > self.counts.load / 2 { self.port.leader } else { 0 }
    }
}

impl Summary {
    /// Adds the counts of another summary. The length becomes that of the longer summary.
    pub fn merge(&mut self, other: Self) {
        self.seconds = self.seconds.max(other.seconds);
        self.total.add(&other.total);
        self.rows.extend(other.rows);
        self.join_rows();
    }

    /// Replaces each subject for which `label` returns a text with that text.
    pub fn conceal(&mut self, dimension: Dimension, label: impl Fn(Subject<'_>) -> Option<&'static str>) {
        for row in &mut self.rows {
            let name = if dimension == Dimension::Clients { &mut row.partner.leader } else { &mut row.name };
            if let Some(text) = label(Subject::decode(name)) {
                *name = Subject::new(Kind::Label, text.as_bytes()).encode();
            }
        }
        self.join_rows();
    }

    /// Sorts the rows, with the largest first.
    pub fn sort(&mut self, order: Order) {
        self.rows.sort_by_key(|row| rank(row, order));
    }

    /// Keeps the `rows_max` rows with the highest load, and the first few of the rest in each other order.
    pub(crate) fn trim(&mut self, dimension: Dimension, rows_max: usize) {
        let orders: &[Order] = if dimension == Dimension::Writers { &[] } else { &Order::BESIDES_LOAD };
        if matches!(dimension, Dimension::Prefixes | Dimension::Writers) {
            self.collect_light_prefixes(rows_max, orders);
        }
        let kept = self.move_largest_first(rows_max, orders);
        self.rows.truncate(kept);
        self.rows.shrink_to_fit();
    }

    /// Moves the counts of the prefixes that [`Self::trim`] would drop to their parents.
    fn collect_light_prefixes(&mut self, rows_max: usize, orders: &[Order]) {
        let kept = self.move_largest_first(rows_max, orders);
        for row in &mut self.rows[kept..] {
            if let Some(parent) = Subject::decode(&row.name).parent() {
                row.name = parent.encode();
            }
        }
        self.join_rows();
    }

    /// Returns the number of rows to keep.
    fn move_largest_first(&mut self, rows_max: usize, orders: &[Order]) -> usize {
        self.sort(Order::Load);
        let mut kept = rows_max.min(self.rows.len());
        for &order in orders {
            if kept + ROWS_PER_ORDER >= self.rows.len() {
                return self.rows.len();
            }
            self.rows[kept..].select_nth_unstable_by_key(ROWS_PER_ORDER, |row| rank(row, order));
            kept += ROWS_PER_ORDER;
        }
        kept
    }

    fn join_rows(&mut self) {
        self.rows.sort_by(|left, right| left.name.cmp(&right.name));
        self.rows.dedup_by(|next, kept| {
            let is_same = next.name == kept.name;
            if is_same {
                kept.counts.add(&next.counts);
                kept.partner.merge(std::mem::take(&mut next.partner));
                kept.port.merge(next.port);
            }
            is_same
        });
    }
}

fn rank(row: &Row, order: Order) -> Reverse<(u64, u64)> {
    Reverse((order.of(&row.counts), row.counts.load))
}
