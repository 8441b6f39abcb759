//! Counts a member's recent refusals, connection errors and warnings, for its report.
//!
//! Occurrences that differ only in their addresses and their numbers form a series. A series ends after a silence of three
//! of its usual pauses, so a failure stops counting soon after its repair, however often it had been retried.
//!
//! Invariant: the journal has at most [`SERIES_MAX`] series of each topic, so no flood displaces another topic.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::causes;

const SERIES_MAX: usize = 24;
const ADDRESSES_MAX: usize = 4;
/// A series stays in the report for this long after its last occurrence.
const MEMORY: Duration = Duration::from_secs(5 * 60);
/// Occurrences within this time are one attempt.
const ATTEMPT: Duration = Duration::from_secs(1);
/// The bounds of the silence that ends a series. gRPC's clients pause for up to two minutes.
const SILENCE_MIN: Duration = Duration::from_secs(10);
const SILENCE_MAX: Duration = Duration::from_secs(150);
/// A series with this many attempts is no accident.
const ATTEMPTS_MIN: u64 = 4;

/// What a series is about. The serialized names are exchanged between members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Topic {
    /// The member cannot connect to a peer's URL. A success removes the series.
    Dial,
    /// A member of another cluster connects. The reason is that cluster's ID.
    OtherCluster,
    /// A peer port refuses connections.
    PeerPort,
    /// A client port refuses connections.
    ClientPort,
    /// Callers without a certificate fail their TLS handshakes, as a balancer's health checks may.
    Handshake,
    /// The member refuses requests.
    Request,
    /// One command has delayed all later commands. The reason has its kind and its duration.
    LongCommand,
    /// The member cannot use the archive.
    Archive,
    /// Any other warning or error in the log.
    Warning,
    /// A warning about one slow step or one health check, or a topic of a later release.
    #[default]
    #[serde(other)]
    Remark,
}

/// One event. The caller bounds the texts, each of which may be empty.
#[derive(Clone, Debug, Default)]
#[allow(missing_docs)]
pub struct Occurrence {
    pub topic: Topic,
    pub message: String,
    pub peer: String,
    pub reason: String,
    pub address: String,
}

/// A series in a member's report.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Observation {
    /// What the series is about.
    pub topic: Topic,
    /// The message in the log.
    pub message: String,
    /// The ID of the peer that the series concerns, or empty.
    pub peer: String,
    /// The latest reason.
    pub reason: String,
    /// The latest addresses with their counts, the last one first.
    pub addresses: Vec<(String, u64)>,
    /// The number of occurrences.
    pub count: u64,
    /// The seconds from the first occurrence to the last one.
    pub seconds: u64,
    /// The seconds since the last occurrence.
    pub silence: u64,
    /// Whether the series has had several attempts, and has not ended.
    pub continues: bool,
}

impl Observation {
    /// Removes the callers' addresses, and replaces the reason by a fixed one, because only `root` may learn of other clients
    /// and of keys. Returns whether anything has changed.
    pub fn withhold_details(&mut self) -> bool {
        // A dial's address is a peer URL, which every user may list.
        let had_addresses = self.topic != Topic::Dial && !std::mem::take(&mut self.addresses).is_empty();
        let fixed = match self.topic {
            // This reason is a fixed text with a duration.
            Topic::LongCommand => return had_addresses,
            Topic::Request => causes::fixed(causes::OF_REQUESTS, &self.reason),
            _ => causes::fixed(causes::OF_CONNECTIONS, &self.reason),
        };
        let reason = std::mem::replace(&mut self.reason, fixed);
        had_addresses || reason != self.reason
    }
}

/// The recent series of one member. All times count from one origin, and never go back.
#[derive(Debug, Default)]
pub struct Journal(Vec<Series>);

#[derive(Debug, Default)]
struct Series {
    seen: Observation,
    first: Duration,
    last: Duration,
    attempts: u64,
    attempted: Duration,
    /// The moving average of the time between attempts.
    pause: Option<Duration>,
}

impl Journal {
    /// Counts an occurrence. If its topic is full, the series with the longest silence gives way.
    pub fn add(&mut self, now: Duration, occurrence: Occurrence) {
        let known = self.0.iter().position(|series| series.includes(&occurrence));
        let known = known.map(|at| self.0.remove(at)).filter(|series| !series.has_ended(now));
        let mut series =
            known.unwrap_or(Series { first: now, attempted: now, attempts: 1, ..Series::default() });
        let of_topic = |series: &Series| series.seen.topic == occurrence.topic;
        if self.0.iter().filter(|series| of_topic(series)).count() >= SERIES_MAX {
            // The list is ordered by the last occurrence.
            let oldest = self.0.iter().position(of_topic).expect("the topic is full");
            self.0.remove(oldest);
        }
        series.add(now, occurrence);
        self.0.push(series);
    }

    /// Removes the series of a topic, or only those about one peer.
    pub fn forget(&mut self, topic: Topic, peer: Option<&str>) {
        self.0
            .retain(|series| series.seen.topic != topic || peer.is_some_and(|peer| peer != series.seen.peer));
    }

