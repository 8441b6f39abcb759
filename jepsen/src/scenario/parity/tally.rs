//! Counts the harm that a cell has suffered in one run, and decides whether it exceeds the harm of another run.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::time::SystemTime;

use super::cell::{Cell, Program};
use super::clients::protocol::{Kind, Record};

/// The requests of one second. Election timeouts are random, so equal servers differ by that many.
const REQUESTS_MARGIN: u64 = 3;
/// Equal servers differ by this many seconds of silence, because TCP and gRPC double their pauses.
const SILENCE_MARGIN: u64 = 5;

/// A kind of harm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Harm {
    Crashed,
    FailedRequests,
    /// Failed requests that began so long after the fault of a disk that the guarantee covers them.
    LateFailures,
    LostLease,
    EndedWatch,
    /// The longest time without an event, in seconds.
    Silence,
    /// Events that do not follow their predecessor.
    WrongEvents,
    /// Acknowledged writes that are missing, and writes of the Go client that were applied twice.
    WrongWrites,
    /// Writes that failed at an API server that was ready.
    FalseReadiness,
    /// A step of the operator has failed.
    FailedStep,
    /// Members that do not serve at the end.
    MembersDown,
}

/// The harm of one cell in one run.
#[derive(Clone, Debug, Default)]
pub(super) struct Tally {
    counts: BTreeMap<Harm, u64>,
    /// The first error.
    pub(super) error: String,
}

/// The tallies of a run, by the name of the cell.
pub(super) type Tallies = BTreeMap<String, Tally>;

/// The version of each key at the end of a run.
pub(super) type Versions = BTreeMap<String, i64>;

/// What one cell has seen.
pub(super) struct Observation {
    pub(super) cell: Cell,
    pub(super) records: Vec<Record>,
    pub(super) sent: u64,
    pub(super) has_crashed: bool,
    /// From the first request to the end of the observation.
    pub(super) period: Range<SystemTime>,
}

impl Tally {
    pub(super) fn add(&mut self, harm: Harm, count: u64) {
        *self.counts.entry(harm).or_default() += count;
    }

    pub(super) fn count(&self, harm: Harm) -> u64 {
        self.counts.get(&harm).copied().unwrap_or(0)
    }

    /// Returns the kinds of harm in which this run is worse than `other`.
    pub(super) fn worse_than(&self, other: &Self) -> Vec<Harm> {
        let is_worse = |harm: &Harm| {
            let (ours, theirs) = (self.count(*harm), other.count(*harm));
            match harm {
                Harm::FailedRequests | Harm::FalseReadiness => ours > theirs + theirs / 4 + REQUESTS_MARGIN,
                Harm::Silence => ours > theirs + SILENCE_MARGIN,
                // A watch that ends and resumes elsewhere is better than one that stays silent.
                Harm::EndedWatch => {
                    ours > theirs && other.count(Harm::Silence) <= self.count(Harm::Silence) + SILENCE_MARGIN
                }
                Harm::WrongWrites | Harm::LateFailures => ours > 0,
                _ => ours > theirs,
            }
        };
        self.counts.keys().copied().filter(is_worse).collect()
    }

    pub(super) fn is_harmless(&self) -> bool {
        self.worth_showing().next().is_none()
    }

    fn worth_showing(&self) -> impl Iterator<Item = (&Harm, &u64)> {
        self.counts
            .iter()
            .filter(|(harm, count)| **count > if **harm == Harm::Silence { SILENCE_MARGIN } else { 0 })
    }
}

impl Observation {
    /// Returns whether no response is outstanding.
    pub(super) fn is_complete(&self) -> bool {
        self.has_crashed || self.count(Kind::Response) == self.sent
    }

    /// Counts the harm. `stored` is absent if no member serves.
    pub(super) fn tally(&self, stored: Option<&Versions>) -> Tally {
        let mut tally = Tally::default();
        let succeeded = self.of(Kind::Response).filter(|record| record.error.is_empty()).count() as u64;
        tally.add(Harm::FailedRequests, self.sent - succeeded);
        tally.add(Harm::Crashed, self.has_crashed.into());
        tally.add(Harm::EndedWatch, self.count(Kind::Ended).min(1));
        tally.add(Harm::FalseReadiness, self.count(Kind::Misled));
        let mut is_lease_lost = self.count(Kind::Lost) > 0;
        if self.cell.uses_keys() {
            tally.add(Harm::Silence, self.silence());
            tally.add(Harm::WrongEvents, self.wrong_events());
            if let Some(stored) = stored {
                is_lease_lost |= !stored.contains_key(&format!("lease/{}", self.cell));
                tally.add(Harm::WrongWrites, self.wrong_writes(stored));
            }
        }
        tally.add(Harm::LostLease, is_lease_lost.into());
        let failure = self.records.iter().find(|record| !record.error.is_empty());
        tally.error = failure.map(|record| record.error.clone()).unwrap_or_default();
        tally
    }

