//! Runs the same command lines with `etcdctl` and `cairnctl` against one server, and compares their output.
//!
//! The command lines must not change the server's state, because they run concurrently and in any order.
//! Commands that change state belong in a [`crate::script::Script`].
//!
//! A line may start with variables and end with its input: `ETCDCTL_HEX=true get a`, `txn <<< ...`. `{EP}` is
//! the server's address, `{DEAD}` refuses connections, `{MUTE}` accepts them and never responds, and `{DIR}`
//! is a temporary directory.

use std::net::{SocketAddr, TcpListener};

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{LazyLock, Mutex};

use cairn_harness::{Cluster, diff, programs};
use regex::Regex;
use socket2::{Domain, Socket, Type};

use crate::ctl::{Tool, cairnctl_as, run_with_input};
use crate::normalise::Names;
use crate::script::split;
use crate::servers::Side;

/// The number of command lines that run concurrently.
const THREADS: usize = 4;

/// The timestamp at the start of Go's log lines.
static TIME: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"^\d+/\d+/\d+ [\d:.]+ |^\d{4}-\d\d-\d\d [\d:.]+ [A-Z] \| ").expect("valid"));

/// A single-member Cairn cluster and two addresses without a server.
#[derive(Debug)]
pub struct SideBySide {
    cluster: Cluster,
    // Bound but not listening, so connections are refused and no other process can take the port.
    _dead: Socket,
    dead: SocketAddr,
    // The kernel completes connections to this listener, but nothing reads from them.
    mute: TcpListener,
}

impl SideBySide {
    /// Starts Cairn and runs the setup commands, which must succeed.
    pub fn start(flags: &[&str], setup: &[&str]) -> Self {
        let cluster = Side::Cairn.start(1, flags);
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
        socket.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).expect("a loopback port");
        let dead = socket.local_addr().ok().and_then(|address| address.as_socket()).expect("an address");
        let mute = TcpListener::bind("127.0.0.1:0").expect("a loopback port");
        let clients = Self { cluster, _dead: socket, dead, mute };
        for line in setup {
            let outcome = clients.run(&Tool::Etcdctl.binary(), line);
            assert!(outcome.ends_with("exit 0\n"), "$ {line}\n{outcome}");
        }
        clients
    }

    /// Returns the server's URL.
    pub fn url(&self) -> String {
        self.cluster.client_url(0)
    }

    /// Returns the temporary directory.
    pub fn directory(&self) -> &std::path::Path {
        self.cluster.directory()
    }

    /// Runs each line with both clients, and panics if any output differs.
    pub fn expect_same(&self, lines: &[&str]) {
        let (next, different) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
        let ours = cairnctl_as("etcdctl");
        std::thread::scope(|scope| {
            for _ in 0..THREADS {
                scope.spawn(|| {
                    while let Some(line) = lines.get(next.fetch_add(1, Ordering::Relaxed)) {
                        let [theirs, ours] =
                            [&Tool::Etcdctl.binary(), &ours].map(|client| self.run(client, line));
                        if theirs != ours {
                            let text = format!("$ {line}\n{}", diff(&theirs, &ours));
                            different.lock().expect("the lock is not poisoned").push(text);
                        }
                    }
                });
            }
        });
        let different = different.into_inner().expect("all threads have ended");
        assert!(
            different.is_empty(),
            "{} of {} command lines differ (- etcdctl, + cairnctl):\n\n{}",
            different.len(),
            lines.len(),
            different.join("\n")
        );
    }

    /// Runs a line with one client, and returns its normalised output and exit code.
    pub fn run(&self, client: &std::path::Path, line: &str) -> String {
        let (line, input) = line.split_once(" <<< ").unwrap_or((line, ""));
        let endpoint = self.url().replace("http://", "");
        let directory = self.directory().display().to_string();
        let line = line.replace("{EP}", &endpoint).replace("{DEAD}", &self.dead.to_string());
        let mute = self.mute.local_addr().expect("a bound socket").to_string();
        let mut words = split(&line.replace("{MUTE}", &mute).replace("{DIR}", &directory));
        let mut command = programs::command(client);
        let is_variable = |word: &String| word.starts_with("ETCDCTL_") && word.contains('=');
        let variables: Vec<_> = words.iter().take_while(|word| is_variable(word)).cloned().collect();
        words.drain(..variables.len());
        for (name, value) in variables.iter().filter_map(|word| word.split_once('=')) {
            command.env(name, value);
        }
        if !line.contains("--endpoints") && !line.contains("ETCDCTL_ENDPOINTS") {
            let scheme = if line.contains("ETCDCTL_API=2") { "http://" } else { "" };
            command.arg(format!("--endpoints={scheme}{endpoint}"));
        }
        command.args(words).current_dir(self.directory());
        let output = run_with_input(&mut command, input);
        let mut rendered = String::new();
        for (stream, text) in [("out", output.stdout), ("err", output.stderr)] {
            let text = Names::default().apply(&text);
            // Ignore the client library's log, cairnctl's reason for a failed connection, and etcdctl's
            // complaint that there is no terminal.
            let ignored = ["{\"level\":", "cannot connect to ", "stty: "];
            for line in text.lines().filter(|line| !ignored.iter().any(|prefix| line.starts_with(prefix))) {
                rendered += &format!("{stream}| {}\n", TIME.replace(line, ""));
            }
        }
        let code = output.code.map_or("by a signal".to_owned(), |code| code.to_string());
        rendered + &format!("exit {code}\n")
    }
}