    /// Returns the refusals and connection errors of the last minutes, and the warnings that continue; the latest first.
    pub fn recent(&self, now: Duration) -> Vec<Observation> {
        let observe = |series: &Series| Observation {
            seconds: (series.last - series.first).as_secs(),
            silence: (now - series.last).as_secs(),
            continues: series.attempts >= ATTEMPTS_MIN && !series.has_ended(now),
            ..series.seen.clone()
        };
        let remembered = self.0.iter().rev().filter(|series| now - series.last < MEMORY).map(observe);
        remembered.filter(|it| it.continues || !matches!(it.topic, Topic::Warning | Topic::Remark)).collect()
    }
}

impl Series {
    fn includes(&self, other: &Occurrence) -> bool {
        fn words(text: &str) -> impl Iterator<Item = u8> {
            text.bytes().filter(|byte| !byte.is_ascii_digit())
        }
        let Observation { topic, message, peer, reason, .. } = &self.seen;
        (*topic, message, peer) == (other.topic, &other.message, &other.peer)
            && words(reason).eq(words(&other.reason))
    }

    fn has_ended(&self, now: Duration) -> bool {
        now - self.last > self.pause.map_or(SILENCE_MAX, |pause| (3 * pause).clamp(SILENCE_MIN, SILENCE_MAX))
    }

    fn add(&mut self, now: Duration, Occurrence { topic, message, peer, reason, address }: Occurrence) {
        let pause = now - self.attempted;
        if pause >= ATTEMPT {
            self.attempts += 1;
            self.attempted = now;
            self.pause = Some((self.pause.unwrap_or(pause) + pause) / 2);
        }
        self.last = now;
        let mut addresses = std::mem::take(&mut self.seen.addresses);
        if !address.is_empty() {
            let known = addresses.iter().position(|(known, _)| *known == address);
            let count = known.map_or(0, |at| addresses.remove(at).1);
            addresses.truncate(ADDRESSES_MAX - 1);
            addresses.insert(0, (address, count + 1));
        }
        let count = self.seen.count + 1;
        self.seen = Observation { topic, message, peer, reason, addresses, count, ..Observation::default() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn journal(topic: Topic, seconds: impl IntoIterator<Item = u64>) -> Journal {
        let mut journal = Journal::default();
        for second in seconds {
            let (reason, address) = (format!("refused at {second}"), format!("host {}", second % 2));
            let occurrence = Occurrence { topic, reason, address, peer: "b".into(), message: String::new() };
            journal.add(Duration::from_secs(second), occurrence);
        }
        journal
    }

    #[test]
    fn a_series_continues_until_a_silence_that_is_long_for_it() {
        let continues = |seconds: &[u64], now| {
            !journal(Topic::Warning, seconds.iter().copied()).recent(Duration::from_secs(now)).is_empty()
        };
        assert!(continues(&[0, 1, 2, 3], 13) && !continues(&[0, 1, 2, 3], 14));
        assert!(continues(&[0, 30, 60, 90], 170) && !continues(&[0, 30, 60, 90], 190));
        assert!(continues(&[0, 1, 3, 5, 9, 16, 26, 43, 70, 113, 182], 290), "gRPC's back-off");
        assert!(!continues(&[5; 100], 5), "one burst");
        assert!(!continues(&[0, 1, 60, 61, 120, 121], 121), "three restarts");
    }

    #[test]
    fn a_refusal_is_remembered_with_its_addresses_until_a_success() {
        let mut journal = journal(Topic::Dial, 0..5);
        let [seen] = &journal.recent(Duration::from_secs(100))[..] else { panic!("{journal:?}") };
        assert_eq!((seen.count, seen.seconds, seen.silence, seen.continues), (5, 4, 96, false));
        assert_eq!(seen.reason, "refused at 4");
        assert_eq!(seen.addresses, [("host 0".to_owned(), 3), ("host 1".to_owned(), 2)]);
        assert!(journal.recent(Duration::from_secs(304)).is_empty());
        journal.forget(Topic::Dial, Some("c"));
        assert_eq!(journal.0.len(), 1);
        journal.forget(Topic::Dial, Some("b"));
        assert!(journal.0.is_empty());
    }

    #[test]
    fn a_flood_takes_fixed_memory_and_displaces_no_other_topic() {
        let mut journal = journal(Topic::Dial, [0]);
        for n in 0..1000 {
            let (reason, address) = ("x".repeat(n / 10), n.to_string());
            journal.add(
                Duration::ZERO,
                Occurrence { topic: Topic::Request, reason, address, ..Occurrence::default() },
            );
        }
        let recent = journal.recent(Duration::ZERO);
        assert_eq!((recent.len(), recent[0].addresses.len()), (SERIES_MAX + 1, ADDRESSES_MAX));
        assert_eq!(recent[SERIES_MAX].topic, Topic::Dial);
    }
}
