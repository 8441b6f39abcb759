//! Checks everything that a start needs besides its data: ports, certificates, output files, backups and proxies.
//!
//! A takeover runs these checks before it converts anything, and `--dry-run` prints their results. They write
//! nothing, and do not disturb a server that is running with the same flags. The exception is [`check_backups`], which every
//! start runs, and which writes a probe to the archive.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

use cairn_bucket::Location;
use cairn_client::dial::Dialer;
use cairn_datadir::data_dir::DataDir;
use cairn_datadir::takeover::check_writable;
use cairn_net::admit::auth::Jwt;
use cairn_net::listener::{BindError, Listener, SocketOptions};
use cairn_net::respond::trace::Tracer;
use futures::future::join_all;

use super::peer_path::{Proxy, find_proxy};
use crate::archive::{self, Access, Storage};
use crate::backup::check_command;
use crate::config::{Config, Tls};
use crate::dns::Dns;
use crate::log::LogOutput;
use crate::security::Security;

/// Checks that the requested backups can run, before the start changes any data.
///
/// # Errors
/// A message with each setting that is unusable.
pub(crate) async fn check_backups(config: &Config, dir: &DataDir) -> Result<(), String> {
    let mut report = Report::default();
    report.check_backups(config, dir, Access::Write).await;
    for (_, warning) in report.lines.iter().filter(|(verdict, _)| *verdict == Verdict::Warning) {
        tracing::warn!("{warning}");
    }
    report.result()
}

/// The result of one check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Passed,
    /// The start succeeds, but the operator has to act.
    Warning,
    Unchecked,
    Failed,
}

/// The results of the checks.
#[derive(Default)]
pub(super) struct Report {
    /// Whether a server is running on the data directory. The operator will stop it before the real start.
    pub(super) running: bool,
    pub(super) lines: Vec<(Verdict, String)>,
}

impl Report {
    pub(super) fn add(&mut self, verdict: Verdict, text: impl Into<String>) {
        self.lines.push((verdict, text.into()));
    }

    /// Records a result; `what` describes a success.
    pub(super) fn check<T>(&mut self, what: impl Into<String>, result: Result<T, String>) -> Option<T> {
        match &result {
            Ok(_) => self.add(Verdict::Passed, what),
            Err(error) => self.add(Verdict::Failed, error),
        }
        result.ok()
    }

    /// Returns the messages of all failed checks as one error.
    pub(super) fn result(&self) -> Result<(), String> {
        let failed = self.lines.iter().filter(|(verdict, _)| *verdict == Verdict::Failed);
        let failed: Vec<&str> = failed.map(|(_, text)| text.as_str()).collect();
        if failed.is_empty() { Ok(()) } else { Err(failed.join("; ")) }
    }

    /// Checks the ports and files that the flags name. Returns the certificates if they are usable.
    pub(super) fn check_host(&mut self, config: &Config, dir: &DataDir) -> Option<Security> {
        self.check_ports(config);
        for output in &config.log.outputs {
            if let LogOutput::File(path) = output {
                self.check_file("log file", Path::new(path));
            }
        }
        if let Some(path) = &config.audit_log {
            self.check_file("audit log", path);
        }
        if let Some(jwt) = config.jwt.clone() {
            self.check(
                "the keys for JWT tokens are usable",
                Jwt::open(jwt).map_err(|error| error.to_string()),
            );
        }
        if let Some(tracing) = &config.tracing {
            self.check(
                "the address for traces is valid",
                Tracer::new(tracing).map_err(|error| error.to_string()),
            );
        }
        self.check_certificates(config, dir)
    }

    /// Checks the directory and the command of scheduled backups, and the archive.
    pub(super) async fn check_backups(&mut self, config: &Config, dir: &DataDir, access: Access) {
        if let Some(backup) = &config.backup {
            self.check_backup_directory("backup directory", &backup.directory);
            if !backup.command.is_empty() {
                self.check("sh accepts the syntax of --backup-command", check_command(&backup.command).await);
                self.add(Verdict::Unchecked, "whether --backup-command succeeds");
            }
        }
        let Some(options) = &config.archive else { return };
        match archive::check(options, dir, access).await {
            Err(error) => return self.add(Verdict::Failed, error.to_string()),
            Ok(Storage::Down(why)) => {
                return self
                    .add(Verdict::Warning, format!("nothing is archived until the storage works: {why}"));
            }
            Ok(Storage::Usable) => self.add(Verdict::Passed, "the archive can be read"),
        }
        if access == Access::Read {
            if let Location::Directory(path) = &options.store.location {
                self.check_backup_directory("archive's directory", path);
            }
            self.add(
                Verdict::Unchecked,
                "whether the archive accepts conditional writes, which the start tries",
            );
        }
    }

