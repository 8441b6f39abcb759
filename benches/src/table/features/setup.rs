//! Starts the servers of a group: the members, and perhaps a proxy in front of them.

use std::fmt;
use std::path::Path;
use std::process::Command;

use cairn_harness::{Member, Process, free_port, loopback_url};
use rcgen::KeyPair;

use super::super::loads::Target;
use crate::error::BenchError;
use crate::security::{KeyType, Security};
use crate::testbed::{Testbed, wait_until_serving};

/// How the servers of a group are started.
#[derive(Clone, Copy, Debug)]
pub(in super::super) struct Setup {
    pub(super) members: usize,
    pub(super) security: Security,
    /// The key that signs JWTs. Without one, tokens are simple.
    pub(super) jwt: Option<KeyType>,
    pub(super) flags: &'static [&'static str],
    /// The subcommand of a proxy. The clients then use that proxy, and only it is measured.
    pub(super) proxy: Option<&'static str>,
}

/// The running servers of a group.
pub(super) struct Running {
    proxy: Option<Process>,
    pub(super) testbed: Testbed,
    /// The URLs that the clients use.
    pub(super) endpoints: Vec<String>,
}

impl fmt::Display for Setup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "members: {}; {}", self.members, self.security)?;
        self.jwt.iter().try_for_each(|key| write!(f, "; JWTs with {}", key.jwt_method()))?;
        self.flags.iter().chain(&self.proxy).try_for_each(|word| write!(f, "; {word}"))
    }
}

impl Setup {
    pub(super) async fn start(&self, target: Target<'_>) -> Result<Running, BenchError> {
        let mut flags = Vec::from_iter(self.flags.iter().map(ToString::to_string));
        // The members read the key when they start.
        let key_file = tempfile::NamedTempFile::new().map_err(BenchError::io("creating a key file"))?;
        if let Some(kind) = self.jwt {
            let key = KeyPair::generate_for(kind.algorithm());
            let key = key.map_err(|error| BenchError::Failed(format!("creating a key: {error}")))?;
            std::fs::write(&key_file, key.serialize_pem()).map_err(BenchError::io("writing a key"))?;
            let (path, method) = (key_file.path().display(), kind.jwt_method());
            flags.push(format!("--auth-token=jwt,priv-key={path},sign-method={method},ttl=1h"));
        }
        let (binary, configure) =
            (target.binary_for(self.security), |it: &mut Member| it.flags.extend_from_slice(&flags));
        let testbed =
            Testbed::start_with(binary, target.parent(), self.members, self.security, configure).await?;
        let mut running = Running { proxy: None, endpoints: testbed.cluster.client_urls(), testbed };
        if let Some(subcommand) = self.proxy {
            running.start_proxy(binary, subcommand).await?;
        }
        Ok(running)
    }
}

impl Running {
    async fn start_proxy(&mut self, binary: &Path, subcommand: &str) -> Result<(), BenchError> {
        let (port, members) = (free_port(), self.endpoints.join(",").replace("http://", ""));
        let address = format!("127.0.0.1:{port}");
        let arguments = [subcommand, "start", "--endpoints", &members, "--listen-addr", &address];
        let proxy = Process::start(binary, self.testbed.cluster.directory(), "proxy", &arguments)?;
        self.endpoints = vec![loopback_url(port)];
        wait_until_serving(self.proxy.insert(proxy), &self.endpoints[0], &self.testbed.access, true).await
    }

    pub(super) fn has_proxy(&self) -> bool {
        self.proxy.is_some()
    }

    /// Returns the processes whose costs count.
    pub(super) fn measured(&self) -> Vec<u32> {
        self.proxy.as_ref().map_or_else(|| self.testbed.pids(), |proxy| vec![proxy.pid()])
    }

    /// Restarts the first member, and returns its new process.
    pub(super) async fn restart(&mut self, is_killed: bool) -> Result<u32, BenchError> {
        let member = &mut self.testbed.cluster.members[0];
        if is_killed {
            member.kill();
        } else {
            member.terminate()?;
        }
        self.testbed.restart(0).await?;
        Ok(self.testbed.pids()[0])
    }

    /// Returns the command of `etcdctl` or `etcdutl`, or of Cairn's replacement. The tools lie beside the server.
    pub(super) fn tool(&self, target: Target<'_>, name: &str, arguments: &str) -> Command {
        let server = &target.server.binary;
        let program = server.path.with_file_name(if server.cairn { "cairnctl" } else { name });
        // A bare name is on the `PATH`, and any other must survive the change of the directory.
        let mut command = Command::new(program.canonicalize().unwrap_or(program));
        command.current_dir(self.testbed.cluster.directory()).args(arguments.split(' '));
        if name == "etcdctl" {
            command.args(["--endpoints", &self.endpoints[0]]);
            let files = self.testbed.access.tls_files().into_iter().flatten();
            for (flag, file) in ["--cacert", "--cert", "--key"].into_iter().zip(files) {
                command.arg(flag).arg(file);
            }
        }
        command
    }
}
