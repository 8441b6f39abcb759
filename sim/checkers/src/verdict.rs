//! Collects the result of each checker for a run's report.

use serde::Serialize;

use crate::history::Violation;

/// The result of one checker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Verdict {
    /// The name of the checked property.
    pub checker: String,
    /// The number of checked items, or `None` if the checker stopped at a violation.
    #[serde(rename = "judged")]
    pub checked: Option<u64>,
    /// The kind of the checked items, in the plural.
    pub what: String,
    /// Whether the checker found no violation.
    pub holds: bool,
}

/// The verdicts of a run, in the order in which they were added.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdicts(pub Vec<Verdict>);

impl Verdicts {
    /// Adds a property that holds for `checked` items.
    pub fn holds(&mut self, checker: &str, checked: u64, what: &str) {
        self.add(checker, Some(checked), what, true);
    }

    /// Adds a property that does not hold.
    pub fn fails(&mut self, checker: &str, what: &str) {
        self.add(checker, None, what, false);
    }

    /// Adds a checker's outcome and returns it. `count` extracts the number of checked items from a success.
    ///
    /// # Errors
    /// Returns the violation in `outcome`.
    pub fn note<T>(
        &mut self,
        checker: &str,
        what: &str,
        outcome: Result<T, Violation>,
        count: impl FnOnce(&T) -> usize,
    ) -> Result<T, Violation> {
        let checked = outcome.as_ref().ok().map(|found| count(found) as u64);
        self.add(checker, checked, what, outcome.is_ok());
        outcome
    }

    fn add(&mut self, checker: &str, checked: Option<u64>, what: &str, holds: bool) {
        let (checker, what) = (checker.to_owned(), what.to_owned());
        self.0.push(Verdict { checker, checked, what, holds });
    }
}
