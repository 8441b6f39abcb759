//! Fills the disk of a single member with old revisions of one key, and follows the procedure of `docs/alarms.md`.

use std::fs;
use std::time::Duration;

use cairn_harness::client::{Outcome, retry, revision};
use cairn_harness::{Cluster, Deadline, Error, Result, TIMEOUT, programs, random_text};

use super::outcome::last_words;
use crate::damage::data::{self, Data};
use crate::damage::{VICTIM, operator};
use crate::testbed::sandbox;

/// The size of the disk. etcd alone preallocates two log files of 61 MiB.
const DISK_MIB: usize = 160;
const VALUE_BYTES: usize = 512 << 10;
const KEY: &str = "filler";
/// How often a client repeats its refused write. The writes add up to more than the disk.
const RETRIES: usize = 400;

pub(super) async fn run(cluster: &mut Cluster, is_cairn: bool, seed: u64) -> Result<String> {
    let directory = &cluster.members[VICTIM].data_dir;
    fs::create_dir(directory)?;
    sandbox::mount_memory(directory, &format!("{DISK_MIB}m"))?;
    cluster.start_all_async().await?;
    let (mut data, _) = Data::write_older(cluster, seed).await?;
    let (client, member) = (cluster.client(VICTIM), &mut cluster.members[VICTIM]);
    let (value, deadline, mut acknowledged) = (random_text(VALUE_BYTES), Deadline::after(TIMEOUT), 0);
    let refusal = loop {
        match client.put(KEY, &value).await {
            Outcome::Ok(response) => acknowledged = revision(&response.header),
            Outcome::Refused(error) | Outcome::Unknown(error) => break error,
        }
        deadline.pause_async("the disk to become full").await?;
    };
    if !is_cairn {
        if member.process().wait_exit_async(Duration::from_secs(5)).await.is_err() {
            return Ok(format!("keeps running, and refuses writes with {refusal}"));
        }
        let reason = last_words(member);
        member.spawn()?;
        let restart = if member.wait_healthy_async(TIMEOUT).await.is_ok() { "works" } else { "fails" };
        return Ok(format!("exits ({reason}); a restart {restart}"));
    }
    let mut refused = 0;
    while refused < RETRIES {
        match client.put(KEY, &value).await {
            Outcome::Refused(error) if error.contains("database space exceeded") => refused += 1,
            // The alarm ends if the member's spare files and free blocks have made room.
            Outcome::Ok(response) => (acknowledged, refused) = (revision(&response.header), 0),
            other => return Err(Error::new(format!("after {refusal}, a put ends with {other:?}"))),
        }
    }
    if !data::read(&client).await.is_some_and(|state| data.missing(&state).is_empty()) {
        return Err(Error::new("the member does not serve all writes while its disk is full"));
    }
    let current = revision(&client.status().await.or_fail("status")?.header).to_string();
    for step in [&["compact", "--physical", &current][..], &["defrag"]] {
        programs::output(operator::cairnctl(member)?.args(step).args(["--command-timeout", "60s"]))?;
    }
    retry("the end of the alarm", || client.put("after", "1")).await?;
    operator::check_serves(member, &mut data).await?;
    let filler = client.read(KEY).await.or_fail("read the large value")?.kvs;
    if !filler.iter().any(|kv| kv.mod_revision >= acknowledged && kv.value == value.as_bytes()) {
        return Err(Error::new("the last large value is lost"));
    }
    retry("a large put", || client.put(KEY, &value)).await?;
    Ok("raises NOSPACE and serves reads; after `compact` and `defrag`, writes succeed".to_owned())
}
