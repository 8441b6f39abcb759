//! Finds out what a member does after a start on damaged files.
//!
//! **Invariant:** every linearizable read that succeeds on the way must return all acknowledged writes.

use std::time::Duration;

use cairn_harness::client::Client;
use cairn_harness::{Cluster, Deadline, Error, Member, Result, TIMEOUT, http};

use super::data::{self, Data};

/// The flag that lets a member find all damage in its database soon.
pub(crate) const QUICK_SCRUB: &str = "--scrub-interval=100ms";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause between two looks at a member. It leaves the CPU to the members of the other runs.
const PAUSE: Duration = Duration::from_millis(50);

/// How the start of a Cairn member ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Start {
    /// The member serves all acknowledged writes and accepts a new write. Its scrub has found nothing, and the same is
    /// true after a SIGKILL.
    Serves,
    /// The member has exited with an error.
    Refused,
    /// The member has raised the CORRUPT alarm.
    Alarm,
}

/// Starts a member that has the flag [`QUICK_SCRUB`], and waits for the outcome.
pub(crate) async fn start(member: &mut Member, data: &mut Data) -> Result<Start> {
    member.spawn()?;
    let first = settle(member, data).await?;
    if first != Start::Serves {
        return Ok(first);
    }
    member.kill();
    member.spawn()?;
    settle(member, data).await.map_err(|error| Error::new(format!("at the second start: {error}")))
}

/// Waits until a running member serves, exits or raises the alarm.
pub(crate) async fn settle(member: &mut Member, data: &mut Data) -> Result<Start> {
    let (deadline, url) = (Deadline::after(TIMEOUT), member.client_url());
    let client = Client::new(&url, REQUEST_TIMEOUT);
    let mut has_written = false;
    loop {
        tokio::time::sleep(PAUSE).await;
        match member.process().exit_status() {
            Some(status) if status.code().is_some_and(|code| code != 0) => return Ok(Start::Refused),
            Some(status) => return Err(Error::new(format!("the member ended with {status}"))),
            None => {}
        }
        let is_scrubbed = has_written && is_scrubbed(&url).await;
        let state = data::read(&client).await;
        if let Some(state) = &state {
            let keys: Vec<_> = data.missing(state).iter().map(|(_, write)| &write.key).collect();
            if !keys.is_empty() {
                return Err(Error::new(format!("a linearizable read lacks the last writes of {keys:?}")));
            }
            has_written = has_written || data.write_new(&client).await;
            match if is_scrubbed { client.renew(data.lease).await.ok() } else { None } {
                Some(0) => return Err(Error::new("the lease is lost")),
                Some(_) => return Ok(Start::Serves),
                None => {}
            }
        }
        let health = http::Request::new("GET", &format!("{url}/health"));
        if http::send_async(&health, REQUEST_TIMEOUT).await.is_ok_and(|page| page.text().contains("CORRUPT"))
        {
            return Ok(Start::Alarm);
        }
        let what = match (state, has_written) {
            (None, _) => "a read",
            (Some(_), false) => "a write",
            (Some(_), true) => "a scrub without damage",
        };
        deadline.pause_async(what).await?;
    }
}

async fn is_scrubbed(url: &str) -> bool {
    let page = http::get_async(&format!("{url}/metrics"), REQUEST_TIMEOUT).await.unwrap_or_default();
    let value =
        |name: &str| page.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<f64>().ok());
    value("cairn_scrub_passes_total") >= Some(1.0) && value("cairn_backend_damaged") == Some(0.0)
}

/// Returns whether a member has logged that it repaired its log or its database.
pub(crate) fn has_repaired(member: &Member) -> bool {
    let log = member.full_log();
    let messages = ["repaired the log", "rebuilt it from its intact entries", "the database is intact again"];
    messages.iter().any(|message| log.contains(message))
}

/// Checks that no member has panicked.
pub(crate) fn check_no_panic(cluster: &Cluster) -> Result<()> {
    for member in &cluster.members {
        if let Some(line) = member.full_log().lines().find(|line| line.contains("panicked")) {
            return Err(Error::new(format!("{} has panicked: {line}", member.name)));
        }
    }
    Ok(())
}
