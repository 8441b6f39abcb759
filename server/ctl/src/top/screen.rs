//! The terminal of the live view: an alternate screen, and single keys without echo.
//!
//! Invariant: the terminal's settings are restored when the view ends, also by a signal.

use std::io::{self, Read as _};

use nix::sys::termios::{self, LocalFlags, SetArg, SpecialCharacterIndices, Termios};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;

use super::shorten::shorten;
use crate::error::Outcome;
use crate::output;

/// Switches to the alternate screen and hides the cursor, and the reverse.
const ENTER: &str = "\x1b[?1049h\x1b[?25l";
const LEAVE: &str = "\x1b[?25h\x1b[?1049l";
const HOME: &str = "\x1b[H";
const CLEAR_LINE: &str = "\x1b[2K";
const CLEAR_BELOW: &str = "\x1b[J";
const CONTROL_C: u8 = 3;

pub(super) enum Input {
    Key(u8),
    Resized,
    Quit,
}

pub(super) struct Screen {
    /// The settings to restore; `None` if the input is no terminal.
    settings: Option<Termios>,
    keys: mpsc::Receiver<u8>,
    interrupted: Signal,
    terminated: Signal,
    resized: Signal,
}

impl Screen {
    pub(super) fn enter() -> Outcome<Self> {
        let (sender, keys) = mpsc::channel(1);
        let screen = Self {
            settings: termios::tcgetattr(io::stdin()).ok(),
            keys,
            interrupted: signal(SignalKind::interrupt())?,
            terminated: signal(SignalKind::terminate())?,
            resized: signal(SignalKind::window_change())?,
        };
        if let Some(mut raw) = screen.settings.clone() {
            // Without `ISIG`, no key can stop or end the process while the terminal has these settings.
            raw.local_flags.remove(LocalFlags::ICANON | LocalFlags::ECHO | LocalFlags::ISIG);
            raw.control_chars[SpecialCharacterIndices::VMIN as usize] = 1;
            termios::tcsetattr(io::stdin(), SetArg::TCSANOW, &raw).map_err(io::Error::from)?;
            // The runtime would wait for a read of its own at the exit.
            std::thread::spawn(move || {
                io::stdin().lock().bytes().map_while(Result::ok).try_for_each(|key| sender.blocking_send(key))
            });
        }
        output::print_styled(ENTER.as_bytes())?;
        Ok(screen)
    }

    /// Returns the number of lines and of columns.
    pub(super) fn size() -> (usize, usize) {
        let (height, width) = console::Term::stdout().size();
        (height.into(), width.into())
    }

    /// Replaces the screen's contents with as many lines as fit.
    pub(super) fn draw(&self, lines: &[String]) -> Outcome {
        let (height, width) = Self::size();
        let mut text = HOME.to_owned();
        for line in lines.iter().take(height.saturating_sub(1)) {
            text.extend([CLEAR_LINE, &shorten(line, width), "\n"]);
        }
        text.push_str(CLEAR_BELOW);
        output::print_styled(text.as_bytes())
    }

    /// Waits for a key or a signal. This method is cancel-safe.
    pub(super) async fn input(&mut self) -> Input {
        tokio::select! {
            Some(key) = self.keys.recv() => match key {
                b'q' | CONTROL_C => Input::Quit,
                key => Input::Key(key),
            },
            _ = self.resized.recv() => Input::Resized,
            _ = self.interrupted.recv() => Input::Quit,
            _ = self.terminated.recv() => Input::Quit,
        }
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // Both steps fail only if the terminal is gone.
        let _ = output::print_styled(LEAVE.as_bytes());
        if let Some(settings) = &self.settings {
            let _ = termios::tcsetattr(io::stdin(), SetArg::TCSANOW, settings);
        }
    }
}
