//! Converts three members of etcd with `cairnctl convert run` and leads them back, and kills that command meanwhile.
//!
//! All ports demand certificates, and authentication is enabled. The command and the shadows log in with a password and
//! get tokens that soon expire. The writers are identified by their certificate.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use cairn_client::dial::Dialer;
use cairn_client::tls::{Connector, TlsOptions};
use cairn_core::rng::Rng;
use cairn_e2e::certificates::{Ca, Files, Spec};
use cairn_harness::client::{Client, REQUEST_TIMEOUT, retry};
use cairn_harness::figures::{Figures, ms};
use cairn_harness::{Binary, Cluster, Deadline, Error, Hosts, Ports, Process, Result, TIMEOUT, programs};
use tokio::task::JoinSet;

use crate::workload::{Plan, Workloads};
use crate::{control, report};

const ROOT: &str = "root:secret";
/// A direction has this many events: each member is removed, stopped, added, started and promoted.
const EVENTS: u64 = 15;
/// How long a direction may go without an event.
const STALL_MAX: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The flags of `convert-run`.
#[derive(Clone, Debug, clap::Args)]
pub struct ConvertRun {
    /// The etcd with which the cluster starts.
    #[arg(long)]
    pub etcd: PathBuf,
    /// A later patch release, to which the members of etcd are upgraded after the first replacement.
    #[arg(long)]
    pub upgraded_etcd: Option<PathBuf>,
    /// How often the command is killed in each direction.
    #[arg(long, default_value_t = 20)]
    pub kills: usize,
    /// Seed of the kills and the writers. An odd seed uses JWTs, and an even seed simple tokens.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
}

/// A list of members, as their IDs and whether they are learners.
type Membership = Vec<(u64, bool)>;

struct Site {
    cluster: Cluster,
    hosts: Hosts,
    clients: Vec<Client>,
    /// The connection flags of `cairnctl`.
    flags: Vec<String>,
    /// Every list that a member has reported.
    seen: Arc<Mutex<BTreeSet<Membership>>>,
    /// The number of stops and starts.
    served: usize,
    /// The release to which etcd has yet to be upgraded.
    upgrade: Option<PathBuf>,
    rng: Rng,
}

impl ConvertRun {
    /// Runs the scenario.
    ///
    /// # Errors
    /// The command fails or stalls, the cluster has fewer than two voters, or a write is lost.
    pub async fn run(&self, binary: &Binary) -> Result<Figures> {
        let mut site = self.start(binary).await?;
        let mut observers = JoinSet::new();
        for client in site.clients.clone() {
            observers.spawn(observe(client, site.seen.clone()));
        }
        let plan = Plan { writers: 4, keys: 64, value_bytes: 64, pause_ms: 20, seed: self.seed };
        let load = Workloads::start_writers(site.clients.clone(), plan);
        let outcome = async {
            let mut figures = Figures::default();
            for side in ["cairn", "etcd"] {
                load.wait_for_operations(100, "the next direction").await?;
                let started = Instant::now();
                site.convert(side, self.kills).await?;
                figures.add(
                    format!("to {side}: kills, time"),
                    format!("{}, {:.0?}", self.kills, started.elapsed()),
                );
            }
            load.wait_for_operations(100, "the end").await?;
            report::holds("at least two voters", site.seen().len() as u64, "member lists");
            figures.add("longest outage of a writer", ms(load.longest_failure()));
            Ok(figures)
        };
        let outcome = outcome.await;
        load.finish_with(&site.cluster, &site.clients, outcome).await
    }

    async fn start(&self, binary: &Binary) -> Result<Site> {
        let mut cluster = Cluster::new(&self.etcd.canonicalize()?, &Ports::for_members(3), &[])?;
        let (directory, ca) = (cluster.directory().to_owned(), Ca::new("ca"));
        let ca_file = ca.write_own(&directory, "ca").cert;
        let [own, root, operator] =
            ["member", "root", "operator"].map(|name| ca.issue(&directory, name, &Spec::new(name), ""));
        let flag = |name: &str, path: &Path| format!("--{name}={}", path.display());
        let tokens = match self.seed % 2 {
            0 => "--auth-token-ttl=2".to_owned(),
            _ => format!("--auth-token=jwt,priv-key={},sign-method=ES256,ttl=3s", own.key.display()),
        };
        for member in &mut cluster.members {
            member.flags = vec!["--bcrypt-cost=4".to_owned(), tokens.clone()];
            member.use_mutual_tls(&ca_file, &own.cert, &own.key);
            control::spawn(member)?;
        }
        let login = directory.join("login");
        std::fs::write(&login, ROOT)?;
        let cairn_flags = vec![flag("shadow-login-file", &login), "--shadow-check-interval=500ms".to_owned()];
        let site = Site {
            hosts: Hosts::new(&cluster, &binary.path, &self.etcd, cairn_flags)?,
            clients: connect(&cluster, &ca_file, root)
                .await
                .map_err(|error| control::with_logs(&cluster, error))?,
            flags: vec![
                format!("--endpoints={}", cluster.client_urls().join(",")),
                flag("cacert", &ca_file),
                flag("cert", &operator.cert),
                flag("key", &operator.key),
            ],
            cluster,
            seen: Arc::default(),
            served: 0,
            upgrade: self.upgraded_etcd.as_deref().map(Path::canonicalize).transpose()?,
            rng: Rng::new(self.seed),
        };
        for line in [&format!("user add {ROOT}"), "user grant-role root root", "auth enable"] {
            programs::output(
                programs::command(programs::cairnctl()?).args(&site.flags).args(line.split(' ')),
            )?;
        }
        Ok(site)
    }
}

