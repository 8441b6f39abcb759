//! The trace of a run: a hash of every step and, on request, readable lines.
//!
//! **Invariant:** every step is hashed in order, so two runs with equal hashes behaved identically. Printing
//! and recording never change the hash.

use super::recording::{RecordedData, Recording};

/// The kind of a step. The numbers are part of the hash.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Tag {
    Iteration = 1,
    Output = 2,
    Message = 3,
    Commit = 4,
    Response = 5,
    WatchResponse = 6,
    Fault = 7,
}

/// Hashes steps (with a variant of FNV-1a), and prints or records lines.
#[derive(Debug)]
pub(crate) struct Trace {
    hash: u64,
    verbose: bool,
    recording: Option<Recording>,
}

impl Trace {
    /// Returns a trace that prints its lines if `verbose`, and stores them if there is a recording.
    pub(crate) fn new(verbose: bool, recording: Option<Recording>) -> Self {
        Self { hash: 0xcbf2_9ce4_8422_2325, verbose, recording }
    }

    pub(crate) fn hash(&self) -> u64 {
        self.hash
    }

    /// Hashes a step and the numbers that identify it.
    pub(crate) fn step(&mut self, tag: Tag, words: &[u64]) {
        self.words(&[tag as u64]);
        self.words(words);
    }

    /// Hashes further details of the last step.
    pub(crate) fn words(&mut self, words: &[u64]) {
        for word in words {
            self.hash = (self.hash ^ word).wrapping_mul(0x0000_0100_0000_01b3).rotate_left(23);
        }
    }

    /// Hashes the payload of the last step.
    pub(crate) fn bytes(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(8) {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            self.words(&[u64::from_le_bytes(word)]);
        }
    }

    /// Prints or records a line with its time, if either is enabled.
    pub(super) fn line(&self, now: u64, text: impl FnOnce() -> String) {
        if self.verbose || self.recording.is_some() {
            let text = text();
            let line = format!("{:>12.6} {text}", now as f64 / 1e9);
            if self.verbose {
                println!("{line}");
            }
            self.record(|recorded| {
                recorded.now = now;
                recorded.lines.push(line);
                recorded.describe_event(|| text);
            });
        }
    }

    /// Updates the recording, if there is one.
    pub(crate) fn record(&self, update: impl FnOnce(&mut RecordedData)) {
        if let Some(recording) = &self.recording {
            recording.with(update);
        }
    }
}
