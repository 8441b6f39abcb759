//! Keeps the result of each process in a file, so that a later command can continue the measurement, also with larger budgets.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write as _};
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use super::run::{Outcome, Record, Run};

/// A run's name, the mutant's number, and the number of earlier executions of that pair.
type Key = (String, usize, usize);
/// A line of the file, as JSON: the key, whether the limit was reached, the failure, the time and the reached mutants.
type Line = (Key, bool, Option<String>, Duration, Vec<usize>);

/// The results of the earlier commands, and the file for new results.
#[derive(Debug)]
pub(crate) struct Journal {
    earlier: BTreeMap<Key, Record>,
    file: Mutex<File>,
}

impl Journal {
    /// Opens the file, and empties it unless the measurement is resumed.
    pub(crate) fn open(path: &Path, is_resumed: bool) -> io::Result<Self> {
        let file = File::options().create(true).append(true).open(path)?;
        if !is_resumed {
            file.set_len(0)?;
        }
        let text = std::fs::read_to_string(path)?;
        let earlier = text.lines().flat_map(serde_json::from_str).map(decode).collect();
        Ok(Self { earlier, file: Mutex::new(file) })
    }

    /// Returns the earlier result of a run, or else executes the run. A higher limit repeats a run that has timed out.
    pub(crate) fn execute(&self, run: &Run, number: usize, round: usize, limit: Duration) -> Record {
        let key = (run.name.clone(), number, round);
        let is_final = |record: &&Record| record.outcome != Outcome::TimedOut || record.time >= limit;
        if let Some(record) = self.earlier.get(&key).filter(is_final) {
            return record.clone();
        }
        let record = run.execute(number, limit);
        let line = serde_json::to_string(&encode(key, &record)).expect("JSON can represent a line") + "\n";
        let mut file = self.file.lock().unwrap_or_else(PoisonError::into_inner);
        file.write_all(line.as_bytes()).expect("the build directory is writable");
        record
    }
}

fn encode(key: Key, Record { outcome, time, reached }: &Record) -> Line {
    let failure = if let Outcome::Failed(what) = outcome { Some(what.clone()) } else { None };
    (key, *outcome == Outcome::TimedOut, failure, *time, reached.iter().copied().collect())
}

fn decode((key, has_timed_out, failure, time, reached): Line) -> (Key, Record) {
    let outcome =
        if has_timed_out { Outcome::TimedOut } else { failure.map_or(Outcome::Passed, Outcome::Failed) };
    (key, Record { outcome, time, reached: reached.into_iter().collect() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutants::run::tests::script;

    #[test]
    fn only_a_resumed_measurement_reuses_results() {
        let directory = tempfile::tempdir().unwrap();
        let execute = |is_resumed, text, limit| {
            let journal = Journal::open(&directory.path().join("journal"), is_resumed).unwrap();
            journal.execute(&script(directory.path(), "a", text), 0, 0, limit)
        };
        let first = execute(false, r#"echo 7 >"$CAIRN_REACHED"; echo failure x"#, Duration::MAX);
        assert_eq!((&first.outcome, &first.reached), (&Outcome::Failed("x".to_owned()), &[7].into()));
        assert_eq!(execute(true, "true", Duration::MAX), first);
        assert_eq!(execute(false, "sleep 600", Duration::ZERO).outcome, Outcome::TimedOut);
        assert_eq!(execute(true, "true", Duration::ZERO).outcome, Outcome::TimedOut);
        assert_eq!(execute(true, "true", Duration::MAX).outcome, Outcome::Passed);
    }
}
