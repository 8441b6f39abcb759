//! Commands against servers, and DNS queries.

use std::io::Write as _;
use std::net::UdpSocket;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use cairn_e2e::process::{POLL_INTERVAL, cairnctl, etcdctl};
use cairn_e2e::script::split;

/// How long anything that has to happen in the end may take.
const EVENTUALLY: Duration = Duration::from_secs(60);

/// Waits for something; panics when it does not come in time.
pub(super) fn eventually<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + EVENTUALLY;
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(Instant::now() < deadline, "{what}: not after {EVENTUALLY:?}");
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn run(command: Command, line: &str) -> Result<String, String> {
    run_with(command, line, "")
}

fn run_with(mut command: Command, line: &str, input: &str) -> Result<String, String> {
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("ETCD") {
            command.env_remove(name);
        }
    }
    command.args(split(line)).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("the client starts");
    // A command that has ended before it read everything says so itself.
    let _ = child.stdin.take().expect("it is piped").write_all(input.as_bytes());
    let output = child.wait_with_output().expect("it ends");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

/// What Debian's `etcdctl` prints; its errors if it fails.
pub(super) fn try_ctl(endpoint: &str, line: &str) -> Result<String, String> {
    let mut command = Command::new(etcdctl());
    command.env("ETCDCTL_API", "3").args(["--endpoints", endpoint]);
    run(command, line)
}

/// A transaction, in the words that `etcdctl txn` reads. It must succeed.
pub(super) fn txn(endpoint: &str, input: &str) {
    let mut command = Command::new(etcdctl());
    command.env("ETCDCTL_API", "3").args(["--endpoints", endpoint]);
    run_with(command, "txn", input).unwrap_or_else(|error| panic!("etcdctl txn: {error}"));
}

/// The same for a command that must succeed.
pub(super) fn ctl(endpoint: &str, line: &str) -> String {
    try_ctl(endpoint, line).unwrap_or_else(|error| panic!("etcdctl {line}: {error}"))
}

/// Enables authentication, with the user `root:r`.
pub(super) fn enable_auth(endpoint: &str) {
    for line in ["user add root:r", "user grant-role root root", "auth enable"] {
        ctl(endpoint, line);
    }
}

/// Invalidates the tokens of `root:r` by setting the same password again.
pub(super) fn invalidate_tokens(endpoint: &str) {
    let line = format!("--endpoints={endpoint} --user=root:r user passwd root --interactive=false");
    run_with(Command::new(etcdctl()), &line, "r\n").expect("root may change its password");
}

/// What our client prints, which must succeed.
pub(super) fn ours(endpoint: &str, line: &str) -> String {
    let mut command = Command::new(cairnctl());
    command.args(["--endpoints", endpoint]);
    run(command, line).unwrap_or_else(|error| panic!("cairnctl {line}: {error}"))
}

/// A query for one name in the form of the wire; type 1 is A.
pub(super) fn query(name: &str, kind: u16) -> Vec<u8> {
    let mut packet = vec![0x12, 0x34, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in name.split('.').filter(|label| !label.is_empty()) {
        packet.push(u8::try_from(label.len()).expect("a label is short"));
        packet.extend_from_slice(label.as_bytes());
    }
    packet.push(0);
    packet.extend_from_slice(&kind.to_be_bytes());
    packet.extend_from_slice(&[0, 1]);
    packet
}

/// What a name server sends back; `None` when that is nothing.
pub(super) fn send(port: u16, packet: &[u8], wait: Duration) -> Option<Vec<u8>> {
    let socket = UdpSocket::bind("127.0.0.1:0").expect("a free port");
    socket.set_read_timeout(Some(wait)).expect("a time above zero");
    socket.send_to(packet, ("127.0.0.1", port)).expect("loopback takes it");
    let mut answer = vec![0; 65_535];
    let len = socket.recv(&mut answer).ok()?;
    answer.truncate(len);
    Some(answer)
}

/// The addresses of a name, or the code of the refusal: 3 for a name that does not exist.
pub(super) fn resolve(port: u16, name: &str) -> Result<Vec<[u8; 4]>, u8> {
    let question = query(name, 1);
    let answer = send(port, &question, Duration::from_secs(5)).ok_or(u8::MAX)?;
    let (code, records) = (answer[3] & 15, u16::from_be_bytes([answer[6], answer[7]]));
    if code != 0 {
        return Err(code);
    }
    // Each answer of type A: its name, ten bytes and the address.
    let (mut found, mut at) = (Vec::new(), question.len());
    for _ in 0..records {
        at += if answer[at] & 0xc0 == 0xc0 {
            2
        } else {
            answer[at..].iter().position(|byte| *byte == 0).expect("a name ends") + 1
        };
        let len = usize::from(u16::from_be_bytes([answer[at + 8], answer[at + 9]]));
        if answer[at..at + 2] == [0, 1] {
            found.push(answer[at + 10..at + 14].try_into().expect("four bytes"));
        }
        at += 10 + len;
    }
    found.sort_unstable();
    Ok(found)
}
