//! What a long command tells the operator: each change as a line, and each wait as a line or below a progress bar.

use std::io::IsTerminal as _;

use super::printable;
use crate::error::Outcome;
use crate::login::read_line;
use crate::output::{print, print_line};
use crate::progress::Progress;

#[derive(Default)]
pub(super) struct Report {
    progress: Option<Progress>,
    /// The last line, which is not repeated.
    printed: String,
}

impl Report {
    /// Shows how many members are done, if the output goes to a terminal.
    pub(super) fn count(&mut self, done: usize, total: usize) {
        if std::io::stdout().is_terminal() {
            let progress = self.progress.get_or_insert_with(|| Progress::steps("members"));
            progress.set(done as u64, Some(total as u64));
        }
    }

    pub(super) fn line(&mut self, text: &str) -> Outcome {
        if text == self.printed {
            return Ok(());
        }
        text.clone_into(&mut self.printed);
        self.suspend(|| print_line(text))
    }

    /// Says what the command waits for. The text may be from a server.
    pub(super) fn waiting(&mut self, text: &str) -> Outcome {
        let text = printable(text);
        if self.progress.as_ref().is_some_and(|progress| progress.show(&text)) {
            Ok(())
        } else {
            self.line(&text)
        }
    }

    /// Asks a question on the terminal, and returns whether the answer is yes.
    pub(super) fn confirm(&mut self, question: &str) -> Outcome<bool> {
        self.printed.clear();
        let answer =
            self.suspend(|| print(format!("{question} [y/N] ").as_bytes()).and_then(|()| read_line()))?;
        Ok(["y", "yes"].contains(&answer.trim().to_lowercase().as_str()))
    }

    fn suspend<T>(&self, action: impl FnOnce() -> T) -> T {
        match &self.progress {
            Some(progress) => {
                progress.show("");
                progress.suspend(action)
            }
            None => action(),
        }
    }
}
