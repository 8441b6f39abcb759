//! Performs the steps of a case. While it waits, the operator restarts members that have exited, as systemd does.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use cairn_harness::client::{prefix_range, retry};
use cairn_harness::{Binary, Error, Member, Result, Signal, initial_cluster, programs};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::half_failures::case::Roles;
use super::site::{KEYS, SICK, Site, metrics_url};
use super::step::{Members, Step};
use crate::control;
use crate::testbed::{Fault, Loss};

const STEP_TIMEOUT: Duration = Duration::from_secs(45);
/// The members must serve within this time after a run.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(20);
const RESTART_INTERVAL: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const SNAPSHOT: &str = "backup.db";

pub(super) struct Operator<'a, 'b> {
    site: &'a mut Site<'b>,
    server: &'a Binary,
    /// The members that are meant to be down.
    stopped: BTreeSet<usize>,
    next_restart: Instant,
}

/// The members that are meant to run, divided by whether they accept a write and have all keys.
pub(super) struct Survey {
    pub(super) serving: Vec<usize>,
    pub(super) down: Vec<usize>,
}

impl<'a, 'b> Operator<'a, 'b> {
    pub(super) fn new(site: &'a mut Site<'b>, server: &'a Binary) -> Self {
        Self { site, server, stopped: BTreeSet::new(), next_restart: Instant::now() }
    }

    /// Performs the steps up to the first that fails.
    pub(super) async fn perform(&mut self, steps: &[Step]) -> Result<()> {
        for &step in steps {
            let outcome = timeout(STEP_TIMEOUT, self.step(step)).await;
            let outcome = outcome.unwrap_or_else(|_| Err(Error::new("timed out")));
            outcome.map_err(|error| Error::new(format!("{step:?}: {error}")))?;
        }
        Ok(())
    }

    /// Waits until all members serve, or until their time is up.
    pub(super) async fn survey(&mut self) -> Result<Survey> {
        let end = Instant::now() + RECOVERY_TIMEOUT;
        loop {
            let mut survey = Survey { serving: Vec::new(), down: Vec::new() };
            for index in self.meant_to_run() {
                let list = if self.is_sound(index).await { &mut survey.serving } else { &mut survey.down };
                list.push(index);
            }
            if survey.down.is_empty() || Instant::now() > end {
                return Ok(survey);
            }
            self.hold(POLL_INTERVAL).await?;
        }
    }

    async fn step(&mut self, step: Step) -> Result<()> {
        let size = self.site.clients.len();
        match step {
            Step::Hold(millis) => self.hold(Duration::from_millis(millis)).await,
            Step::Heal => self.site.testbed.heal(),
            Step::Cut(members) => self.inject(Fault::cut(size, |one, _| members.contains(&one))),
            Step::Firewall(index) => self.inject(Fault::cut_one_way(size, Loss::Dials, |_, to| to == index)),
            Step::Pause(members) => members.iter().try_for_each(|&index| self.inject(Fault::Pause(index))),
            Step::Stall(members) => members.iter().try_for_each(|&index| self.inject(Fault::HungDisk(index))),
            Step::SlowSyncs(index, millis) => {
                self.inject(Fault::SlowDisk(index, Duration::from_millis(millis)))
            }
            Step::Half(case) => {
                case.inject(self.site.testbed, Roles { client: SICK, leader: 1, other: 2 }).await
            }
            Step::Kill(members) => {
                self.stopped.extend(members);
                self.change(members, control::kill)
            }
            Step::Stop(members) => self.each(members, Self::stop).await,
            Step::Start(members) => members.iter().try_for_each(|&index| self.start(index)),
            Step::Force(index) => self.force(index).await,
            Step::Await(members) => self.each(members, Self::wait_serving).await,
            Step::Restart(members) => self.each(members, Self::restart).await,
            Step::Flag(members, flag) => self.change(members, |member| member.flags.push(flag.to_owned())),
            Step::Wipe(members) => members.iter().try_for_each(|&index| wipe(self.member(index))),
            Step::CopyVolume(members) => {
                members.iter().try_for_each(|&index| copy_volume(self.member(index)))
            }
            Step::RevertVolume(members) => {
                members.iter().try_for_each(|&index| revert_volume(self.member(index)))
            }
            Step::Save => self.control(&["snapshot", "save", SNAPSHOT]),
            Step::Restore(members, flags) => members.iter().try_for_each(|&index| self.restore(index, flags)),
            Step::ListAlone => {
                self.change(&[0], |member| member.initial_cluster = initial_cluster([&*member]))
            }
            Step::Populate => self.site.populate(1).await,
            Step::Write => self.write().await,
            Step::Elect(index) => self.site.elect(index).await,
            Step::Defragment(members) => self.each(members, Self::defragment).await,
            Step::Remove(index) => self.remove(index).await,
            Step::AddVoter(members) => {
                self.each(members, async |this, index| this.add(index, false).await).await
            }
            Step::AddLearner(members) => {
                self.each(members, async |this, index| this.add(index, true).await).await
            }
            Step::AnnounceTls(members) => self.each(members, Self::announce_tls).await,
            Step::ListenWithTls(members) => self.change(members, listen_with_tls),
        }
    }