impl Site {
    fn seen(&self) -> MutexGuard<'_, BTreeSet<Membership>> {
        self.seen.lock().expect("no holder of this lock can panic")
    }

    fn events(&self) -> u64 {
        (self.seen().len() + self.served + usize::from(self.hosts.has_request())) as u64
    }

    fn spawn(&self, side: &str) -> Result<Process> {
        let mut command = programs::command(programs::cairnctl()?);
        command.args(&self.flags).args(["convert", "run", "--to", side, &self.hosts.flag()]);
        command.env("ETCDCTL_USER", ROOT).current_dir(self.cluster.directory());
        Process::spawn(&mut command, &self.cluster.directory().join("convert.log"))
    }

    /// Runs one direction. Each kill follows a random event, after a random delay that the next event cuts short.
    async fn convert(&mut self, side: &str, kills: usize) -> Result<()> {
        let first = self.events();
        let mut moments: Vec<u64> = (0..kills).map(|_| first + self.rng.below(EVENTS - 2)).collect();
        moments.sort_unstable_by(|a, b| b.cmp(a));
        let (mut command, mut kill) = (self.spawn(side)?, None);
        let (mut last, mut stall) = (first, Deadline::after(STALL_MAX));
        loop {
            let events = self.events();
            if events != last {
                (last, stall) = (events, Deadline::after(STALL_MAX));
            }
            if let Some(status) = command.exit_status() {
                if !status.success() || !moments.is_empty() {
                    let text =
                        format!("convert run --to {side} ended with {status}, {} kills early", moments.len());
                    return Err(Error::new(text).with(command.log_tail()));
                }
                break;
            }
            if kill.is_none() && moments.last().is_some_and(|moment| *moment <= events) {
                // The last kills must land before the command is done.
                let delay_max = if events + 3 < first + EVENTS { 1 << self.rng.below(11) } else { 8 };
                kill = Some((events, Instant::now() + Duration::from_millis(self.rng.below(delay_max))));
            }
            if kill.take_if(|(at, time)| *at != events || *time <= Instant::now()).is_some() {
                command.kill();
                moments.pop();
                command = self.spawn(side)?;
            }
            // A slow host lets the command of a killed run meet the next run.
            if self.rng.chance(1, 20)
                && let Some((action, index)) = self.hosts.serve(&mut self.cluster)?
            {
                self.served += 1;
                control::fault(&self.cluster.members[index], &format!("{action}, for {side}"));
            }
            if let Some(list) =
                self.seen().iter().find(|list| list.iter().filter(|(_, learns)| !learns).count() < 2)
            {
                return Err(
                    Error::new(format!("the cluster had the members {list:x?}")).with(command.log_tail())
                );
            }
            if events > first + EVENTS / 3 && self.upgrade_etcd().await? && command.exit_status().is_some() {
                // A command that starts while there is no quorum fails, as it should.
                command = self.spawn(side)?;
            }
            let paused = stall.pause_async(format!("a step towards {side}")).await;
            paused.map_err(|error| error.with(command.log_tail()))?;
        }
        for (member, client) in self.cluster.members.iter().zip(&self.clients) {
            let members = retry("list the members", || client.member_list()).await?.members;
            if Binary::at(member.binary.clone())?.label() != side
                || members.iter().any(|it| it.is_learner)
                || members.len() != 3
            {
                return Err(Error::new(format!(
                    "{} does not run {side} among three voters: {members:?}",
                    member.name
                )));
            }
        }
        Ok(())
    }

    /// Restarts the remaining members of etcd with the later release, once. Returns whether it did.
    async fn upgrade_etcd(&mut self) -> Result<bool> {
        let Some(upgraded) = self.upgrade.take() else { return Ok(false) };
        self.hosts.install("etcd", &upgraded)?;
        for (member, client) in self.cluster.members.iter_mut().zip(&self.clients) {
            if member.is_running() && !Binary::at(member.binary.clone())?.cairn {
                control::terminate(member).await?;
                member.binary.clone_from(&upgraded);
                control::spawn(member)?;
                let deadline = Deadline::after(TIMEOUT);
                // A member that the command has removed meanwhile exits.
                while member.is_running() && client.read("key").await.ok().is_none() {
                    deadline.pause_async("the upgraded member").await?;
                }
            }
        }
        Ok(true)
    }
}

/// Returns a client of each member, once that member serves.
async fn connect(cluster: &Cluster, ca_file: &Path, identity: Files) -> Result<Vec<Client>> {
    let options = TlsOptions {
        cert_file: Some(identity.cert),
        key_file: Some(identity.key),
        trusted_ca_file: Some(ca_file.to_owned()),
        ..TlsOptions::default()
    };
    let (dialer, mut clients) = (Dialer::from(Connector::open(&options).map_err(Error::new)?), Vec::new());
    for url in cluster.client_urls() {
        let client = Client::connect(&dialer, &url, REQUEST_TIMEOUT).await?;
        retry("read a key", || client.read("key")).await?;
        clients.push(client);
    }
    Ok(clients)
}

/// Records the lists of members that one member reports.
async fn observe(client: Client, seen: Arc<Mutex<BTreeSet<Membership>>>) {
    loop {
        if let Some(listed) = client.member_list().await.ok() {
            let mut list: Membership =
                listed.members.iter().map(|member| (member.id, member.is_learner)).collect();
            list.sort_unstable();
            seen.lock().expect("no holder of this lock can panic").insert(list);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
