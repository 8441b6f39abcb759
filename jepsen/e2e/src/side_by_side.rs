//! Runs the same command lines with `etcdctl` and `cairnctl` against one server, and compares their output.
//!
//! The command lines must not change the server's state, because they run concurrently and in any order.
//! Commands that change state belong in a [`crate::script::Script`].
//!
//! A line may start with variables and end with its input: `ETCDCTL_HEX=true get a`, `txn <<< ...`. `{EP}` is
//! the server's address, `{DEAD}` refuses connections, `{MUTE}` accepts them and never responds, and `{DIR}`
//! is a temporary directory.

use std::net::{SocketAddr, TcpListener};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use cairn_harness::Cluster;
use socket2::{Domain, Socket, Type};

use crate::background::Background;
use crate::clients::Client;
use crate::matrix::{self, Pair};
use crate::normalise::Names;
use crate::script::Ctl;
use crate::servers::Side;

/// The number of command lines that run concurrently.
const THREADS: usize = 4;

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
            let outcome = clients.run(&Client::installed(), line);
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

    /// Runs each line with each pair of clients of the [`matrix`], and panics if any output differs.
    pub fn expect_same(&self, lines: &[&str]) {
        let different: Vec<_> =
            matrix::pairs().iter().flat_map(|pair| self.differences(pair, lines)).collect();
        assert!(
            different.is_empty(),
            "{} command lines differ:\n\n{}",
            different.len(),
            different.join("\n")
        );
    }

    fn differences(&self, pair: &Pair, lines: &[&str]) -> Vec<String> {
        // etcdctl 3.6 has no v2 commands, and some of those lines would change the state as v3 commands.
        let lines: Vec<_> =
            lines.iter().filter(|line| pair.theirs.minor < 6 || !line.contains("ETCDCTL_API=2")).collect();
        let (next, different) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
        std::thread::scope(|scope| {
            for _ in 0..THREADS {
                scope.spawn(|| {
                    while let Some(line) = lines.get(next.fetch_add(1, Ordering::Relaxed)) {
                        let [theirs, ours] = [&pair.theirs, &pair.ours].map(|client| self.run(client, line));
                        let text = pair
                            .difference("", line, &theirs, &ours)
                            .map(|text| format!("{}\n{text}", pair.describe()));
                        different.lock().expect("the lock is not poisoned").extend(text);
                    }
                });
            }
        });
        different.into_inner().expect("all threads have ended")
    }

    /// Runs a line with one client, and returns its normalised output and exit code.
    pub fn run(&self, client: &Client, line: &str) -> String {
        let (line, input) = line.split_once(" <<< ").unwrap_or((line, ""));
        let endpoint = self.url().replace("http://", "");
        let directory = self.directory().display().to_string();
        let line = line.replace("{EP}", &endpoint).replace("{DEAD}", &self.dead.to_string());
        let mute = self.mute.local_addr().expect("a bound socket").to_string();
        let line = line.replace("{MUTE}", &mute).replace("{DIR}", &directory);
        let mut command =
            client.command(&line, &if line.contains("ETCDCTL_API=2") { self.url() } else { endpoint });
        command.current_dir(self.directory());
        let output =
            Background::start(command, Ctl::default(), client.style.terminal).complete(input.as_bytes());
        let mut rendered = String::new();
        for (stream, bytes) in [("out", output.stdout), ("err", output.stderr)] {
            for line in Names::default().apply(&String::from_utf8_lossy(&bytes)).lines() {
                rendered += &format!("{stream}| {line}\n");
            }
        }
        let code = output.status.code().map_or("by a signal".to_owned(), |code| code.to_string());
        rendered + &format!("exit {code}\n")
    }
}
