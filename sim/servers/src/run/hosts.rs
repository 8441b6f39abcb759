//! Supervises the server on each host as a service manager does, and judges its exits.

use std::path::Path;
use std::rc::Rc;

use cairn_core::types::MemberId;
use cairn_guest::ROOT;
use cairn_machine::world::{now, sleep};
use cairn_machine::{Exit, Output, Process, Trigger, Volume};
use cairn_sim::time::{MS, SECOND};
use futures::StreamExt as _;
use futures::channel::mpsc::UnboundedReceiver;

use super::{HOME, LOGIN_FILE, Run, Verbosity};
use crate::judge::Excuse;
use crate::judge::exits::{self, Circumstances};
use crate::judge::losses::Damage;
use crate::plan::{Release, Setting};
use cairn_sim::judge::{Effect, HOSTS, Harm, Standing};

const POLL_INTERVAL: u64 = 50 * MS;
/// A server waits up to 20 s for its last flush, after it has handed over and closed its connections.
const STOP_TIMEOUT: u64 = 40 * SECOND;
/// The service manager kills another program or a frozen server after this time.
const KILL_TIMEOUT: u64 = 10 * SECOND;
/// etcd leaves it to TCP to end a snapshot on a silenced connection. This time replaces TCP's 15 minutes.
const ETCD_SNAPSHOT_TIMEOUT: u64 = 10 * SECOND;

#[derive(Clone, Debug, Default)]
pub(super) struct Host {
    pub(super) standing: Standing,
    pub(super) id: Option<MemberId>,
    pub(super) release: Release,
    /// The hosts and the token with which the member has created its cluster. A member that has joined has none.
    pub(super) founders: Option<(Vec<usize>, u64)>,
    pub(super) forces_new_cluster: bool,
    /// Whether the member was added to a conversion without being a learner first.
    pub(super) joins_etcd_as_voter: bool,
    /// Whether the files may still be etcd's, although Cairn is installed.
    pub(super) awaits_takeover: bool,
    /// Whether the operator has stopped etcd on all members for this member's takeover.
    pub(super) takes_over_whole_cluster: bool,
    /// Whether the service manager starts the server.
    pub(super) is_enabled: bool,
    pub(super) process: Option<Process>,
    /// Whether the operator has sent SIGTERM to that process.
    pub(super) is_stopping: bool,
    pub(super) started_at: u64,
    pub(super) restart_at: u64,
    /// When the member last served an audit.
    pub(super) served_at: u64,
    /// When all members were last known to have synced everything, including this member's URLs.
    pub(super) replicated_at: u64,
    /// The member's database has all keys that were acknowledged before this time.
    pub(super) flushed_at: u64,
    /// Whether the member has been the only voter since `replicated_at`, so that its database may know of no other.
    pub(super) was_only_voter: bool,
    /// When `convert finish` returned. The member's own disk records the end of the transition later.
    pub(super) converted_at: u64,
    pub(super) killed_at: u64,
    pub(super) lost_power_at: u64,
    pub(super) harm: Harm,
    pub(super) harmed_at: u64,
    pub(super) damage: Damage,
    /// The number of the machine's file operations that had failed when the current process started.
    pub(super) failures_at_start: u64,
    /// When the server last exited because of such an operation.
    pub(super) failed_at: u64,
    /// The size of the reserve when a fault last filled the disk.
    pub(super) reserve_bytes: u64,
    /// When the member last had no room for a snapshot.
    pub(super) refused_snapshot_at: u64,
    /// The error with which the server last exited, or its warning that it cannot return, unless it has served since then.
    pub(super) refusal: Option<String>,
    /// An earlier state of the volume, with `was_only_voter` of that time.
    pub(super) image: Option<(Volume, bool)>,
    /// The member has healed since that image, whose database therefore does not belong to the member's log.
    pub(super) is_image_retired: bool,
}

impl Host {
    pub(super) fn runs_cairn(&self) -> bool {
        self.is_enabled && self.release != Release::Etcd
    }

