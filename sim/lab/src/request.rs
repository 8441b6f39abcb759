//! The lab's own HTTP client. It is a mode of this executable, which runs on a simulated machine like any other program.
//!
//! The simulation kills a request that takes too long, so the client has no timeout.

use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;
use std::process::ExitCode;

const FLAG: &str = "--internal-request";
/// The exit code after a status of 4xx, which a repetition would get too.
pub(crate) const REJECTED: u8 = 4;

/// Returns the arguments for a request. An empty body makes it a GET.
pub(crate) fn arguments(address: String, path: &str, body: &str) -> Vec<String> {
    vec![FLAG.to_owned(), address, path.to_owned(), body.to_owned()]
}

/// Sends a request and prints the response's body, if this process has the [`arguments`] of one.
pub(crate) fn send_if_asked() -> Option<ExitCode> {
    let args: Vec<String> = std::env::args_os().map(|arg| arg.to_string_lossy().into_owned()).collect();
    let [_, flag, address, path, body] = &args[..] else { return None };
    if flag != FLAG {
        return None;
    }
    let response = match exchange(address, path, body) {
        Ok(response) => response,
        Err(error) => {
            print!("{error}");
            return Some(ExitCode::FAILURE);
        }
    };
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or(("", "the response is incomplete"));
    print!("{body}");
    Some(match head.split(' ').nth(1) {
        Some("200") => ExitCode::SUCCESS,
        Some(status) if status.starts_with('4') => ExitCode::from(REJECTED),
        _ => ExitCode::FAILURE,
    })
}

/// With HTTP/1.0, the response has no chunks, and ends with the connection.
fn exchange(address: &str, path: &str, body: &str) -> io::Result<String> {
    let method = if body.is_empty() { "GET" } else { "POST" };
    let head = format!("{method} {path} HTTP/1.0\r\nHost: {address}\r\nContent-Length: {}", body.len());
    let mut stream = TcpStream::connect(address)?;
    stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}
