//! What all runs of one command share: the options, the programs that they name, and the command line of each machine.

use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use cairn_machine::Program;

use crate::error::Error;
use crate::fault::Host;
use crate::options::Options;

const CLIENT_PORT: u16 = 2379;
const PEER_PORT: u16 = 2380;
/// The release's tarball has Cairn's server under etcd's name.
const SERVER_NAMES: [&str; 2] = ["cairn", "etcd"];
/// Earlier releases of etcd have their JSON gateway at another path.
const ETCD_MINOR_MIN: u32 = 4;

#[derive(Debug)]
pub(crate) struct Lab {
    pub(crate) options: Options,
    /// The working directory of the user, and of the copies.
    pub(crate) directory: PathBuf,
    /// The product and the release of the server.
    pub(crate) server_name: String,
    pub(crate) jobs: usize,
    tool: PathBuf,
    server: PathBuf,
    program: PathBuf,
}

impl Lab {
    /// Finds the programs, and checks what the parser of the command line cannot.
    pub(crate) fn new(options: Options) -> Result<Self, Error> {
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
        let server_name = identify(&server)?;
        let processors = || std::thread::available_parallelism().map_or(1, usize::from);
        let jobs = options.jobs.map_or_else(processors, usize::from);
        let lab = Self { options, directory, server_name, jobs, tool, server, program };
        let faults = lab.options.replay.iter().flat_map(|faults| &faults.0);
        let unknown = faults.filter_map(|fault| fault.host).find(|host| !lab.hosts().contains(host));
        match unknown {
            Some(host) => Err(Error::NoSuchHost(host)),
            None => Ok(lab),
        }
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

    /// Returns this tool as a program of a simulated machine.
    pub(crate) fn own_program(&self, args: Vec<String>) -> Program {
        Program { launcher: self.tool.clone(), path: self.tool.clone(), args, env: Vec::new() }
    }

    fn copy(&self, number: u8) -> Program {
        let addresses: Vec<String> = self.members().into_iter().map(client_address).collect();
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
        Program { launcher: self.tool.clone(), path: self.server.clone(), args, env: Vec::new() }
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

pub(crate) fn client_address(member: Host) -> String {
    format!("{}:{CLIENT_PORT}", address(member))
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
    if !is_executable(&path) {
        return Err(Error::NotExecutable(path));
    }
    std::path::absolute(&path).map_err(Error::at(&path))
}

fn is_executable(path: &Path) -> bool {
    path.metadata().is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
}

/// Returns the product and the release that a server reports.
fn identify(server: &Path) -> Result<String, Error> {
    let mut command = Command::new(server);
    command.arg("--version").env_clear().stdin(Stdio::null());
    let output = command.output().map_err(Error::at(server))?;
    let text = String::from_utf8_lossy(&output.stdout);
    let value = |label: &str| text.lines().find_map(|line| line.strip_prefix(label));
    if let Some(release) = value("Cairn Version: ") {
        return Ok(format!("Cairn {release}"));
    }
    let is_supported = |release: &&str| {
        let minor = release.split('.').next().and_then(|minor| minor.parse::<u32>().ok());
        minor.is_some_and(|minor| minor >= ETCD_MINOR_MIN)
    };
    match value("etcd Version: 3.").filter(is_supported) {
        Some(release) => Ok(format!("etcd 3.{release}")),
        None => Err(Error::UnknownServer(server.to_owned())),
    }
}
