//! The operator's steps after a member has refused to serve. Each step requires that the member's log has advised it.

use std::path::Path;
use std::process::Command;

use cairn_harness::programs::{self, Finished};
use cairn_harness::{Cluster, Deadline, Error, Member, Process, Result, TIMEOUT};

use super::VICTIM;
use super::data::{self, Data, State, Write};
use super::effect::Effect;
use super::image::{Image, is_log};
use super::observe::{self, Start};
use crate::control;
use crate::testbed::sandbox;

/// The bytes around a value that belong to its copy: the key, the revision, the lengths and the checksum.
const COPY_BYTES_BEFORE: u64 = 96;
const COPY_BYTES_AFTER: u64 = 32;

/// The files of a member before they were damaged, and the damage, if it is limited to blocks.
pub(crate) type Damaged<'a> = Option<(&'a Image, &'a Effect)>;

/// Salvages the only member and starts it on the new directory. Returns the number of lost writes, each of which had
/// no undamaged copy and was reported.
pub(crate) async fn salvage(cluster: &mut Cluster, data: &mut Data, damaged: Damaged<'_>) -> Result<usize> {
    let target = cluster.directory().join("salvaged");
    let member = &mut cluster.members[VICTIM];
    check_advice(member, &["cairnctl salvage"]).await?;
    member.kill();
    let mut command = programs::command(programs::cairnctl()?);
    command.arg("salvage").arg("--from-data-dir").arg(&member.data_dir);
    let findings = create_member(&mut command, member, &target)?.stdout;
    member.spawn()?;
    member.wait_healthy_async(TIMEOUT).await?;
    let state = data::read(&cluster.client(VICTIM)).await;
    let state = state.ok_or_else(|| Error::new("a read fails after the salvage"))?;
    let missing = data.missing(&state);
    for (position, write) in &missing {
        let checked = check_loss(data, *position, &state, damaged, &findings);
        checked.map_err(|why| Error::new(format!("salvage: {}: {why}", write.key)).with(&findings))?;
    }
    let lost: Vec<String> = missing.iter().map(|(_, write)| write.key.clone()).collect();
    data.writes.retain(|write| !lost.contains(&write.key));
    check_serves(&mut cluster.members[VICTIM], data).await?;
    Ok(lost.len())
}

/// Runs a command that creates the first member of a new cluster in `target`, and moves `member` there.
pub(crate) fn create_member(command: &mut Command, member: &mut Member, target: &Path) -> Result<Finished> {
    member.initial_cluster = format!("{}={}", member.name, member.peer_url());
    command.arg("--data-dir").arg(target).args(["--name", &member.name]);
    command.args(["--initial-cluster", &member.initial_cluster]);
    let finished = programs::run(command.args(["--initial-advertise-peer-urls", &member.peer_url()]))?;
    if !finished.success() {
        let name = command.get_args().next().unwrap_or_default().display();
        return Err(Error::new(format!("{name} fails: {}", finished.stderr.trim())).with(finished.stdout));
    }
    target.clone_into(&mut member.data_dir);
    Ok(finished)
}

/// Checks that salvage was entitled to lose the write at `position`, and has said so.
fn check_loss(
    data: &Data,
    position: usize,
    state: &State,
    damaged: Damaged<'_>,
    findings: &str,
) -> std::result::Result<(), String> {
    let write = &data.writes[position];
    let Some((image, effect)) = damaged else { return Err("the write is lost".to_owned()) };
    let copies = image.find(&write.text);
    for (file, bytes) in &copies {
        if !effect.touches(file, bytes.start.saturating_sub(COPY_BYTES_BEFORE)..bytes.end + COPY_BYTES_AFTER)
        {
            return Err(format!("the write is lost, but {} has it at {}", file.display(), bytes.start));
        }
    }
    // The database has no text of a deletion, but it has the effect of every write before a graceful stop.
    let is_only_in_log = position >= data.recent && copies.iter().all(|(file, _)| is_log(file));
    if copies.is_empty() || !(write.is_put || is_only_in_log) {
        return Err("the write is lost, but the damage does not explain that".to_owned());
    }
    let is_earlier = |earlier: &Write| earlier.key == write.key && earlier.is_in(state);
    if state.contains_key(&write.key) && !data.writes.iter().any(is_earlier) {
        return Err("the key has a value that it never had".to_owned());
    }
    // The name of the key is lost with the log entry, so a finding can only name the entry.
    let reports = |line: &str| line.contains(&write.key) || (is_only_in_log && line.contains("log"));
    let mut losses =
        findings.lines().filter(|line| line.starts_with("lost:") || line.starts_with("doubtful:"));
    if losses.any(reports) { Ok(()) } else { Err("the loss is not reported".to_owned()) }
}

