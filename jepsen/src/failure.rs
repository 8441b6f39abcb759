//! The result of a scenario: [`Figures`] if it passed, or a [`Failure`] with evidence.
//!
//! A failure collects notes as it propagates (the seed, the ends of the members' logs, the surrounding
//! operations), so that its printed form is enough to start debugging.

use std::fmt;

/// The reason why a scenario failed, with the collected evidence.
#[derive(Debug)]
pub struct Failure {
    what: String,
    notes: Vec<String>,
}

impl Failure {
    /// Creates a failure without evidence.
    pub fn new(what: impl Into<String>) -> Self {
        Self { what: what.into(), notes: Vec::new() }
    }

    /// Returns the reason without the evidence.
    pub fn what(&self) -> &str {
        &self.what
    }

    /// Adds a piece of evidence, which is printed below the reason.
    #[must_use]
    pub fn note(mut self, note: impl Into<String>) -> Self {
        self.notes.push(note.into());
        self
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "FAILED: {}", self.what)?;
        for note in &self.notes {
            write!(f, "\n{note}")?;
        }
        Ok(())
    }
}

impl std::error::Error for Failure {}

impl From<String> for Failure {
    fn from(what: String) -> Self {
        Self::new(what)
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        Self::new(error.to_string())
    }
}

/// Named measurements in the order in which they were taken.
#[derive(Debug, Default)]
pub struct Figures(Vec<(String, String)>);

impl Figures {
    /// Adds one measurement.
    pub fn add(&mut self, name: impl Into<String>, value: impl fmt::Display) {
        self.0.push((name.into(), value.to_string()));
    }

    /// Returns all measurements as pairs of name and value.
    pub fn all(&self) -> &[(String, String)] {
        &self.0
    }

    /// Adds all measurements of `other`.
    pub fn extend(&mut self, other: Figures) {
        self.0.extend(other.0);
    }
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, value) in &self.0 {
            writeln!(f, "{name:<44} {value}")?;
        }
        Ok(())
    }
}
