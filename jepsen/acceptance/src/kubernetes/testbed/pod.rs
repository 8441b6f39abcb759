//! Supervises the containers of a pod as the kubelet does: init containers, restarts, probes, the `preStop` hook and the grace period.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use cairn_harness::Process;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::api::{items, text};
use super::container::{Container, Running};
use super::network;
use super::worker::Worker;

const RESTART_DELAY: Duration = Duration::from_secs(2);

/// Dropping a pod kills its containers, as the failure of a node does.
pub(super) struct Pod {
    /// The first container, for further commands.
    pub(super) main: Container,
    grace: Duration,
    containers: Vec<(Arc<State>, Worker)>,
}

#[derive(Default)]
struct State {
    /// The end of the grace period, once the pod must stop.
    deadline: OnceLock<Instant>,
    /// An init container is ready once it has succeeded.
    is_ready: AtomicBool,
    has_stopped: AtomicBool,
}

impl Pod {
    /// Starts `containers`, which correspond to the init containers and the other containers of `spec`. Their logs are
    /// `PREFIX.NAME.log`.
    pub(super) fn start(spec: &Value, containers: Vec<Container>, prefix: &Path) -> Self {
        let init = items(&spec["initContainers"]);
        let main = containers[init.len()].clone();
        let grace = Duration::from_secs(spec["terminationGracePeriodSeconds"].as_u64().unwrap_or(30));
        let mut last_init = None;
        let start = |(index, (container, spec)): (usize, (Container, &Value))| {
            let (state, is_init) = (Arc::<State>::default(), index < init.len());
            let mut supervisor = Supervisor {
                container,
                spec: spec.clone(),
                log: prefix.with_extension(format!("{}.log", text(&spec["name"]))),
                state: state.clone(),
                is_init,
                awaited: if is_init { last_init.replace(state.clone()) } else { last_init.clone() },
                grace,
                process: None,
                hook: None,
                probe_command: None,
                is_signalled: false,
                probe: "startupProbe",
                alive_at: None,
                restart_deadline: None,
            };
            (state, Worker::start(move || supervisor.step()))
        };
        let specs = init.iter().chain(items(&spec["containers"]));
        Self { main, grace, containers: containers.into_iter().zip(specs).enumerate().map(start).collect() }
    }

    pub(super) fn is_ready(&self) -> bool {
        self.containers.iter().all(|(state, _)| state.is_ready.load(SeqCst))
    }

    /// Returns the patch that reports the pod's status.
    pub(super) fn status(&self) -> Value {
        let ready = json!({ "type": "Ready", "status": if self.is_ready() { "True" } else { "False" } });
        let address = &self.main.address;
        json!({ "status": { "phase": "Running", "conditions": [ready], "podIP": address, "podIPs": [{ "ip": address }] } })
    }

    /// Begins a graceful stop, and returns whether it is complete.
    pub(super) fn stop(&self) -> bool {
        for (state, _) in &self.containers {
            state.deadline.get_or_init(|| Instant::now() + self.grace);
        }
        self.containers.iter().all(|(state, _)| state.has_stopped.load(SeqCst))
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.containers[0].0.deadline.get().is_some()
    }
}

struct Supervisor {
    container: Container,
    spec: Value,
    log: PathBuf,
    state: Arc<State>,
    is_init: bool,
    /// The init container that must succeed first.
    awaited: Option<Arc<State>>,
    /// The pod's grace period.
    grace: Duration,
    process: Option<Running>,
    hook: Option<Running>,
    probe_command: Option<Running>,
    is_signalled: bool,
    /// The probe that can kill the container.
    probe: &'static str,
    /// When the container last started or passed that probe.
    alive_at: Option<Instant>,
    /// The end of the grace period, after that probe has failed.
    restart_deadline: Option<Instant>,
}

