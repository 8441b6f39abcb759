//! Progress bars for slow operations. They are drawn only if stderr is a terminal, and not under etcd's names.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

use crate::compat::Tool;

const REDRAW_INTERVAL: Duration = Duration::from_millis(200);

/// A progress bar that is cleared on drop.
pub(crate) struct Progress(ProgressBar);

impl Progress {
    /// Creates a bar for `total` items.
    pub(crate) fn counting(total: u64) -> Self {
        Self::styled(ProgressBar::new(total), "{wide_bar} {human_pos}/{human_len} {percent}% {eta}")
    }

    /// Creates a bar for bytes, whose total is set later.
    pub(crate) fn bytes() -> Self {
        Self::styled(ProgressBar::no_length(), "{wide_bar} {bytes}/{total_bytes} {bytes_per_sec} {eta}")
    }

    /// Creates a spinner for an unknown number of items.
    pub(crate) fn spinner(what: &str) -> Self {
        Self::styled(ProgressBar::no_length(), &format!("{{spinner}} {{human_pos}} {what} ({{per_sec}})"))
    }

    /// Creates a bar for a few long steps, with a line for a message.
    pub(crate) fn steps(what: &str) -> Self {
        let template = format!("{{bar:30}} {{pos}}/{{len}} {what}, {{elapsed}}\n{{spinner}} {{msg}}");
        Self::styled(ProgressBar::new(0), &template)
    }

    fn styled(bar: ProgressBar, template: &str) -> Self {
        if Tool::current() != Tool::Cairnctl {
            return Self(ProgressBar::hidden());
        }
        if let Ok(style) = ProgressStyle::with_template(template) {
            bar.set_style(style);
        }
        bar.enable_steady_tick(REDRAW_INTERVAL);
        Self(bar)
    }

    /// Sets the position, and the total if it is known.
    pub(crate) fn set(&self, done: u64, total: Option<u64>) {
        if let Some(total) = total {
            self.0.set_length(total);
        }
        self.0.set_position(done);
    }

    /// Shows a message. Returns false if the bar is not drawn.
    pub(crate) fn show(&self, message: &str) -> bool {
        self.0.set_message(message.to_owned());
        !self.0.is_hidden()
    }

    /// Hides the bar while `action` uses the terminal.
    pub(crate) fn suspend<T>(&self, action: impl FnOnce() -> T) -> T {
        self.0.suspend(action)
    }

    /// Advances by one item.
    pub(crate) fn step(&self) {
        self.0.inc(1);
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}