    pub(super) fn has_restarted_since_harm(&self) -> bool {
        self.started_at > self.harmed_at
    }
}

impl Run {
    /// Returns the flags for the directories below `home`. `prefix` is that of the flags' names.
    pub(super) fn directory_flags(&self, prefix: &str, home: &str) -> String {
        let wal = if self.plan.has(Setting::WalDir) {
            format!(" --{prefix}wal-dir={home}/wal")
        } else {
            String::new()
        };
        format!("--{prefix}data-dir={home}/data{wal}")
    }

    pub(super) fn log_directory(&self) -> String {
        format!("{HOME}/{}wal", if self.plan.has(Setting::WalDir) { "" } else { "data/member/" })
    }

    /// Returns the flags that a server and a restore have in common.
    pub(super) fn identity_flags(&self, host: usize) -> String {
        let founders = self.host(host).founders.clone();
        let cluster = match founders {
            Some((hosts, token)) => {
                format!("{} --initial-cluster-token=t{token}", self.initial_cluster(&hosts))
            }
            None => format!(
                "{} --initial-cluster-state=existing",
                self.initial_cluster(&self.situation().members())
            ),
        };
        let (directories, url) = (self.directory_flags("", HOME), self.peer_urls(host).join(","));
        format!(
            "--name=m{host} {directories} --initial-advertise-peer-urls={url} --initial-cluster={cluster}"
        )
    }

    pub(super) fn server_flags(&self, host: usize) -> String {
        let (identity, peers, clients) =
            (self.identity_flags(host), self.peer_url(host), self.client_url(host));
        let mut flags = format!(
            "{identity} --listen-peer-urls={peers} --listen-client-urls={clients} --advertise-client-urls={clients} {}",
            self.plan.flags
        );
        let state = self.host(host);
        if state.release != Release::Etcd {
            flags += &self.plan.cairn_flags;
            if self.is_in_transition.get() && self.plan.has(Setting::Auth) {
                flags += &format!(" --shadow-login-file={LOGIN_FILE}");
            }
        }
        if state.takes_over_whole_cluster && state.release == Release::Current {
            flags += " --takeover-whole-cluster";
        }
        // A clone in the lab must not get the URL of its original.
        if let Some(archive) = &self.archive
            && state.release == Release::Current
            && host < HOSTS
        {
            flags += &archive.member_flags();
        }
        flags + if state.forces_new_cluster { " --force-new-cluster" } else { "" }
    }

    pub(super) fn process(&self, host: usize) -> Option<Process> {
        self.host(host).process.clone().filter(Process::is_running)
    }

    /// Kills a host's server, half of the time by a power loss.
    pub(super) fn crash(&self, host: usize) {
        let is_other_program = self.host(host).release != Release::Current;
        if self.dice.one_in(2) && !self.journal.excuses(is_other_program, Excuse::OtherProgram) {
            self.power_off(host);
        }
        self.process(host).inspect(Process::kill);
        self.host(host).killed_at = now();
    }

    pub(super) fn power_off(&self, host: usize) {
        self.journal.note(format_args!("m{host} loses power"));
        self.protect_end_record(host);
        self.host(host).lost_power_at = now();
        self.machines[host].power_off();
    }

    /// Returns whether a file operation has failed since the host's server last started.
    pub(super) fn had_failure(&self, host: usize) -> bool {
        self.failures(host) > self.host(host).failures_at_start
    }

    pub(super) fn failures(&self, host: usize) -> u64 {
        self.machines[host].conditions(|conditions| conditions.failures)
    }

