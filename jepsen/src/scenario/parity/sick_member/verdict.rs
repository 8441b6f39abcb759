//! What an application may demand while one member is sick.

use std::fmt;
use std::time::{Duration, SystemTime};

use super::application::{Request, Summary};

/// The default of both servers.
pub(super) const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
/// A request may fail if it is pending at the start of a fault, or begins within this time.
pub(super) const GRACE: Duration = ELECTION_TIMEOUT.saturating_mul(3);
/// A healed member must serve the application within this time.
pub(super) const RETURN_MAX: Duration = Duration::from_secs(5);
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// The observations of a run.
#[derive(Debug, Default)]
pub(super) struct Verdict {
    pub(super) requests: Vec<Request>,
    pub(super) summary: Summary,
    /// The times at which a fault began. There is at least one.
    pub(super) onsets: Vec<SystemTime>,
    /// The time from the healing until the member served the application.
    pub(super) back: Option<Duration>,
    pub(super) has_exited: bool,
    /// The modes that the fault should have produced, but did not.
    pub(super) missing: Vec<&'static str>,
}

impl Verdict {
    /// Returns the demands that the run has missed.
    pub(super) fn misses(&self) -> Vec<String> {
        let Summary { silence, leases_lost, watches_wrong, writes_lost, writes_repeated } = self.summary;
        let mut misses = Vec::new();
        if let Some(first) = self.late().next() {
            let (count, kind, error) =
                (self.late().count(), &first.kind, first.error.as_deref().unwrap_or_default());
            misses.push(format!(
                "{count} late failures, first a {kind} at {:.1} s: {error}",
                self.offset(first)
            ));
        }
        if silence > SILENCE_MAX {
            misses.push(format!("a watch is silent for {:.1} s", silence.as_secs_f64()));
        }
        let counts = [
            ("leases lost", leases_lost),
            ("watches with wrong events", watches_wrong),
            ("writes lost", writes_lost),
            ("writes applied twice", writes_repeated),
        ];
        misses.extend(
            counts.iter().filter(|(_, count)| *count > 0).map(|(what, count)| format!("{what}: {count}")),
        );
        match self.back {
            Some(time) if time <= RETURN_MAX => {}
            Some(time) => misses.push(format!("the member is back after {:.1} s", time.as_secs_f64())),
            None => misses.push("the member does not come back".to_owned()),
        }
        misses.extend(self.missing.iter().map(|mode| format!("`{mode}` was not seen")));
        misses
    }

    fn failed(&self) -> impl Iterator<Item = &Request> {
        self.requests.iter().filter(|request| request.error.is_some())
    }

    /// Returns the failed requests that no start of a fault excuses.
    fn late(&self) -> impl Iterator<Item = &Request> {
        self.failed().filter(|request| {
            !self.onsets.iter().any(|&onset| onset <= request.ended && request.began <= onset + GRACE)
        })
    }

    /// Returns the seconds from the first onset to the start of a request.
    fn offset(&self, request: &Request) -> f64 {
        let since = request.began.duration_since(self.onsets[0]);
        since.map_or_else(|before| -before.duration().as_secs_f64(), |after| after.as_secs_f64())
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} failed", self.failed().count())?;
        if let Some(last) = self.failed().max_by_key(|request| request.began) {
            write!(f, ", the last at {:.1} s", self.offset(last))?;
        }
        write!(f, ", silence {:.1} s", self.summary.silence.as_secs_f64())?;
        if let Some(back) = self.back {
            write!(f, ", back after {:.1} s", back.as_secs_f64())?;
        }
        if self.has_exited { f.write_str(", exits") } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_start_of_a_fault_excuses_a_failure() {
        let at = |millis| SystemTime::UNIX_EPOCH + Duration::from_millis(millis);
        let holds = |began| {
            let error = Some("timeout".to_owned());
            let request = Request {
                kind: "put".to_owned(),
                began: at(began),
                ended: at(began + 500),
                member: None,
                error,
            };
            let (requests, onsets) = (vec![request], vec![at(10_000)]);
            Verdict { requests, onsets, back: Some(RETURN_MAX), ..Verdict::default() }.misses().is_empty()
        };
        assert_eq!([9_000, 9_600, 13_000, 13_001].map(holds), [false, true, true, false]);
    }
}
