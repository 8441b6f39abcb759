//! A log output whose reader may stall: a pipe, a socket or a terminal.
//!
//! The threads that log are needed to run the member, so a write never blocks for long. While the output is
//! full, lines are dropped and counted.

use std::io::{self, Write};
use std::os::fd::AsFd;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

/// How long to wait for a slow reader. After a line has been dropped, writes do not wait at all.
const WRITE_TIMEOUT: Duration = Duration::from_millis(100);

/// A writer that drops lines instead of blocking.
pub(super) struct Stream<W> {
    out: W,
    lost: u64,
    /// Whether the last line was written only in part.
    torn: bool,
}

impl<W: Write + AsFd> Stream<W> {
    pub(super) fn new(out: W) -> Self {
        Self { out, lost: 0, torn: false }
    }

    /// Writes a line or drops it.
    pub(super) fn write(&mut self, line: &str) -> io::Result<()> {
        let timeout = if self.lost == 0 { WRITE_TIMEOUT } else { Duration::ZERO };
        for (number, piece) in line.as_bytes().chunks(cairn_platform::PIPE_BYTES).enumerate() {
            if !self.has_room(timeout) {
                self.lost += 1;
                self.torn |= number > 0;
                return Ok(());
            }
            if std::mem::take(&mut self.torn) {
                self.out.write_all(b"\n")?;
            }
            self.out.write_all(piece)?;
        }
        self.out.flush()
    }

    /// Returns and resets the number of dropped lines, once the output is writable again.
    pub(super) fn recovered(&mut self) -> Option<u64> {
        let recovered = self.lost > 0 && self.has_room(Duration::ZERO);
        recovered.then(|| std::mem::take(&mut self.lost))
    }

    /// Returns whether a write would complete or fail without blocking.
    fn has_room(&self, timeout: Duration) -> bool {
        let limit = Timespec { tv_sec: 0, tv_nsec: timeout.subsec_nanos().into() };
        loop {
            match poll(&mut [PollFd::new(&self.out, PollFlags::OUT)], Some(&limit)) {
                Err(Errno::INTR) => {}
                Err(_) => return true,
                Ok(ready) => return ready > 0,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    #[test]
    fn a_full_pipe_drops_lines_and_reports_the_count_later() {
        let (mut reader, writer) = io::pipe().unwrap();
        let mut stream = Stream::new(writer);
        let line = format!("{}\n", "x".repeat(9999));
        let mut written = 0;
        while stream.lost == 0 {
            stream.write(&line).unwrap();
            written += 1;
            assert!(written < 1000, "the pipe never filled up");
        }
        stream.write("dropped\n").unwrap();
        assert_eq!(stream.recovered(), None, "the pipe is still full");
        let mut read = vec![0; 20_000];
        reader.read_exact(&mut read).unwrap();
        assert_eq!(stream.recovered(), Some(2));
        stream.write("again\n").unwrap();
        drop(stream);
        let mut rest = String::new();
        reader.read_to_string(&mut rest).unwrap();
        assert!(rest.ends_with("x\nagain\n") && !rest.contains("dropped"), "{}", rest.len());
    }
}
