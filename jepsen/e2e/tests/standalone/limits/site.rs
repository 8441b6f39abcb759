//! One process in each role, with every port that the role's help offers.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{TcpStream, UdpSocket};
use std::time::Duration;

use cairn_e2e::ctl::output;
use cairn_e2e::servers::Side;
use cairn_harness::{Process, free_port, loopback_url, programs, usage};
use regex::Regex;
use tempfile::TempDir;
use tonic::Code;

use crate::dns_client::query;
use crate::http2::{Connection, field};
use crate::json::send_json;

pub(super) const OPEN_FILES: usize = 1024;
/// The cap on each process's resident memory. The kernel caps its heap, with reserved addresses, at eight times as much.
const MEMORY_BYTES_MAX: u64 = 512 << 20;
const MEMBER: &str = "--enable-v2 --quota-backend-bytes=80000000 --max-txn-ops=300";

/// A TCP port, and what it was found to serve.
#[derive(Debug)]
pub(super) struct Port {
    pub(super) role: &'static str,
    pub(super) flag: String,
    pub(super) number: u16,
    pub(super) has_grpc: bool,
    pub(super) has_json: bool,
    pub(super) pid: u32,
}

pub(super) struct Site {
    pub(super) ports: Vec<Port>,
    processes: Vec<Process>,
    /// A name server that never responds.
    name_server: UdpSocket,
    directory: TempDir,
}

impl Site {
    pub(super) fn start() -> Self {
        let mut site = Self {
            ports: Vec::new(),
            processes: Vec::new(),
            name_server: UdpSocket::bind("127.0.0.1:0").unwrap(),
            directory: tempfile::tempdir().unwrap(),
        };
        let advertise =
            "--advertise-client-urls={listen-client-urls} --initial-advertise-peer-urls={listen-peer-urls}";
        let member = |name| {
            format!("{MEMBER} {advertise} --name={name} --initial-cluster={name}={{listen-peer-urls}}")
        };
        site.add("member", "", &format!("{} --audit-log=audit.log", member("a")), "listen-client-http-urls");
        site.add("split member", "", &member("b"), "");
        let [client, peer] =
            ["listen-client-urls", "listen-peer-urls"].map(|flag| site.port("member", flag).url());
        site.add("gRPC proxy", "grpc-proxy start", &format!("--endpoints={client}"), "");
        site.add("gateway", "gateway start", &format!("--endpoints={client}"), "");
        site.add("HTTP proxy", "", &format!("--proxy=on --initial-cluster=a={peer}"), "listen-peer-urls");
        site
    }