    async fn hold(&mut self, duration: Duration) -> Result<()> {
        let end = Instant::now() + duration;
        while self.next_restart < end {
            sleep_until(self.next_restart).await;
            self.next_restart = Instant::now() + RESTART_INTERVAL;
            for index in self.meant_to_run() {
                if self.site.testbed.has_exited(index) {
                    self.start(index)?;
                }
            }
        }
        sleep_until(end).await;
        Ok(())
    }

    async fn stop(&mut self, index: usize) -> Result<()> {
        self.stopped.insert(index);
        control::terminate(self.member(index)).await.map(drop)
    }

    fn start(&mut self, index: usize) -> Result<()> {
        self.stopped.remove(&index);
        self.site.testbed.start(index)
    }

    async fn force(&mut self, index: usize) -> Result<()> {
        self.stopped.remove(&index);
        control::spawn_with(self.member(index), &["--force-new-cluster"])?;
        self.wait_serving(index).await
    }

    async fn restart(&mut self, index: usize) -> Result<()> {
        self.stop(index).await?;
        self.start(index)?;
        self.wait_serving(index).await
    }

    async fn wait_serving(&mut self, index: usize) -> Result<()> {
        while self.site.clients[index].put("probe", "").await.ok().is_none() {
            self.hold(POLL_INTERVAL).await?;
        }
        Ok(())
    }

    async fn is_sound(&self, index: usize) -> bool {
        let client = &self.site.clients[index];
        if client.put("probe", "").await.ok().is_none() {
            return false;
        }
        let keys = client.range(prefix_range("key/")).await.ok();
        // A sick member passes both requests on, but not its health check.
        let health = format!("{}/health", metrics_url(&self.site.testbed.cluster().members[index]));
        keys.is_some_and(|keys| keys.kvs.len() == KEYS)
            && cairn_harness::http::get_async(&health, Duration::from_secs(2))
                .await
                .is_ok_and(|page| page.contains("\"true\""))
    }

    async fn write(&self) -> Result<()> {
        for _ in 0..10 {
            retry("write", || self.site.clients[0].put("later", "")).await?;
        }
        Ok(())
    }

    async fn defragment(&mut self, index: usize) -> Result<()> {
        let client = self.site.clients[index].with_timeout(STEP_TIMEOUT);
        client.defragment().await.or_fail("defragment").map(drop)
    }

