//! Renders a run as a self-contained HTML page. The page shows each checker's verdict, and timelines of the
//! clients and members with operations, faults, leaders and commit indexes. It highlights the operations of a
//! violation.
//!
//! The types here define the data that `page.html` reads.

use serde::Serialize;

use crate::history::{Operation, Violation};
use crate::verdict::Verdict;

/// The kind of a mark on a member's timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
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
}

/// An event on a member's timeline.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[allow(missing_docs)]
pub struct Mark {
    pub at: u64,
    /// 0 for all members.
    pub member: u64,
    pub kind: Kind,
    pub value: u64,
    pub text: String,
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
    pub operations: &'a [Operation],
    pub marks: &'a [Mark],
}

impl Page<'_> {
    /// Returns the page's HTML.
    pub fn html(&self) -> String {
        // The data may contain any string, so `<` is escaped to keep it from closing the script element.
        let data = serde_json::to_string(self).unwrap_or_default().replace('<', "\\u003c");
        include_str!("page.html").replace("/*DATA*/null", &data)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
        };
        let html = page.html();
        assert!(html.contains("\"title\":\"a title\"") && html.contains("\\u003c/script>"));
        assert!(!html.contains("/*DATA*/") && !html.contains("<b>bold") && !html.contains("<i>"));
        assert_eq!(html.matches("</script>").count(), 1);
    }
}
