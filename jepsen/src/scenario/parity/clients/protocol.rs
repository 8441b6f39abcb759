//! The interface of the client programs.
//!
//! - Each argument is `CELL=HOST:PORT,...`. Unless `PARITY_PASSWORD` is empty, the program uses the certificates in its
//!   working directory, and logs in as `application`.
//! - Each cell attaches `lease/CELL` to a lease of 10 s that it renews. It watches `tick`, and reopens a watch that ends.
//! - Each line of the input is a number. Each cell then starts a request with a deadline of 10 s:
//!   a put of `put/CELL/NUMBER` if the number is even, and otherwise a linearizable get of `key/NUMBER`.
//! - Each line of the output has the Unix time in milliseconds, the cell, a [`Kind`], a number and an error, with tabs
//!   between them. Other lines are only for the reader of the log.

use std::time::{Duration, SystemTime};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The cell is set up.
    Ready,
    /// The request with this number has ended, after all of the library's retries.
    Response,
    /// The watch has received this version of `tick`.
    Event,
    /// The application has seen the end of its watch, or of its wait for a lock.
    Ended,
    /// The application believes that its lease is lost.
    Lost,
    /// An API server was ready before and after a write that failed.
    Misled,
}

/// A line of a program's output.
#[derive(Clone, Debug)]
pub(crate) struct Record {
    pub(crate) at: SystemTime,
    pub(crate) cell: String,
    pub(crate) kind: Kind,
    pub(crate) number: u64,
    pub(crate) error: String,
}

impl Record {
    pub(crate) fn parse(line: &str) -> Option<Self> {
        let mut fields = line.splitn(5, '\t');
        let at = SystemTime::UNIX_EPOCH + Duration::from_millis(fields.next()?.parse().ok()?);
        let cell = fields.next()?.to_owned();
        let kind = match fields.next()? {
            "ready" => Kind::Ready,
            "response" => Kind::Response,
            "event" => Kind::Event,
            "ended" => Kind::Ended,
            "lost" => Kind::Lost,
            "misled" => Kind::Misled,
            _ => return None,
        };
        let number = fields.next()?.parse().ok()?;
        let error = fields.next()?.to_owned();
        Some(Self { at, cell, kind, number, error })
    }
}