    /// Disables a host's service, and stops it with SIGTERM.
    pub(super) async fn stop(&self, host: usize) {
        self.host(host).is_enabled = false;
        let Some(process) = self.process(host) else { return };
        let start = now();
        self.host(host).is_stopping = true;
        process.terminate();
        // A server without a handler yet ends at once. The wait lets its supervisor see who has stopped it.
        loop {
            sleep(POLL_INTERVAL).await;
            let waited = now() - start;
            let was_frozen = |since| self.faults.had(host, &[Effect::Paused, Effect::StuckDisk], since);
            if !process.is_running() {
                break;
            } else if waited > KILL_TIMEOUT && self.host(host).release != Release::Current {
                self.journal.excuse(Excuse::OtherProgram);
            } else if waited > KILL_TIMEOUT && was_frozen(now()) {
                self.journal.excuse(Excuse::FrozenAtStop);
            } else if waited > STOP_TIMEOUT && !was_frozen(now() - STOP_TIMEOUT) {
                self.journal
                    .fail("shutdown", format_args!("m{host} runs {} s after SIGTERM", waited / SECOND));
            } else {
                continue;
            }
            return process.kill();
        }
        // A server that stops in good order flushes its database.
        let started_at = self.host(host).started_at;
        if self.host(host).served_at > started_at && self.has_run_undisturbed(host, started_at) {
            let mut state = self.host(host);
            state.flushed_at = state.replicated_at;
        }
    }

    /// Returns whether no fault has hit an intact member of this release from `since` on.
    pub(super) fn has_run_undisturbed(&self, host: usize, since: u64) -> bool {
        let state = self.host(host).clone();
        state.release == Release::Current
            && state.harm == Harm::None
            && state.harmed_at.max(state.killed_at) < since
            && !self.is_short_of_space(host)
            && !self.faults.any_since(since, |fault| fault.machine == host)
    }

    /// Installs the current release on a stopped host. Linux has long written what the earlier program did not sync.
    pub(super) fn upgrade(&self, host: usize) {
        self.machines[host].volume(|volume| volume.copy(&volume.clone(), HOME, HOME));
        self.host(host).release = Release::Current;
    }

    /// Stops a host's service, and gives it a new volume.
    pub(super) fn reset_host(&self, host: usize) {
        self.machines[host].power_off();
        // A service that stops closes its connections, whereas a power loss would be a fault that the judge does not know.
        self.machines[super::OFFICE].reset_connections(&self.machines[host]);
        self.machines[host].volume(|volume| {
            *volume = Volume::new(self.plan.volume_bytes);
            volume.write(LOGIN_FILE, format!("{ROOT}:{ROOT}").as_bytes());
            volume.copy(&Volume::new(0), "/", "/etc");
            volume.write("/etc/hosts", b"127.0.0.1 localhost\n");
            self.archive.iter().for_each(|archive| archive.install(volume));
        });
        *self.host(host) = Host::default();
        self.end_faults(|fault| fault.machine == host && !matches!(fault.effect, Effect::CutTo(_)));
    }

    pub(super) async fn supervise(self: &Rc<Self>, host: usize) {
        loop {
            sleep(POLL_INTERVAL).await;
            if self.faults.has(host, Effect::Down) || self.faults.has(host, Effect::Paused) {
                continue;
            }
            self.machines[host].power_on();
            let Host { is_enabled, restart_at, release, .. } = *self.host(host);
            if is_enabled && now() >= restart_at && !self.may_join_wiped_member(host) {
                let output = self.start(host);
                let (exit, error) = self.follow_log(host, output).await;
                self.handle_exit(host, release, exit, error);
            }
        }
    }

    /// A running wiped member would take a new member for the founder that once had its URL. The current release
    /// refuses that member's list, and other programs may not.
    fn may_join_wiped_member(&self, host: usize) -> bool {
        let state = self.host(host).clone();
        let expects_host = |peer: usize| {
            let Host { harm, founders, .. } = &*self.host(peer);
            *harm == Harm::Wiped && founders.as_ref().is_some_and(|(hosts, _)| hosts.contains(&host))
        };
        state.release != Release::Current
            && state.founders.is_none()
            && state.standing != Standing::Voter
            && (0..HOSTS).any(|peer| expects_host(peer) && self.process(peer).is_some())
    }

