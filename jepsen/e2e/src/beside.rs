//! `etcdctl` and `cairnctl` side by side at the same server: the same command line, the same answer.
//!
//! For command lines that leave the server as it is, so that they can run in any order and several at a time. What
//! changes something belongs into a [`crate::script::Script`]. Each line may begin with variables and end with its input:
//! `ETCDCTL_HEX=true get a`, `txn <<< ...`. `{EP}` is the server, `{DEAD}` an address that refuses connections, `{MUTE}` one
//! that accepts them and never answers, `{DIR}` a folder.

use std::io::Write as _;
use std::net::{SocketAddr, TcpListener};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{LazyLock, Mutex};

use regex::Regex;
use socket2::{Domain, Socket, Type};

use crate::normalise::Names;
use crate::process::{Cluster, Ports, Side, cairnctl_as, etcdctl};
use crate::script::split;

/// Command lines that run at the same time.
const THREADS: usize = 4;

/// The time at the beginning of Go's log lines.
static TIME: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"^\d+/\d+/\d+ [\d:.]+ |^\d{4}-\d\d-\d\d [\d:.]+ [A-Z] \| ").expect("valid"));

/// A server of one member, and an address without a server.
#[derive(Debug)]
pub struct Beside {
    cluster: Cluster,
    // Bound and never listening: connections are refused, and nobody else gets the port.
    _dead: Socket,
    dead: SocketAddr,
    // The kernel accepts what nobody takes.
    mute: TcpListener,
}

impl Beside {
    /// Starts our server and prepares it with these command lines, which must succeed.
    pub fn start(flags: &[&str], preparations: &[&str]) -> Self {
        let flags: Vec<_> = flags.iter().map(ToString::to_string).collect();
        let cluster = Cluster::start(Side::Ours, &[Ports::free()], &flags);
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
        socket.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).expect("a loopback port");
        let dead = socket.local_addr().ok().and_then(|address| address.as_socket()).expect("an address");
        let mute = TcpListener::bind("127.0.0.1:0").expect("a loopback port");
        let beside = Self { cluster, _dead: socket, dead, mute };
        for line in preparations {
            let outcome = beside.run(&etcdctl(), line);
            assert!(outcome.ends_with("exit 0\n"), "$ {line}\n{outcome}");
        }
        beside
    }

    /// The URL of the server.
    pub fn url(&self) -> String {
        self.cluster.client_url(0)
    }

    /// A folder for files, deleted at the end.
    pub fn folder(&self) -> &std::path::Path {
        self.cluster.folder()
    }

    /// Runs each line with both clients, and panics with the differences.
    pub fn expect_same(&self, lines: &[&str]) {
        let (next, different) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
        let ours = cairnctl_as("etcdctl");
        std::thread::scope(|scope| {
            for _ in 0..THREADS {
                scope.spawn(|| {
                    while let Some(line) = lines.get(next.fetch_add(1, Ordering::Relaxed)) {
                        let [theirs, ours] = [&etcdctl(), &ours].map(|client| self.run(client, line));
                        if theirs != ours {
                            let text = format!("$ {line}\n{}", crate::diff::lines(&theirs, &ours));
                            different.lock().expect("nobody panics with it").push(text);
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

    /// What a client says to a line, and its exit code.
    pub fn run(&self, client: &std::path::Path, line: &str) -> String {
        let (line, input) = line.split_once(" <<< ").unwrap_or((line, ""));
        let endpoint = self.url().replace("http://", "");
        let folder = self.folder().display().to_string();
        let line = line.replace("{EP}", &endpoint).replace("{DEAD}", &self.dead.to_string());
        let mute = self.mute.local_addr().expect("a bound socket").to_string();
        let mut words = split(&line.replace("{MUTE}", &mute).replace("{DIR}", &folder));
        let mut command = Command::new(client);
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("ETCD") {
                command.env_remove(name);
            }
        }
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
        command.args(words).current_dir(self.folder());
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("the client starts");
        // A client that does not read has ended before.
        let _ = child.stdin.take().expect("piped").write_all(input.as_bytes());
        let output = child.wait_with_output().expect("the client ends");
        let mut rendered = String::new();
        for (stream, bytes) in [("out", output.stdout), ("err", output.stderr)] {
            let text = Names::default().apply(&String::from_utf8_lossy(&bytes));
            // What the client library logs is its own affair, and Go's log lines begin with the time.
            // `cairnctl` says why there is no connection, and `etcdctl` that there is no terminal.
            let own = ["{\"level\":", "cannot connect to ", "stty: "];
            for line in text.lines().filter(|line| !own.iter().any(|own| line.starts_with(own))) {
                rendered += &format!("{stream}| {}\n", TIME.replace(line, ""));
            }
        }
        let code = output.status.code().map_or("by a signal".to_owned(), |code| code.to_string());
        rendered + &format!("exit {code}\n")
    }
}