    fn check_backup_directory(&mut self, what: &str, path: &Path) {
        let is_dangling = path.ancestors().any(|part| part.is_symlink() && !part.exists());
        let result = match path.read_dir() {
            _ if is_dangling => Err("a symbolic link has no target".to_owned()),
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error.to_string()),
            _ => check_writable(path),
        };
        self.check_path(what, path, result);
    }

    /// Checks that HTTP/2 can reach each of the `members`, which are given by their peer URLs.
    pub(super) async fn check_paths(&mut self, dialer: &Dialer, members: &[Vec<String>]) {
        const NEED: &str = "Cairn's peers need HTTP/2 from end to end";
        let proxies = join_all(members.iter().map(|urls| find_proxy(dialer, urls))).await;
        if proxies.iter().all(Option::is_none) {
            self.add(Verdict::Unchecked, format!("proxies without a header of their own; {NEED}"));
        }
        for Proxy { url, name, refuses_http2 } in proxies.into_iter().flatten() {
            let (verdict, text) = match refuses_http2 {
                true => (Verdict::Failed, "that refuses HTTP/2; remove it, or let it forward TCP"),
                false => (Verdict::Warning, "that must forward gRPC streams"),
            };
            self.add(verdict, format!("{NEED}, but {url} leads to an HTTP proxy ({name}) {text}"));
        }
    }

    pub(super) fn check_directory(&mut self, what: &str, path: &Path) {
        let result = if path.is_file() { Err("the path is a file".to_owned()) } else { check_writable(path) };
        self.check_path(what, path, result);
    }

    fn check_file(&mut self, what: &str, path: &Path) {
        let has_parent = path.parent().is_none_or(|parent| parent.as_os_str().is_empty() || parent.is_dir());
        let result = match (path.is_dir(), has_parent) {
            (true, _) => Err("the path is a directory".to_owned()),
            (_, false) => Err("the parent directory does not exist".to_owned()),
            _ => check_writable(path),
        };
        self.check_path(what, path, result);
    }

    fn check_path(&mut self, what: &str, path: &Path, result: Result<(), String>) {
        let name = format!("the {what} {}", path.display());
        self.check(
            format!("{name} can be written"),
            result.map_err(|error| format!("cannot use {name}: {error}")),
        );
    }

    fn check_ports(&mut self, config: &Config) {
        // Keep every listener bound until the end, to detect an address that two flags name.
        let mut bound = Vec::new();
        for urls in [
            &config.listen_peer_urls,
            &config.listen_client_urls,
            &config.listen_client_http_urls,
            &config.listen_metrics_urls,
        ] {
            let addresses: BTreeMap<_, _> =
                urls.iter().map(|url| (format!("{}{}", url.host_port(), url.path), url)).collect();
            // The start binds them in this order too.
            let (last, first): (Vec<_>, Vec<_>) =
                addresses.into_iter().partition(|(_, url)| url.host == "0.0.0.0");
            for (address, url) in first.into_iter().chain(last) {
                if url.is_unix() {
                    // Binding would replace the socket of the running server.
                    self.check_file("socket", Path::new(address.trim_end_matches('/')));
                    continue;
                }
                // SO_REUSEPORT would take connections away from the running server.
                let listener = Listener::bind(&url.to_string(), &SocketOptions::default());
                bound.extend(self.check_bound(&address, listener, self.running || config.socket_reuse_port));
            }
        }
        if let Some(dns) = Dns::bind(&config.dns).transpose() {
            self.check_bound("the DNS port", dns, self.running);
        }
    }

    fn check_bound<T>(
        &mut self,
        address: &str,
        bound: Result<T, BindError>,
        may_be_in_use: bool,
    ) -> Option<T> {
        if may_be_in_use && bound.as_ref().is_err_and(|error| error.kind == ErrorKind::AddrInUse) {
            self.add(Verdict::Unchecked, format!("{address} is in use, presumably by the running server"));
            return None;
        }
        self.check(format!("{address} is free"), bound.map_err(|error| error.message))
    }

    fn check_certificates(&mut self, config: &Config, dir: &DataDir) -> Option<Security> {
        // `Security::open` would write missing self-signed certificates, so only existing ones are checked.
        let mut config = config.clone();
        if config.peer_tls.auto || config.client_tls.auto {
            self.check_directory("directory for generated certificates", &dir.root().join("fixtures"));
        }
        let exists = |tls: &mut Tls, side: &str| {
            let directory = dir.root().join("fixtures").join(side);
            let [cert, key] = ["cert.pem", "key.pem"].map(|name| directory.join(name));
            let exists = cert.exists() && key.exists();
            (tls.auto, tls.options.skip_verification) = (false, true);
            (tls.options.client_cert_auth, tls.options.trusted_ca_file) = (false, None);
            (tls.options.cert_file, tls.options.key_file) = exists.then_some((cert, key)).unzip();
            exists
        };
        if config.peer_tls.auto && !exists(&mut config.peer_tls, "peer") {
            config.listen_peer_urls.clear();
        }
        if config.client_tls.auto && !exists(&mut config.client_tls, "client") {
            (config.listen_client_urls, config.listen_client_http_urls, config.listen_metrics_urls) =
                Default::default();
        }
        let security = self.check("the TLS configuration is usable", Security::open(&config, dir))?;
        for expired in security.expiring().iter().filter(|certificate| certificate.days < 0) {
            self.add(
                Verdict::Warning,
                format!("the {} certificate {} has expired", expired.usage, expired.certificate.subject),
            );
        }
        if security.client.is_some() || security.peer.is_some() {
            self.add(Verdict::Unchecked, "the certificates that clients and peers will present");
        }
        Some(security)
    }
}