    /// Stops the new members that started before a wiped member, and that are still asking their peers for an ID.
    fn stop_joining_members(&self) {
        for host in (0..HOSTS).filter(|host| self.may_join_wiped_member(*host)) {
            let files = self.machines[host].volume(|volume| volume.files(HOME));
            if !files.iter().any(|path| path.ends_with(".wal")) {
                self.process(host).inspect(Process::kill);
            }
        }
    }

    fn start(&self, host: usize) -> UnboundedReceiver<Output> {
        let release = self.host(host).release;
        let program = match release {
            Release::Current => Path::new("cairn"),
            Release::Etcd => self.plan.etcd.as_deref().expect("the plan has checked it"),
            Release::Previous => self.programs.previous.as_deref().expect("the plan has checked it"),
        };
        self.journal.note(format_args!("m{host} starts: {release:?}"));
        // The operator may have changed the member's flags or files.
        self.apply_cuts();
        let (process, output) =
            self.machines[host].spawn(self.programs.command(program, &self.server_flags(host)));
        if self.faults.has(host, Effect::Storm) {
            process.kill_after(Some((Trigger::Disk, self.dice.below(16))));
        }
        self.era().leases.borrow_mut().end_outage(now());
        let mut state = self.host(host);
        state.process = Some(process);
        state.is_stopping = false;
        state.started_at = now();
        state.failures_at_start = self.failures(host);
        output
    }

    /// Reads the log of a server or a proxy until it exits. Returns the exit with the last error.
    pub(super) async fn follow_log(
        self: &Rc<Self>,
        machine: usize,
        mut output: UnboundedReceiver<Output>,
    ) -> (Exit, String) {
        let (mut error, mut snapshots) = (String::new(), Vec::new());
        loop {
            let bytes = match output.next().await.expect("the exit is the last event") {
                Output::Stdout(bytes) | Output::Stderr(bytes) => bytes,
                Output::Exited(exit) => return (exit, error),
                Output::Restarted => {
                    self.journal.note(format_args!("m{machine} restarts itself"));
                    self.era().leases.borrow_mut().record_exit();
                    self.host(machine).started_at = now();
                    continue;
                }
            };
            let line = String::from_utf8_lossy(&bytes);
            self.journal.print(Verbosity::Logs, format_args!("m{machine}: {}", line.trim_end()));
            if machine < HOSTS && self.host(machine).release == Release::Etcd {
                self.follow_etcd(machine, &line, &mut snapshots);
            }
            self.follow_copies(machine, &line);
            if line.contains("became leader") && machine < HOSTS {
                self.journal.note(format_args!("m{machine} leads"));
                self.era().leader.set(machine);
                self.check_new_leader(machine);
            } else if line.starts_with(r#"{"level":"fatal""#) || !line.starts_with('{') {
                error += line.trim_end();
            } else if line.contains(r#""msg":"starting member""#) && self.host(machine).harm == Harm::Wiped {
                self.stop_joining_members();
            } else if line.contains("this member has lost data") && self.host(machine).harm < Harm::Severe {
                self.journal.fail("damage without a cause", format_args!("m{machine}: {line}"));
            } else if line.contains("this member has lost data, and waits") {
                self.host(machine).refusal = Some(line.to_string());
            } else if line.contains("this member takes part in the cluster again") {
                self.record_return(machine);
            } else if line.contains("failed to save incoming") && line.contains("No space left") {
                self.host(machine).refused_snapshot_at = now();
            } else if line.contains("panicked") {
                self.journal.fail("crash", format_args!("m{machine}: {line}"));
            } else if line.contains("this member has stopped serving") {
                self.journal.fail("equality with etcd", format_args!("m{machine}: {line}"));
            } else if line.contains("the database is damaged")
                && self.host(machine).harm == Harm::None
                && !self.had_failure(machine)
            {
                self.journal.fail("damage without a cause", format_args!("m{machine}: {line}"));
            } else if advises_larger_volume(&line) {
                self.enlarge_volume(machine);
            }
        }
    }