impl Supervisor {
    fn step(&mut self) {
        let status = self.process.take_if(Running::has_exited).and_then(|mut ended| ended.0.exit_status());
        let has_succeeded = self.is_init
            && (self.state.is_ready.load(SeqCst) || status.is_some_and(|status| status.success()));
        let may_start =
            !has_succeeded && self.awaited.as_ref().is_none_or(|awaited| awaited.is_ready.load(SeqCst));
        let silence = self.alive_at.map_or(Duration::MAX, |time| time.elapsed());
        let mut is_ready = has_succeeded;
        if let Some(deadline) = self.state.deadline.get().copied() {
            self.stop(deadline.min(self.restart_deadline.unwrap_or(deadline)));
            self.state.has_stopped.store(self.process.is_none(), SeqCst);
        } else if let Some(deadline) = self.restart_deadline {
            self.stop(deadline);
            self.restart_deadline.take_if(|_| self.process.is_none());
        } else if self.process.is_none() {
            if may_start && silence > RESTART_DELAY {
                let words = items(&self.spec["command"]).iter().chain(items(&self.spec["args"]));
                let words: Vec<_> = words.map(|word| self.container.expand(text(word))).collect();
                self.process = Some(self.spawn(words.iter().map(String::as_str)));
                (self.probe, self.alive_at) = ("startupProbe", Some(Instant::now()));
            }
        } else if self.passes(self.probe) {
            (self.probe, self.alive_at) = ("livenessProbe", Some(Instant::now()));
            is_ready = !self.is_init && self.passes("readinessProbe");
        } else {
            let setting = |name, default| self.spec[self.probe][name].as_u64().unwrap_or(default);
            if silence.as_secs() > setting("periodSeconds", 10) * setting("failureThreshold", 3) {
                println!("{}: stopped by the {}", self.log.display(), self.probe);
                let grace = setting("terminationGracePeriodSeconds", self.grace.as_secs());
                self.restart_deadline = Some(Instant::now() + Duration::from_secs(grace));
            }
        }
        self.state.is_ready.store(is_ready, SeqCst);
    }

    /// Takes the next step of a stop: the hook, SIGTERM, and SIGKILL at the deadline.
    fn stop(&mut self, deadline: Instant) {
        if self.process.take_if(|_| Instant::now() > deadline).is_some() {
            println!("{}: killed after the grace period", self.log.display());
        }
        let Some(process) = &self.process else {
            (self.hook, self.probe_command, self.is_signalled) = (None, None, false);
            return;
        };
        let hook = items(&self.spec["lifecycle"]["preStop"]["exec"]["command"]);
        if self.hook.is_none() && !hook.is_empty() {
            self.hook = Some(self.spawn(hook.iter().map(text)));
        }
        if self.hook.as_mut().is_none_or(Running::has_exited)
            && !std::mem::replace(&mut self.is_signalled, true)
        {
            process.signal(Signal::TERM);
        }
    }

    fn spawn<'a>(&self, words: impl Iterator<Item = &'a str>) -> Running {
        Running(Process::spawn(&mut self.container.command(words), &self.log).expect("nsenter is installed"))
    }

    /// Runs a probe. Only Kubernetes' own components have probes with TLS, and those are left out.
    fn passes(&mut self, probe: &str) -> bool {
        if self.spec[probe]["exec"].is_object() {
            return self.has_command_passed(probe);
        }
        let (probe, get) = (&self.spec[probe], &self.spec[probe]["httpGet"]);
        if probe.is_null() || get["scheme"] == "HTTPS" {
            return true;
        }
        let named = items(&self.spec["ports"]).iter().find(|port| port["name"] == get["port"]);
        let port = named.map_or(&get["port"], |port| &port["containerPort"]);
        let target = format!("{}:{port}", get["host"].as_str().unwrap_or(&self.container.address));
        network::enter(&self.container.address);
        let mut response = String::new();
        let exchange = TcpStream::connect(&target).and_then(|mut stream| {
            stream
                .set_read_timeout(Some(Duration::from_secs(probe["timeoutSeconds"].as_u64().unwrap_or(1))))?;
            write!(
                stream,
                "GET {} HTTP/1.1\r\nHost: {target}\r\nConnection: close\r\n\r\n",
                text(&get["path"])
            )?;
            stream.read_to_string(&mut response)
        });
        exchange.is_ok() && response.starts_with("HTTP/1.1 200")
    }

    /// Starts or polls the command of a startup probe. Waiting for it would delay the failure of the pod.
    fn has_command_passed(&mut self, probe: &str) -> bool {
        assert_eq!(probe, "startupProbe", "the stand-in runs no command for another probe");
        if self.probe_command.is_none() {
            let words = items(&self.spec[probe]["exec"]["command"]);
            self.probe_command = Some(self.spawn(words.iter().map(text)));
        }
        let ended = self.probe_command.take_if(Running::has_exited);
        ended.and_then(|mut command| command.0.exit_status()).is_some_and(|status| status.success())
    }
}
