//! What all runs of one command share: the options, the programs that they name, and the command line of each machine.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read as _;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use cairn_machine::Program;

use crate::error::Error;
use crate::fault::Host;
use crate::options::{Options, Restart};
use crate::{report_directory, server};

const CLIENT_PORT: u16 = 2379;
const PEER_PORT: u16 = 2380;
/// The release's tarball has Cairn's server under etcd's name.
const SERVER_NAMES: [&str; 2] = ["cairn", "etcd"];

#[derive(Debug)]
pub(crate) struct Lab {
    pub(crate) options: Options,
    /// The working directory of the user, and of the copies.
    pub(crate) directory: PathBuf,
    /// The product and the release of the server.
    pub(crate) server_name: String,
    pub(crate) jobs: usize,
    /// The files that a report can have.
    pub(crate) report_files: Vec<PathBuf>,
    /// The refusals despite which the program passes without faults.
    pub(crate) harmless_refusals: OnceLock<BTreeSet<String>>,
    tool: PathBuf,
    /// The server without arguments.
    server: Program,
    program: PathBuf,
}

impl Lab {
    /// Finds the programs, checks what the parser of the command line cannot, and prepares the report's directory.
    pub(crate) fn new(options: Options) -> Result<Self, Error> {
        if options.restart == Some(Restart::Always) && options.run_for.is_none() {
            return Err(Error::EndlessRestarts);
        }
        let tool = std::env::current_exe().map_err(Error::at("/proc/self/exe"))?;
        let directory = std::env::current_dir().map_err(Error::at("."))?;
        let program = find(&options.command[0])?;
        let server = match &options.server {
            Some(name) => find(name)?,
            None => {
                let neighbours = SERVER_NAMES.map(|name| tool.with_file_name(name));
                let found = neighbours.into_iter().find(|path| is_executable(path));
                found.ok_or_else(|| Error::NoServer(tool.clone()))?
            }
        };
        let env = server_variables(&server);
        let server = Program { launcher: tool.clone(), path: server, args: Vec::new(), env };
        let server_name = server::identify(&server, &directory)?;
        let processors = || std::thread::available_parallelism().map_or(1, usize::from);
        let jobs = options.jobs.map_or_else(processors, usize::from);
        let mut lab = Self {
            options,
            directory,
            server_name,
            jobs,
            report_files: Vec::new(),
            harmless_refusals: OnceLock::new(),
            tool,
            server,
            program,
        };
        let faults = lab.options.replay.iter().flat_map(|faults| &faults.0);
        let unknown = faults.filter_map(|fault| fault.host).find(|host| !lab.hosts().contains(host));
        if let Some(host) = unknown {
            return Err(Error::NoSuchHost(host));
        }
        // This comes last, so that a wrong command leaves the earlier report alone.
        lab.report_files = report_directory::prepare(&lab.options.report)?;
        Ok(lab)
    }

    pub(crate) fn copies(&self) -> Vec<Host> {
        (1..=self.options.copies).map(Host::Copy).collect()
    }

    pub(crate) fn members(&self) -> Vec<Host> {
        (1..=self.options.members).map(Host::Member).collect()
    }

    pub(crate) fn hosts(&self) -> Vec<Host> {
        [self.copies(), self.members()].concat()
    }

    /// Returns the program that a machine runs.
    pub(crate) fn program(&self, host: Host) -> Program {
        match host {
            Host::Copy(number) => self.copy(number),
            Host::Member(_) => self.member(host),
        }
    }