    /// Handles a log line that may show a fault of etcd itself. `snapshots` has the start times of its transfers.
    fn follow_etcd(&self, host: usize, line: &str, snapshots: &mut Vec<u64>) {
        let is = |message| line.contains(&format!(r#""msg":"{message}""#));
        if line.contains("became leader") && self.may_be_only_voter(host) {
            self.era().lone_etcd_led_at.set(Some(now()));
        } else if is("sending database snapshot") {
            snapshots.push(now());
        } else if is("sent database snapshot") || is("failed to send database snapshot") {
            snapshots.pop();
        } else if snapshots.first().is_some_and(|start| start + ETCD_SNAPSHOT_TIMEOUT < now()) {
            self.journal.excuse(Excuse::EtcdSilentConnection);
            snapshots[0] = now();
            self.machines[..HOSTS]
                .iter()
                .for_each(|peer| self.machines[host].expire_silenced_connections(peer));
        }
    }

    fn may_be_only_voter(&self, host: usize) -> bool {
        self.situation().voters().iter().all(|voter| *voter == host)
    }

    fn handle_exit(&self, host: usize, release: Release, exit: Exit, error: String) {
        self.journal.note(format_args!("m{host} ends: {exit:?} {error}"));
        self.era().leases.borrow_mut().record_exit();
        // Other programs keep no grace period.
        if (0..HOSTS).all(|host| self.process(host).is_none())
            && !self.journal.excuses(self.plan.origin != Release::Current, Excuse::OtherOrigin)
        {
            self.era().leases.borrow_mut().begin_outage(now());
        }
        let mut delay = self.dice.below(500 * MS);
        match exit {
            Exit::Crashed(_) if release == Release::Etcd => self.journal.excuse(Excuse::EtcdExit),
            Exit::Crashed(signal) => {
                self.journal.fail("crash", format_args!("m{host} got signal {signal}: {error}"))
            }
            Exit::Unsupported(_) | Exit::NotStarted(_) => {
                self.journal.fail("crash", format_args!("m{host} {exit}"))
            }
            Exit::Killed if self.faults.has(host, Effect::Armed) || self.faults.has(host, Effect::Storm) => {
                self.crash(host)
            }
            Exit::Terminated if !self.host(host).is_stopping => {
                self.journal.fail("needless exit", format_args!("m{host} sent SIGTERM to itself: {error}"));
            }
            Exit::Killed | Exit::Terminated => {}
            Exit::Code(code) => {
                let excuse = match release {
                    Release::Etcd => Some(Excuse::EtcdExit),
                    _ => exits::explain(&self.circumstances(host), code, &error),
                };
                match excuse {
                    Some(excuse) => self.journal.excuse(excuse),
                    None => self
                        .journal
                        .fail("needless exit", format_args!("m{host} exited with {code}: {error}")),
                }
                if excuse == Some(Excuse::FailedOperation) {
                    self.host(host).failed_at = now();
                }
                if excuse == Some(Excuse::VoterBesideEtcd) {
                    self.host(host).harm = Harm::Severe;
                }
                if self.host(host).refusal.replace(error).is_some() {
                    delay += 3 * SECOND;
                }
            }
        }
        self.host(host).restart_at = now() + delay;
    }

    fn circumstances(&self, host: usize) -> Circumstances {
        let state = self.host(host).clone();
        Circumstances {
            standing: state.standing,
            harm: state.harm,
            has_served: state.served_at > 0,
            joins: state.founders.is_none(),
            joins_etcd_as_voter: state.joins_etcd_as_voter,
            is_forced: state.forces_new_cluster,
            may_be_alone: self.may_be_only_voter(host) || state.was_only_voter || state.replicated_at == 0,
            had_failure: self.had_failure(host),
            lacked_space: self.has_lacked_space(host, state.started_at),
        }
    }
}

/// Returns whether a log line advises more space on the member's own volume.
fn advises_larger_volume(line: &str) -> bool {
    let is_snapshot = line.contains("failed to save incoming");
    let is_reserve = line.contains(r#""advice":"#) && line.contains("the volume must grow");
    is_reserve
        || (is_snapshot && (line.contains("delete the damaged file") || line.contains("enlarge the volume")))
}
