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
use crate::plan::{Release, Setting};
use cairn_sim::judge::{Effect, HOSTS, Harm, Standing};

const POLL_INTERVAL: u64 = 50 * MS;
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
    /// Whether the service manager starts the server.
    pub(super) is_enabled: bool,
    pub(super) process: Option<Process>,
    pub(super) started_at: u64,
    pub(super) restart_at: u64,
    /// When the member last served an audit.
    pub(super) served_at: u64,
    /// When all members were last known to have synced everything, including this member's URLs.
    pub(super) replicated_at: u64,
    /// Whether the member has been the only voter since `replicated_at`, so that its database may know of no other.
    pub(super) was_only_voter: bool,
    /// When `convert finish` returned. The member's own disk records the end of the transition later.
    pub(super) converted_at: u64,
    pub(super) lost_power_at: u64,
    pub(super) harm: Harm,
    pub(super) harmed_at: u64,
    /// Whether a sync of the current process may have failed.
    pub(super) had_failing_sync: bool,
    /// Whether the member has reported that its reserve is not enough, since a fault filled its disk.
    pub(super) has_asked_for_space: bool,
    /// The error with which the server last exited, unless it has served since then.
    pub(super) refusal: Option<String>,
    /// An earlier state of the volume, with `was_only_voter` of that time.
    pub(super) image: Option<(Volume, bool)>,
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
        flags + if state.forces_new_cluster { " --force-new-cluster" } else { "" }
    }

    pub(super) fn process(&self, host: usize) -> Option<Process> {
        self.host(host).process.clone().filter(Process::is_running)
    }

    /// Kills a host's server, half of the time by a power loss. etcd and 0.2.0 assume more of a disk than this one offers.
    pub(super) fn crash(&self, host: usize) {
        if self.one_in(2) && self.host(host).release == Release::Current {
            self.power_off(host);
        }
        self.process(host).inspect(Process::kill);
    }

    pub(super) fn power_off(&self, host: usize) {
        self.note(format_args!("m{host} loses power"));
        if self.host(host).harm != Harm::None {
            self.sync_end_record(host);
        }
        self.host(host).lost_power_at = now();
        self.machines[host].power_off();
    }

    /// The guarantees exclude the loss of both the log's last batches and their record.
    pub(super) fn sync_end_record(&self, host: usize) {
        self.machines[host].volume(|volume| volume.sync_file(&format!("{}/log.end", self.log_directory())));
    }

    /// Disables a host's service and stops it with SIGTERM, or with SIGKILL if that takes too long.
    pub(super) async fn stop(&self, host: usize) {
        self.host(host).is_enabled = false;
        let Some(process) = self.process(host) else { return };
        process.terminate();
        let deadline = now() + 10 * SECOND;
        while process.is_running() && now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
        process.kill();
    }

    /// Installs the current release on a stopped host. Linux has long written what the earlier program did not sync.
    pub(super) fn upgrade(&self, host: usize) {
        self.machines[host].volume(|volume| volume.copy(&volume.clone(), HOME, HOME));
        self.host(host).release = Release::Current;
    }

    /// Stops a host's service, and gives it a new volume.
    pub(super) fn reset_host(&self, host: usize) {
        self.machines[host].power_off();
        self.machines[host].volume(|volume| {
            *volume = Volume::new(self.plan.volume_bytes);
            volume.write(LOGIN_FILE, format!("{ROOT}:{ROOT}").as_bytes());
            volume.copy(&Volume::new(0), "/", "/etc");
            volume.write("/etc/hosts", b"127.0.0.1 localhost\n");
        });
        *self.host(host) = Host::default();
        self.end_faults(|fault| fault.machine == host && !matches!(fault.effect, Effect::CutTo(_)));
    }

    pub(super) async fn supervise(self: &Rc<Self>, host: usize) {
        loop {
            sleep(POLL_INTERVAL).await;
            if self.is_affected(host, Effect::Down) || self.is_affected(host, Effect::Paused) {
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
    /// refuses that member's list, and 0.2.0 does not.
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
        self.note(format_args!("m{host} starts: {release:?}"));
        let (process, output) =
            self.machines[host].spawn(self.programs.command(program, &self.server_flags(host)));
        if self.is_affected(host, Effect::Storm) {
            process.kill_after(Some((Trigger::Disk, self.below(16))));
        }
        self.era().leases.borrow_mut().end_outage(now());
        let mut state = self.host(host);
        (state.process, state.started_at) = (Some(process), now());
        state.had_failing_sync = self.machines[host].conditions(|conditions| conditions.failing.is_some());
        output
    }

    /// Reads the log of a server or a proxy until it exits. Returns the exit with the last error.
    pub(super) async fn follow_log(
        &self,
        machine: usize,
        mut output: UnboundedReceiver<Output>,
    ) -> (Exit, String) {
        let (mut error, mut snapshots) = (String::new(), Vec::new());
        loop {
            let bytes = match output.next().await.expect("the exit is the last event") {
                Output::Stdout(bytes) | Output::Stderr(bytes) => bytes,
                Output::Exited(exit) => return (exit, error),
                Output::Restarted => {
                    self.note(format_args!("m{machine} restarts itself"));
                    self.host(machine).started_at = now();
                    continue;
                }
            };
            let line = String::from_utf8_lossy(&bytes);
            self.print(Verbosity::Logs, format_args!("m{machine}: {}", line.trim_end()));
            if machine < HOSTS && self.host(machine).release == Release::Etcd {
                self.follow_etcd(machine, &line, &mut snapshots);
            }
            if line.contains("became leader") && machine < HOSTS {
                self.note(format_args!("m{machine} leads"));
                self.era().leader.set(machine);
                self.check_new_leader(machine);
            } else if line.starts_with(r#"{"level":"fatal""#) || !line.starts_with('{') {
                error += line.trim_end();
            } else if line.contains(r#""msg":"starting member""#) && self.host(machine).harm == Harm::Wiped {
                self.stop_joining_members();
            } else if line.contains("panicked") {
                self.fail("crash", format_args!("m{machine}: {line}"));
            } else if line.contains("this member has stopped serving") {
                self.fail("equality with etcd", format_args!("m{machine}: {line}"));
            } else if line.contains("the database is damaged") && self.host(machine).harmed_at == 0 {
                self.fail("damage without a cause", format_args!("m{machine}: {line}"));
            } else if advises_larger_volume(&line) {
                self.host(machine).has_asked_for_space |= self.is_affected(machine, Effect::FullDisk);
                self.enlarge_volume(machine);
            } else if line.contains("failed to save incoming") && line.contains("enlarge the volume") {
                self.host(machine).has_asked_for_space |= self.is_affected(machine, Effect::FullDisk);
            } else if line.contains("only the reserve is left")
                && self.machines[machine].volume(|volume| volume.free() < volume.capacity / 4)
            {
                // The load has filled the volume.
                self.had_full_disk.set(true);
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
            self.machines[..HOSTS]
                .iter()
                .for_each(|peer| self.machines[host].expire_silenced_connections(peer));
        }
    }

    fn may_be_only_voter(&self, host: usize) -> bool {
        self.situation().voters().iter().all(|voter| *voter == host)
    }

    /// Follows the advice of a member that has run out of space, unless a fault has filled the disk.
    fn enlarge_volume(&self, host: usize) {
        if !self.is_affected(host, Effect::FullDisk) {
            self.note(format_args!("the operator enlarges the volume of m{host}"));
            self.machines[host].volume(|volume| volume.capacity = 2 * self.plan.volume_bytes);
        }
    }

    fn handle_exit(&self, host: usize, release: Release, exit: Exit, error: String) {
        self.note(format_args!("m{host} ends: {exit:?} {error}"));
        // Other releases keep no grace period.
        if self.plan.origin == Release::Current && (0..HOSTS).all(|host| self.process(host).is_none()) {
            self.era().leases.borrow_mut().begin_outage(now());
        }
        let mut delay = self.below(500 * MS);
        match exit {
            // etcd 3.7 can fault while it stops, right after it has closed its database.
            Exit::Crashed(_) if release == Release::Etcd => {}
            Exit::Crashed(signal) => self.fail("crash", format_args!("m{host} got signal {signal}: {error}")),
            Exit::Killed
                if self.is_affected(host, Effect::Armed) || self.is_affected(host, Effect::Storm) =>
            {
                self.crash(host)
            }
            Exit::Killed | Exit::Terminated => {}
            Exit::Code(code) => {
                if self.plan.origin == Release::Etcd && error.contains("can join etcd only as a learner") {
                    self.host(host).harm = Harm::Severe;
                }
                if !self.may_exit(host, &error) {
                    self.fail("needless exit", format_args!("m{host} exited with {code}: {error}"));
                }
                if self.host(host).refusal.replace(error).is_some() {
                    delay += 3 * SECOND;
                }
            }
        }
        self.host(host).restart_at = now() + delay;
    }

    /// Returns whether the manual allows a server to exit by itself.
    fn may_exit(&self, host: usize, error: &str) -> bool {
        let (is_only_voter, state) = (self.may_be_only_voter(host), self.host(host));
        let is_joining = state.founders.is_none() && state.served_at == 0;
        let lacks_space = self.had_full_disk.get()
            && (error.contains("o space left") || error.contains("not enough space"));
        let may_be_alone = is_only_voter || state.was_only_voter || state.replicated_at == 0;
        matches!(state.standing, Standing::Outside | Standing::Removing)
            || state.had_failing_sync && error.contains("Input/output error")
            || state.release == Release::Etcd
            || state.harm >= Harm::Severe
            // The recovery fails for this, unless its source was no intact voter.
            || state.forces_new_cluster && error.contains("never joined it or was removed")
            || state.harm == Harm::Repairable
                && (may_be_alone || lacks_space)
            || is_joining
                && (error.contains("cannot fetch cluster info")
                    || error.contains("incompatible with current running cluster")
                    || error.contains("error validating peerURLs"))
            // Until the addition is confirmed, a peer may still list the removed member that had these URLs.
            || matches!(state.standing, Standing::Adding { .. }) && error.contains("already been bootstrapped")
            || state.served_at == 0 && lacks_space
    }
}

/// Returns whether a log line advises more space on the member's own volume.
fn advises_larger_volume(line: &str) -> bool {
    line.contains("failed to save incoming") && line.contains("delete the damaged file")
        || line.contains(r#""advice":"#) && line.contains("the volume must grow")
}
