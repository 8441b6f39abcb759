//! Progress of long operations, for people: nothing is drawn unless the standard error is a terminal.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

const REDRAW: Duration = Duration::from_millis(200);

/// A bar that disappears with its owner.
pub(crate) struct Progress(ProgressBar);

impl Progress {
    /// Counts things of which there are `total`.
    pub(crate) fn counting(total: u64) -> Self {
        Self::styled(ProgressBar::new(total), "{wide_bar} {human_pos}/{human_len} {percent}% {eta}")
    }

    /// Counts bytes, whose total is told later.
    pub(crate) fn bytes() -> Self {
        Self::styled(ProgressBar::no_length(), "{wide_bar} {bytes}/{total_bytes} {bytes_per_sec} {eta}")
    }

    /// Counts things whose number nobody knows.
    pub(crate) fn endless(what: &str) -> Self {
        Self::styled(ProgressBar::no_length(), &format!("{{spinner}} {{human_pos}} {what} ({{per_sec}})"))
    }

    fn styled(bar: ProgressBar, template: &str) -> Self {
        if let Ok(style) = ProgressStyle::with_template(template) {
            bar.set_style(style);
        }
        bar.enable_steady_tick(REDRAW);
        Self(bar)
    }

    /// Sets how much is done, and of how much.
    pub(crate) fn set(&self, done: u64, total: Option<u64>) {
        if let Some(total) = total {
            self.0.set_length(total);
        }
        self.0.set_position(done);
    }

    /// One more is done.
    pub(crate) fn step(&self) {
        self.0.inc(1);
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}