/// Starts the victim with the flags of a member that heals, and checks that it serves.
pub(crate) async fn heal(cluster: &mut Cluster, data: &mut Data) -> Result<()> {
    check_advice(&mut cluster.members[VICTIM], &["--initial-cluster-state=existing heals"]).await?;
    let members = cairn_harness::initial_cluster(&cluster.members);
    let victim = &mut cluster.members[VICTIM];
    victim.kill();
    (victim.initial_cluster, victim.existing) = (members, true);
    victim.spawn()?;
    check_serves(victim, data).await
}

/// Replaces the victim by a new member with `cairnctl member replace`, and checks that the new member serves.
pub(crate) async fn replace(cluster: &mut Cluster, data: &mut Data) -> Result<()> {
    check_advice(&mut cluster.members[VICTIM], &["replace", "remove this member"]).await?;
    cluster.members[VICTIM].kill();
    let peer = VICTIM + 1;
    cluster.members[peer].wait_healthy_async(TIMEOUT).await?;
    let new = sandbox::add_member(cluster);
    let mut command = cairnctl(&cluster.members[peer])?;
    command.args(["member", "replace", &cluster.members[VICTIM].name, &cluster.members[new].name]);
    command.args(["--peer-urls", &cluster.members[new].peer_url()]);
    let mut tool = Process::spawn(&mut command, &cluster.directory().join("cairnctl.log"))?;
    let (deadline, member) = (Deadline::after(TIMEOUT), &mut cluster.members[new]);
    member.initial_cluster = loop {
        let output = tool.log();
        if let Some(list) = output.lines().find_map(|line| line.strip_prefix("ETCD_INITIAL_CLUSTER=")) {
            break list.trim_matches('"').to_owned();
        }
        tool.check_running()?;
        deadline.pause_async("the flags of the new member").await?;
    };
    member.spawn()?;
    if !tool.wait_exit_async(TIMEOUT).await?.success() {
        return Err(Error::new("member replace fails").with(tool.log()));
    }
    check_serves(member, data).await
}

/// Returns a `cairnctl` command for a member.
pub(crate) fn cairnctl(member: &Member) -> Result<Command> {
    let mut command = programs::command(programs::cairnctl()?);
    command.args(["--endpoints", &member.client_url()]);
    Ok(command)
}

/// Checks that a running member serves all acknowledged writes.
pub(crate) async fn check_serves(member: &mut Member, data: &mut Data) -> Result<()> {
    match observe::settle(member, data).await? {
        Start::Serves => Ok(()),
        other => Err(Error::new(format!("the operator's steps end with {other:?} of {}", member.name))),
    }
}

/// Waits for the advice while the member runs. A member that has lost its database first looks for peers.
async fn check_advice(member: &mut Member, wordings: &[&str]) -> Result<()> {
    let deadline = Deadline::after(TIMEOUT);
    let advises = |line: &str| wordings.iter().any(|words| line.to_lowercase().contains(words));
    loop {
        let (is_running, log) = (member.is_running(), member.log());
        if control::error_lines(&log).any(advises) {
            return Ok(());
        }
        if !is_running || deadline.pause_async("the advice").await.is_err() {
            let last = log.lines().last().unwrap_or_default();
            return Err(Error::new(format!(
                "the member refuses without the advice {:?}: {last}",
                wordings[0]
            )));
        }
    }
}
