//! Starts the victim of an accident and describes what happens.

use std::time::Duration;

use cairn_harness::{Cluster, Deadline, Error, Member, Result, TIMEOUT, programs};

use super::cause::{Accident, Scene, Victim};
use crate::control;
use crate::damage::data::{self, Data};
use crate::damage::observe::{self, Start};
use crate::damage::{VICTIM, operator};

/// How long etcd may take to serve, and how long it is watched afterwards.
const ETCD_START_TIMEOUT: Duration = Duration::from_secs(20);
const ETCD_WATCH_TIME: Duration = Duration::from_secs(3);
const MESSAGE_CHARS_MAX: usize = 200;

/// Checks Cairn's reaction, and follows its advice.
pub(super) async fn of_cairn(accident: Accident, cluster: &mut Cluster, mut scene: Scene) -> Result<String> {
    let has_lost_a_write = scene.has_lost_a_write();
    let data = &mut scene.data;
    if accident == Accident::LostQuorum {
        return recover_quorum(cluster, data).await;
    }
    let start = observe::start(&mut cluster.members[VICTIM], data).await?;
    let expected = match (accident, accident.victim()) {
        (Accident::Log(..), Victim::Killed) if has_lost_a_write => Start::Refused,
        (Accident::DamagedDatabase(_) | Accident::MissingDatabase(_), Victim::Stopped) => Start::Alarm,
        (Accident::EmptyVolume | Accident::EmptyFirstVolume, _) => Start::Refused,
        _ => Start::Serves,
    };
    let victim = &cluster.members[VICTIM];
    let reaction = match start {
        Start::Serves if observe::has_repaired(victim) => "repairs itself and serves all writes".to_owned(),
        Start::Serves => "serves all writes".to_owned(),
        Start::Refused => format!("exits ({})", last_words(victim)),
        Start::Alarm => "raises CORRUPT".to_owned(),
    };
    if start != expected {
        return Err(Error::new(format!("expected {expected:?}, but the member {reaction}")));
    }
    if start == Start::Serves {
        return Ok(reaction);
    }
    if matches!(accident, Accident::EmptyVolume | Accident::EmptyFirstVolume) {
        operator::heal(cluster, data).await?;
        return Ok(format!("{reaction}; with the flags for healing, all writes are served"));
    }
    if accident.victim() == Victim::Follower {
        operator::replace(cluster, data).await?;
        return Ok(format!("{reaction}; after `member replace`, all writes are served"));
    }
    let damaged = scene.damaged.as_ref().map(|(image, effect)| (image, effect));
    Ok(match operator::salvage(cluster, data, damaged).await? {
        0 => format!("{reaction}; after `salvage`, all writes are served"),
        lost => format!("{reaction}; `salvage` reports and loses {lost} writes without an undamaged copy"),
    })
}

/// Makes a new cluster of the only survivor.
async fn recover_quorum(cluster: &mut Cluster, data: &mut Data) -> Result<String> {
    let (client, target) = (cluster.client(VICTIM), cluster.directory().join("recovered"));
    let survivor = &mut cluster.members[VICTIM];
    survivor.spawn()?;
    // As in etcd, a member serves clients only after it has applied a publication of its URLs, which its log may lack.
    let deadline = Deadline::after(TIMEOUT);
    while client.status().await.ok().is_none() && !survivor.log().contains("failed to publish local member") {
        deadline.pause_async("the survivor's start").await?;
    }
    if data::read(&client).await.is_some() {
        return Err(Error::new("a linearizable read succeeds without a quorum"));
    }
    survivor.kill();
    let mut command = programs::command(programs::cairnctl()?);
    command.arg("recover").arg(&survivor.data_dir);
    operator::create_member(&mut command, survivor, &target)?;
    survivor.spawn()?;
    operator::check_serves(survivor, data).await?;
    Ok("refuses linearizable reads; after `recover`, all writes are served".to_owned())
}

/// Records etcd's reaction.
pub(super) async fn of_etcd(accident: Accident, cluster: &mut Cluster, scene: Scene) -> Result<String> {
    cluster.members[VICTIM].spawn()?;
    let reaction = watch_etcd(cluster, &scene.data).await;
    if accident != Accident::LostQuorum {
        return Ok(reaction);
    }
    cluster.members[VICTIM].kill();
    cluster.members[VICTIM].spawn_with(&["--force-new-cluster"])?;
    Ok(format!("{reaction}; with --force-new-cluster, {}", watch_etcd(cluster, &scene.data).await))
}

async fn watch_etcd(cluster: &mut Cluster, data: &Data) -> String {
    let (client, member) = (cluster.client(VICTIM), &mut cluster.members[VICTIM]);
    let (deadline, mut state) = (Deadline::after(ETCD_START_TIMEOUT), None);
    while state.is_none() && member.is_running() && deadline.pause_async("etcd").await.is_ok() {
        state = data::read(&client).await;
    }
    let served = state.map(|state| match data.missing(&state).len() {
        0 => "serves all writes".to_owned(),
        missing => format!("SERVES WITHOUT the last writes of {missing} of {} keys", data.keys()),
    });
    let has_exited = member.process().wait_exit_async(ETCD_WATCH_TIME).await.is_ok();
    let exit = has_exited.then(|| format!("exits ({})", last_words(member)));
    match (served, exit) {
        (Some(served), Some(exit)) => format!("{served}, then {exit}"),
        (Some(text), None) | (None, Some(text)) => text,
        (None, None) => format!("answers no linearizable read within {ETCD_START_TIMEOUT:?}"),
    }
}

/// Returns the reason that a member has logged for its exit.
pub(super) fn last_words(member: &Member) -> String {
    let log = member.log();
    let markers = ["\"level\":\"fatal\"", "\"level\":\"panic\"", "panic:", "fatal error:"];
    let fatal = log.lines().find(|line| markers.iter().any(|marker| line.contains(marker)));
    let line = fatal.or_else(|| control::error_lines(&log).last()).unwrap_or_default();
    let text = serde_json::from_str::<serde_json::Value>(line).map_or(line.to_owned(), |record| {
        let parts = ["level", "msg", "error"].into_iter().filter_map(|field| record[field].as_str());
        parts.collect::<Vec<_>>().join(": ")
    });
    text.chars().take(MESSAGE_CHARS_MAX).collect()
}