    fn copy(&self, number: u8) -> Program {
        let addresses: Vec<String> =
            self.members().into_iter().map(|member| client_address(member).to_string()).collect();
        let urls: Vec<String> = addresses.iter().map(|address| format!("http://{address}")).collect();
        let expand = |text: &str| {
            let text = text.replace("{endpoints}", &urls.join(","));
            let text = text.replace("{addresses}", &addresses.join(","));
            text.replace("{copy}", &number.to_string())
        };
        // An interpreter finds its libraries through its own place on the PATH.
        let home = self.program.parent().expect("the path of a file has a directory");
        let mut env = vec![
            ("LAB_ENDPOINTS".to_owned(), urls.join(",")),
            ("LAB_COPY".to_owned(), number.to_string()),
            ("LAB_COPIES".to_owned(), self.options.copies.to_string()),
            ("PATH".to_owned(), format!("{}:/usr/local/bin:/usr/bin:/bin", home.display())),
            ("HOSTNAME".to_owned(), Host::Copy(number).file_stem()),
            ("HOME".to_owned(), "/".to_owned()),
            // A buffered line would get the wrong time, and a kill would lose it.
            ("PYTHONUNBUFFERED".to_owned(), "1".to_owned()),
        ];
        env.extend(self.options.env.iter().map(|(name, value)| (name.clone(), expand(value))));
        let args = self.options.command[1..].iter().map(|arg| expand(arg)).collect();
        Program { launcher: self.tool.clone(), path: self.program.clone(), args, env }
    }

    /// The members keep their default timeouts, because those decide how long an outage lasts and how short a lease can be.
    fn member(&self, host: Host) -> Program {
        let peer_url = |host: Host| format!("http://{}:{PEER_PORT}", address(host));
        let peers = self.members().into_iter().map(|peer| format!("{}={}", peer.file_stem(), peer_url(peer)));
        let args = vec![
            format!("--name={}", host.file_stem()),
            "--data-dir=/cairn-lab.etcd".to_owned(),
            format!("--initial-cluster={}", peers.collect::<Vec<_>>().join(",")),
            format!("--listen-client-urls=http://{}", client_address(host)),
            format!("--advertise-client-urls=http://{}", client_address(host)),
            format!("--listen-peer-urls={}", peer_url(host)),
            format!("--initial-advertise-peer-urls={}", peer_url(host)),
        ];
        Program { args, ..self.server.clone() }
    }
}

impl Host {
    /// Returns the name without a space.
    pub(crate) fn file_stem(self) -> String {
        self.to_string().replace(' ', "-")
    }
}

/// Returns a machine's address, from the range that is reserved for documentation.
pub(crate) fn address(host: Host) -> Ipv4Addr {
    match host {
        Host::Member(number) => Ipv4Addr::new(192, 0, 2, number),
        Host::Copy(number) => Ipv4Addr::new(192, 0, 2, 100 + number),
    }
}

pub(crate) fn client_address(member: Host) -> SocketAddrV4 {
    SocketAddrV4::new(address(member), CLIENT_PORT)
}

/// Finds a program as a shell does. Symbolic links stay, because a program may depend on its name.
fn find(name: &str) -> Result<PathBuf, Error> {
    let path = if name.contains('/') {
        PathBuf::from(name)
    } else {
        let directories = std::env::var_os("PATH").unwrap_or_default();
        let mut candidates = std::env::split_paths(&directories).map(|directory| directory.join(name));
        candidates.find(|path| is_executable(path)).ok_or_else(|| Error::NotOnPath(name.to_owned()))?
    };
    if !path.metadata().map_err(Error::at(&path))?.is_file() {
        return Err(Error::NotAFile(path));
    }
    if !is_executable(&path) {
        return Err(Error::NotExecutable(path));
    }
    std::path::absolute(&path).map_err(Error::at(&path))
}

fn is_executable(path: &Path) -> bool {
    path.metadata().is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
}

/// A script gets the user's `PATH` to find the real server. Another server gets none, so that its replays do not depend on it.
fn server_variables(server: &Path) -> Vec<(String, String)> {
    let mut start = [0; 2];
    let is_read = File::open(server).and_then(|mut file| file.read_exact(&mut start)).is_ok();
    match std::env::var("PATH") {
        Ok(path) if is_read && start == *b"#!" => vec![("PATH".to_owned(), path)],
        _ => Vec::new(),
    }
}