    async fn remove(&mut self, index: usize) -> Result<()> {
        while let Some(id) = self.listed_id(index).await? {
            // The list shows whether the request has succeeded.
            self.site.clients[0].member_remove(id).await;
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn add(&mut self, index: usize, is_learner: bool) -> Result<()> {
        let listed = initial_cluster(&self.site.testbed.cluster().members[..=index]);
        let member = self.member(index);
        control::kill(member);
        wipe(member)?;
        member.initial_cluster = listed;
        member.existing = true;
        let url = member.peer_url();
        let id = loop {
            // The list shows whether the request has succeeded.
            self.site.clients[0].member_add(&url, is_learner).await;
            match self.listed_id(index).await? {
                Some(id) => break id,
                None => sleep(POLL_INTERVAL).await,
            }
        };
        self.start(index)?;
        let client = self.site.clients[0].with_timeout(STEP_TIMEOUT);
        while is_learner && client.member_promote(id).await.ok().is_none() {
            self.hold(POLL_INTERVAL).await?;
        }
        self.wait_serving(index).await
    }

    async fn announce_tls(&mut self, index: usize) -> Result<()> {
        let id = self.listed_id(index).await?.ok_or_else(|| Error::new("the member is not listed"))?;
        let url = secure_peer_url(self.member(index));
        self.control(&["member", "update", &format!("{id:x}"), "--peer-urls", &url])
    }

    /// Returns the ID under which member 0 lists a member's peer URL.
    async fn listed_id(&mut self, index: usize) -> Result<Option<u64>> {
        let url = self.member(index).peer_url();
        let list = retry("list the members", || self.site.clients[0].member_list()).await?;
        Ok(list.members.iter().find(|member| member.peer_ur_ls.contains(&url)).map(|member| member.id))
    }

    fn restore(&mut self, index: usize, flags: &[&str]) -> Result<()> {
        let mut command = self.tool("etcdutl")?;
        let member = self.member(index);
        wipe(member)?;
        command.args(["snapshot", "restore", SNAPSHOT, "--name", &member.name]);
        command.arg("--data-dir").arg(&member.data_dir);
        command.args(["--initial-cluster", &member.initial_cluster]);
        command.args(["--initial-advertise-peer-urls", &member.peer_url()]);
        programs::output(command.args(flags)).map(drop)
    }

    /// Runs the server's command-line client against member 0.
    fn control(&self, words: &[&str]) -> Result<()> {
        let mut command = self.tool("etcdctl")?;
        command.args([
            "--endpoints",
            &self.site.clients[0].url,
            "--dial-timeout=20s",
            "--command-timeout=20s",
        ]);
        programs::output(command.args(words)).map(drop)
    }

    /// Returns the command of the tool next to the server, or else of the workspace's `cairnctl` or the `PATH`'s `etcdctl`.
    fn tool(&self, etcd_name: &str) -> Result<Command> {
        let own = self.server.path.with_file_name(if self.server.cairn { "cairnctl" } else { etcd_name });
        let path = match (own.is_file(), self.server.cairn) {
            (true, _) => own,
            (false, true) => programs::cairnctl()?,
            (false, false) => programs::etcdctl()?,
        };
        let mut command = programs::command(path);
        command.current_dir(self.site.testbed.cluster().directory());
        Ok(command)
    }

    async fn each(
        &mut self,
        members: Members,
        action: impl AsyncFn(&mut Self, usize) -> Result<()>,
    ) -> Result<()> {
        for &index in members {
            action(self, index).await?;
        }
        Ok(())
    }

    fn change(&mut self, members: Members, change: impl Fn(&mut Member)) -> Result<()> {
        members.iter().for_each(|&index| change(self.member(index)));
        Ok(())
    }

    fn meant_to_run(&self) -> Vec<usize> {
        (0..self.site.clients.len()).filter(|index| !self.stopped.contains(index)).collect()
    }

    fn inject(&mut self, fault: Fault) -> Result<()> {
        self.site.testbed.inject(&fault)
    }

    fn member(&mut self, index: usize) -> &mut Member {
        self.site.testbed.member(index)
    }
}

fn wipe(member: &Member) -> Result<()> {
    programs::output(programs::command("rm").arg("-rf").arg(&member.data_dir)).map(drop)
}

fn copy_volume(member: &mut Member) -> Result<()> {
    member.process().signal(Signal::STOP);
    let copied = copy(&member.data_dir, &volume_copy(member));
    member.process().signal(Signal::CONT);
    copied
}

fn revert_volume(member: &Member) -> Result<()> {
    wipe(member)?;
    copy(&volume_copy(member), &member.data_dir)
}

fn volume_copy(member: &Member) -> PathBuf {
    member.data_dir.with_extension("copy")
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    programs::output(programs::command("cp").arg("--archive").args([from, to])).map(drop)
}

fn listen_with_tls(member: &mut Member) {
    let url = secure_peer_url(member);
    member.initial_cluster = member.initial_cluster.replace(&member.peer_url(), &url);
    member.flags.push(format!("--listen-peer-urls={url}"));
    member.flags.push(format!("--initial-advertise-peer-urls={url}"));
}

fn secure_peer_url(member: &Member) -> String {
    member.peer_url().replace("http:", "https:")
}
