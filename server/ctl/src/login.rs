//! `--user`, `--password` and `--auth-jwt-token`, and the password prompt.

use std::io::{self, BufRead as _, IsTerminal as _, Write as _};
use std::os::fd::AsFd;

use clap::Args;
use nix::sys::termios::{LocalFlags, SetArg, tcgetattr, tcsetattr};
use tonic::metadata::AsciiMetadataValue;
use tonic::{Code, Status};

use crate::compat::SINCE_3_7;
use crate::error::{CtlError, EXIT_BAD_CONNECTION, Outcome};
use crate::output::print;

/// The credential flags.
#[derive(Clone, Default, Args)]
pub(crate) struct Login {
    /// username[:password] for authentication (prompt if password is not supplied)
    #[allow(rustdoc::broken_intra_doc_links, reason = "the brackets are part of the help")]
    #[arg(long, global = true, default_value = "")]
    pub(crate) user: String,
    /// password for authentication (if this option is used, --user option shouldn't include password)
    #[arg(long, global = true, default_value = "")]
    pub(crate) password: String,
    /// JWT token used for authentication (if this option is used, --user and --password should not be set)
    #[arg(long, global = true, default_value = "", display_order = SINCE_3_7)]
    pub(crate) auth_jwt_token: String,
}

/// How a command authenticates.
#[derive(Clone)]
pub(crate) enum Credentials {
    /// A user's name and password.
    Password(String, String),
    /// A token that another program has obtained.
    Token(AsciiMetadataValue),
}

impl std::fmt::Debug for Login {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Login(..)")
    }
}

impl Login {
    /// Creates the flags for a user and a password.
    pub(crate) fn of(user: &str, password: &str) -> Self {
        Self { user: user.to_owned(), password: password.to_owned(), ..Self::default() }
    }

    /// Returns the credentials, if any, and prompts for a missing password. A token takes precedence over a user.
    pub(crate) fn credentials(&self) -> Outcome<Option<Credentials>> {
        if !self.auth_jwt_token.is_empty() {
            let token = self.auth_jwt_token.parse();
            let token =
                token.map_err(|_| CtlError::args("--auth-jwt-token contains an invalid character"))?;
            return Ok(Some(Credentials::Token(token)));
        }
        let (name, password) = match self.user.split_once(':') {
            _ if self.user.is_empty() => return Ok(None),
            _ if !self.password.is_empty() => (self.user.as_str(), self.password.clone()),
            Some((name, password)) => (name, password.to_owned()),
            None => (self.user.as_str(), read_password("Password: ")?),
        };
        Ok(Some(Credentials::Password(name.to_owned(), password)))
    }
}

/// Converts the error of a rejected login.
pub(crate) fn denied(status: &Status) -> CtlError {
    let text = match status.code() {
        Code::Unknown => crate::error::grpc_text(status),
        _ => crate::error::status_text(status),
    };
    CtlError::new(EXIT_BAD_CONNECTION, text)
}

/// Prompts for a password, without echo on a terminal.
pub(crate) fn read_password(prompt: &str) -> Outcome<String> {
    let read = || {
        print(prompt.as_bytes())?;
        io::stdout().flush()?;
        let line = read_password_line();
        print(b"\n")?;
        line
    };
    if io::stdin().is_terminal() { without_echo(&io::stdin(), read)? } else { read() }
}

/// Runs `read` while the terminal does not echo. Input that was typed ahead is kept, for scripts.
fn without_echo<T>(terminal: &impl AsFd, read: impl FnOnce() -> T) -> io::Result<T> {
    let original = tcgetattr(terminal)?;
    let mut hidden = original.clone();
    hidden.local_flags.remove(LocalFlags::ECHO);
    tcsetattr(terminal, SetArg::TCSANOW, &hidden)?;
    let outcome = read();
    tcsetattr(terminal, SetArg::TCSANOW, &original)?;
    Ok(outcome)
}

/// Reads a password from stdin. An empty input means that its writer has failed, and an empty password would admit anybody.
pub(crate) fn read_password_line() -> Outcome<String> {
    if io::stdin().lock().fill_buf()?.is_empty() {
        return Err(CtlError::args("empty password"));
    }
    read_line()
}

/// Reads a line from stdin, without its line ending.
pub(crate) fn read_line() -> Outcome<String> {
    let mut line = String::new();
    std::io::stdin().read_line(&mut line)?;
    Ok(line.trim_end_matches(['\r', '\n']).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_terminal_does_not_echo_while_a_password_is_read() {
        let terminal = std::fs::File::open("/dev/ptmx").unwrap();
        let echoes = || tcgetattr(&terminal).unwrap().local_flags.contains(LocalFlags::ECHO);
        assert_eq!((echoes(), without_echo(&terminal, echoes).unwrap(), echoes()), (true, false, true));
    }
}
