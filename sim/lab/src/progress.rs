//! Shows the progress on the standard error: a bar on a terminal, and otherwise a line for each step.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

const REDRAW_INTERVAL: Duration = Duration::from_millis(200);
const TEMPLATE: &str = "{spinner} {prefix} {bar:24} {pos}/{len} {elapsed} {wide_msg}";

/// The bar is cleared on drop.
pub(crate) struct Progress(ProgressBar);

impl Progress {
    pub(crate) fn new(title: &'static str, steps: usize) -> Self {
        let style = ProgressStyle::with_template(TEMPLATE).expect("the template is valid");
        let bar = ProgressBar::new(steps as u64).with_style(style).with_prefix(title);
        bar.enable_steady_tick(REDRAW_INTERVAL);
        Self(bar)
    }

    pub(crate) fn step(&self, message: String) {
        self.0.inc(1);
        if self.0.is_hidden() {
            eprintln!("  {message}");
        }
        self.0.set_message(message);
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}