    /// Starts a role with all of its flags for listening, except `unused`. In `line`, `{FLAG}` is such a flag's value.
    fn add(&mut self, role: &'static str, command: &str, line: &str, unused: &str) {
        let help = output(
            programs::command("sh")
                .args(["-c", &format!("\"$0\" {command} --help 2>&1")])
                .arg(Side::Cairn.binary()),
        );
        let (mut line, mut ports) = (line.to_owned(), Vec::new());
        for found in Regex::new(r"(?m)^ +--(listen-[a-z-]*urls|[a-z-]+-addr) ").unwrap().captures_iter(&help)
        {
            let (flag, number) = (&found[1], free_port());
            let value = match flag {
                _ if flag == unused => continue,
                "listen-addr" => format!("127.0.0.1:{number}"),
                "listen-dns-urls" => format!(
                    "tcp://127.0.0.1:{number},udp://127.0.0.1:{number} --dns-domain=test --dns-forward={}",
                    self.name_server.local_addr().unwrap()
                ),
                _ => loopback_url(number),
            };
            line = format!("{} --{flag}={value}", line.replace(&format!("{{{flag}}}"), &value));
            ports.push((flag.to_owned(), number));
        }
        let script = format!(
            "ulimit -n {OPEN_FILES} && ulimit -d {} && exec \"$0\" {command} {line}",
            MEMORY_BYTES_MAX * 8 / 1024
        );
        let mut shell = programs::command("sh");
        shell.args(["-c", &script]).arg(Side::Cairn.binary()).current_dir(&self.directory);
        let mut process = Process::spawn(&mut shell, &self.directory.path().join(role)).unwrap();
        let (pid, count) = (process.pid(), ports.len());
        process
            .wait_for("exactly the known ports listen", |_| (listening(pid) == count).then_some(()))
            .unwrap();
        for (flag, number) in ports {
            let mut port = Port { role, flag, number, has_grpc: false, has_json: false, pid };
            if !port.is_dns() {
                let json = |_: &_| {
                    Some(port.post("/v3/kv/range", r#"{"key":"aw=="}"#).0).filter(|status| *status != 503)
                };
                port.has_json = process.wait_for("the role has a member", json).unwrap() == 200;
                port.has_grpc =
                    Connection::open(number).call("/etcdserverpb.KV/Range", &field(1, b"k")).status()
                        == Code::Ok;
            }
            assert_eq!(
                port.is_for_clients(),
                port.flag.contains("client") || port.flag == "listen-addr",
                "{port:?}"
            );
            self.ports.push(port);
        }
        self.processes.push(process);
    }

    pub(super) fn port(&self, role: &str, flag: &str) -> &Port {
        self.ports.iter().find(|port| port.role == role && port.flag == flag).unwrap()
    }

    /// Returns the gRPC ports of the members.
    pub(super) fn members(&self) -> [&Port; 2] {
        ["member", "split member"].map(|role| self.port(role, "listen-client-urls"))
    }

    /// Returns the content of a role's log, or of another file of the processes.
    pub(super) fn file(&self, name: &str) -> String {
        fs::read_to_string(self.directory.path().join(name)).unwrap()
    }

    /// Checks that every port still serves, and that no process has run out of descriptors or exceeded its memory.
    pub(super) fn check(&mut self) {
        for process in &mut self.processes {
            process.check_running().unwrap();
            assert!(!process.log().contains("Too many open files"), "{}", process.log_tail());
        }
        for port in &self.ports {
            port.probe();
            let peak = usage::of(port.pid).unwrap().rss_peak_bytes;
            assert!(peak < MEMORY_BYTES_MAX, "the {} used {} MiB", port.role, peak >> 20);
        }
    }
}

impl Port {
    pub(super) fn url(&self) -> String {
        loopback_url(self.number)
    }

    pub(super) fn is_dns(&self) -> bool {
        self.flag.contains("dns")
    }

    pub(super) fn is_for_clients(&self) -> bool {
        self.has_grpc || self.has_json
    }

    pub(super) fn post(&self, path: &str, body: &str) -> (u16, String) {
        let response = send_json(&self.url(), "POST", path, "", body);
        (response.status, response.text())
    }

    /// Connects and sends `bytes`.
    pub(super) fn send(&self, bytes: &[u8]) -> TcpStream {
        let mut socket = TcpStream::connect(("127.0.0.1", self.number)).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(120))).unwrap();
        // The server may refuse the request before its end.
        let _ = socket.write_all(bytes);
        socket
    }

    /// Sends a small request in the port's protocol.
    pub(super) fn ask(&self) -> TcpStream {
        let query = query("a.test", 1);
        match self.is_dns() {
            true => self.send(&[&[0, query.len() as u8], &query[..]].concat()),
            false => self.send(b"GET /version HTTP/1.1\r\nHost: x\r\n\r\n"),
        }
    }

    /// Checks that a new connection gets a response.
    pub(super) fn probe(&self) {
        self.ask().read_exact(&mut [0; 12]).unwrap_or_else(|error| panic!("{self:?}: {error}"));
    }
}

/// Returns the targets of a process's descriptors.
pub(super) fn open_files(pid: u32) -> Vec<String> {
    let files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    files.filter_map(|file| Some(fs::read_link(file.path()).ok()?.display().to_string())).collect()
}

/// Counts a process's listening TCP sockets.
fn listening(pid: u32) -> usize {
    let files = open_files(pid);
    let table = ["tcp", "tcp6"]
        .map(|name| fs::read_to_string(format!("/proc/net/{name}")).unwrap_or_default())
        .concat();
    let rows = table.lines().map(|row| row.split_whitespace().collect::<Vec<_>>());
    rows.filter(|row| row[3] == "0A" && files.contains(&format!("socket:[{}]", row[9]))).count()
}
