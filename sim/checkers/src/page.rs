//! Renders a run as a self-contained HTML page. The page shows each checker's verdict, and timelines of the
//! clients and members with operations, faults, leaders and commit indexes. It highlights the operations of a
//! violation. Charts show the availability and the latency over time. A run of foreign programs has no operations;
//! its page shows the lines that the programs have printed instead.
//!
//! The types here define the data that `page.html` reads.

use serde::{Deserialize, Serialize};

use crate::history::{Operation, Violation};
use crate::series::Series;
use crate::verdict::Verdict;

/// The number of operations that a page shows individually. It bounds the page's size.
const OPERATIONS_MAX: usize = 10_000;

/// The kind of a mark on a member's timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// The process starts.
    Up,
    /// The process ends.
    Down,
    /// The member becomes the leader. The value is the term.
    Leader,
    /// The member becomes a follower. The value is the term.
    Follower,
    /// The member becomes a candidate. The value is the term.
    Candidate,
    /// The member's commit index advances to the value.
    Commit,
    /// A fault starts. The value is its duration, or 0 if it has none.
    Fault,
    /// Any other notable event.
    Note,
    /// The process prints a line to its standard output. The value is 1 if the line is evidence of the violation.
    Stdout,
    /// The same for the standard error.
    Stderr,
}

/// An event on a member's timeline.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct Mark {
    pub at: u64,
    /// 0 for all members.
    pub member: u64,
    pub kind: Kind,
    pub value: u64,
    pub text: String,
}

/// How the probability of a simulated failure develops over the run.
#[derive(Clone, Debug, Serialize)]
pub struct Explanation {
    /// The measurements, in the order of their events.
    pub points: Vec<Probability>,
    /// The events at which the probability jumps.
    pub jumps: Vec<Jump>,
}

/// The outcome of the reruns that have other randomness from one event on.
#[derive(Clone, Debug, Serialize)]
#[allow(missing_docs)]
pub struct Probability {
    pub at: u64,
    pub event: u64,
    pub runs: u64,
    pub failures: u64,
}

/// An event whose random choices make the failure much more likely.
#[derive(Clone, Debug, Serialize)]
#[allow(missing_docs)]
pub struct Jump {
    pub at: u64,
    pub event: u64,
    /// The probabilities before and after the event.
    pub before: f64,
    pub after: f64,
    /// The event and its effects.
    pub lines: Vec<String>,
}

/// The contents of a page. Times are in nanoseconds.
#[derive(Clone, Debug, Serialize)]
#[allow(missing_docs)]
pub struct Page<'a> {
    pub title: String,
    /// The command that repeats the run.
    pub replay: String,
    /// `None` if the run passed.
    pub violation: Option<&'a Violation>,
    /// When the run ended, or when its failure was detected.
    pub ended_at: u64,
    pub verdicts: &'a [Verdict],
    /// The names and values of measurements.
    pub figures: &'a [(String, String)],
    /// The ID and name of each member.
    pub members: &'a [(u64, String)],
    #[serde(skip)]
    pub operations: &'a [Operation],
    pub marks: &'a [Mark],
    pub explanation: Option<&'a Explanation>,
}

/// The data of `page.html`.
#[derive(Serialize)]
struct Data<'a> {
    #[serde(flatten)]
    page: &'a Page<'a>,
    operations: Vec<&'a Operation>,
    /// The number of operations that only the series covers.
    omitted: usize,
    series: Series,
}

impl Page<'_> {
    /// Returns the page's HTML.
    pub fn html(&self) -> String {
        let operations = self.shown_operations();
        let omitted = self.operations.len() - operations.len();
        let data = Data { page: self, operations, omitted, series: Series::of(self.operations) };
        // The data may contain any string, so `<` is escaped to keep it from closing the script element.
        let data = serde_json::to_string(&data).unwrap_or_default().replace('<', "\\u003c");
        include_str!("page.html").replace("/*DATA*/null", &data)
    }

    /// Returns the violation's operations and those closest to the first of them, or else to the end.
    fn shown_operations(&self) -> Vec<&Operation> {
        let blamed = self.violation.map_or(&[][..], |violation| &violation.operations);
        let first = self.operations.iter().find(|op| blamed.first() == Some(&op.number));
        let center = first.map_or(self.ended_at, |op| op.call);
        let mut shown: Vec<&Operation> = self.operations.iter().collect();
        shown.sort_by_cached_key(|op| (!blamed.contains(&op.number), op.call.abs_diff(center)));
        shown.truncate(OPERATIONS_MAX);
        shown.sort_by_key(|op| (op.call, op.number));
        shown
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Action, Outcome};

    #[test]
    fn the_data_is_embedded_and_escaped() {
        let violation = Violation::new("rule", "</script><b>bold</b>", &[1]);
        let page = Page {
            title: "a title".to_owned(),
            replay: "again".to_owned(),
            violation: Some(&violation),
            ended_at: 5,
            verdicts: &[],
            figures: &[("<i>".to_owned(), "</script>".to_owned())],
            members: &[(1, "m0".to_owned())],
            operations: &[],
            marks: &[],
            explanation: None,
        };
        let html = page.html();
        assert!(html.contains("\"title\":\"a title\"") && html.contains("\\u003c/script>"));
        assert!(!html.contains("/*DATA*/") && !html.contains("<b>bold") && !html.contains("<i>"));
        assert_eq!(html.matches("</script>").count(), 1);

        // A long history is cut down to the operations of the violation and their neighbours.
        let op = |number| Operation {
            number,
            client: 0,
            member: 1,
            boot: 0,
            call: number,
            ret: number,
            action: Action::HashKv,
            outcome: Outcome::Unknown { why: String::new() },
        };
        let operations: Vec<Operation> = (0..30_000).map(op).collect();
        let violation = Violation::new("rule", "", &[20_000, 3]);
        let page = Page { operations: &operations, violation: Some(&violation), ..page };
        let shown: Vec<u64> = page.shown_operations().iter().map(|op| op.number).collect();
        assert_eq!((shown.len(), &shown[..2]), (OPERATIONS_MAX, &[3, 15_001][..]));
        assert!(page.html().contains("\"failed\":30000"));
    }
}