    /// Counts the requests from the number `first` on that have not succeeded.
    pub(super) fn failures_from(&self, first: u64) -> u64 {
        let succeeded =
            self.of(Kind::Response).filter(|record| record.number >= first && record.error.is_empty());
        self.sent.saturating_sub(first) - succeeded.count() as u64
    }

    fn silence(&self) -> u64 {
        let mut times = vec![self.period.start];
        times.extend(self.of(Kind::Event).map(|record| record.at).filter(|at| self.period.contains(at)));
        times.push(self.period.end);
        let gaps = times.windows(2).filter_map(|pair| pair[1].duration_since(pair[0]).ok());
        gaps.max().unwrap_or_default().as_secs()
    }

    fn wrong_events(&self) -> u64 {
        let versions: Vec<u64> = self.of(Kind::Event).map(|record| record.number).collect();
        versions.windows(2).filter(|pair| pair[1] != pair[0] + 1).count() as u64
    }

    fn wrong_writes(&self, stored: &Versions) -> u64 {
        let is_wrong = |put: &&Record| match stored.get(&format!("put/{}/{}", self.cell, put.number)) {
            None => put.error.is_empty(),
            // Other clients repeat a put whose outcome is unknown.
            Some(&version) => version > 1 && self.cell.program == Program::Go,
        };
        let puts = self.of(Kind::Response).filter(|record| record.number % 2 == 0);
        puts.filter(is_wrong).count() as u64
    }

    fn of(&self, kind: Kind) -> impl Iterator<Item = &Record> {
        self.records.iter().filter(move |record| record.kind == kind)
    }

    fn count(&self, kind: Kind) -> u64 {
        self.of(kind).count() as u64
    }
}

impl fmt::Display for Harm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Crashed => "crash",
            Self::FailedRequests => "failed requests",
            Self::LateFailures => "late failures",
            Self::LostLease => "lost lease",
            Self::EndedWatch => "ended watch",
            Self::Silence => "silence",
            Self::WrongEvents => "wrong events",
            Self::WrongWrites => "wrong writes",
            Self::FalseReadiness => "failed while ready",
            Self::FailedStep => "failed step",
            Self::MembersDown => "members down",
        })
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let describe = |(harm, count): (&Harm, &u64)| match harm {
            Harm::Crashed | Harm::LostLease | Harm::EndedWatch | Harm::FailedStep => harm.to_string(),
            Harm::FailedRequests => format!("{count} failed"),
            Harm::Silence => format!("{count} s silent"),
            _ => format!("{count} {harm}"),
        };
        let parts: Vec<String> = self.worth_showing().map(describe).collect();
        if parts.is_empty() { f.write_str("ok") } else { f.write_str(&parts.join(", ")) }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::Harm::*;
    use super::*;

    #[test]
    fn the_output_of_a_client_is_checked_against_the_stored_keys() {
        let output = [
            "1000\tgo/one\tevent\t1\t",
            "9000\tgo/one\tevent\t3\t",
            "a warning of the library",
            "9000\tgo/one\tresponse\t0\t",
            "9000\tgo/one\tresponse\t1\t",
            "9000\tgo/one\tresponse\t2\t",
            "9000\tgo/one\tresponse\t4\ttimeout",
        ];
        let observation = Observation {
            cell: Cell::all()[0],
            records: output.into_iter().filter_map(Record::parse).collect(),
            sent: 5,
            has_crashed: false,
            period: SystemTime::UNIX_EPOCH..SystemTime::UNIX_EPOCH + Duration::from_secs(10),
        };
        let stored = Versions::from([("put/go/one/2".to_owned(), 2)]);
        let tally = observation.tally(Some(&stored));
        assert_eq!(tally.to_string(), "2 failed, lost lease, 8 s silent, 1 wrong events, 2 wrong writes");
    }

    #[test]
    fn only_a_difference_beyond_the_margin_is_worse() {
        let tally =
            |counts: &[(Harm, u64)]| Tally { counts: counts.iter().copied().collect(), ..Tally::default() };
        let worse = |ours, theirs| tally(ours).worse_than(&tally(theirs));
        assert_eq!(worse(&[(FailedRequests, 28)], &[(FailedRequests, 20)]), []);
        assert_eq!(worse(&[(FailedRequests, 29)], &[(FailedRequests, 20)]), [FailedRequests]);
        assert_eq!(worse(&[(EndedWatch, 1), (Silence, 2)], &[(Silence, 4)]), [EndedWatch]);
        assert_eq!(worse(&[(EndedWatch, 1), (Silence, 2)], &[(Silence, 12)]), []);
        assert_eq!(worse(&[(WrongWrites, 1)], &[(WrongWrites, 5)]), [WrongWrites]);
    }
}
