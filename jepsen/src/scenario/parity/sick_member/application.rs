//! Runs the Go program in `clients/go/sick`, and reads what it has seen.

use std::path::Path;
use std::time::{Duration, SystemTime};

use cairn_harness::{Error, Process, Result, Signal, TIMEOUT, programs};
use serde_json::Value;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// One call of the client, with all of the client's own retries.
#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) kind: String,
    pub(super) began: SystemTime,
    pub(super) ended: SystemTime,
    pub(super) member: Option<u64>,
    pub(super) error: Option<String>,
}

/// The result of the program's final checks.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Summary {
    /// The longest time for which a watch received no event.
    pub(super) silence: Duration,
    pub(super) leases_lost: u64,
    /// The watches that missed, repeated or reordered an event.
    pub(super) watches_wrong: u64,
    pub(super) writes_lost: u64,
    pub(super) writes_repeated: u64,
}

/// The running program.
pub(super) struct Application(Process);

impl Application {
    pub(super) fn start(program: &Path, directory: &Path, endpoints: &[String]) -> Result<Self> {
        let mut command = programs::command("setpriv");
        command.arg("--pdeathsig=KILL").arg(program).args(endpoints).current_dir(directory);
        Process::spawn(&mut command, &directory.join("client.log")).map(Self)
    }

    /// Returns how long after `since` a member had served both a new put and a new get, or `None` after `timeout`.
    pub(super) async fn time_until_served(
        &mut self,
        member: u64,
        since: SystemTime,
        timeout: Duration,
    ) -> Result<Option<Duration>> {
        loop {
            self.0.check_running()?;
            let mut served = self.requests();
            served.retain(|request| request.member == Some(member) && request.began >= since);
            let first = |kind| served.iter().find(|request| request.kind == kind);
            if let (Some(put), Some(get)) = (first("put"), first("get")) {
                return Ok(put.ended.max(get.ended).duration_since(since).ok());
            }
            if since + timeout < SystemTime::now() {
                return Ok(None);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Ends the client's pause before its next connection attempt.
    pub(super) fn reconnect(&mut self) {
        self.0.signal(Signal::USR1);
    }

    pub(super) async fn finish(mut self) -> Result<(Vec<Request>, Summary)> {
        self.0.signal(Signal::TERM);
        self.0.wait_exit_async(TIMEOUT).await?;
        let summary = self.0.log().lines().last().and_then(parse_summary);
        let summary = summary.ok_or_else(|| Error::new("the client has failed").with(self.0.log_tail()))?;
        Ok((self.requests(), summary))
    }

    fn requests(&self) -> Vec<Request> {
        self.0.log().lines().filter_map(parse_request).collect()
    }
}

fn parse_request(line: &str) -> Option<Request> {
    let fields: Value = line.parse().ok()?;
    let time = |name: &str| Some(SystemTime::UNIX_EPOCH + Duration::from_micros(fields[name].as_u64()?));
    Some(Request {
        kind: fields["kind"].as_str()?.to_owned(),
        began: time("began")?,
        ended: time("ended")?,
        member: fields["member"].as_u64(),
        error: fields["error"].as_str().map(str::to_owned),
    })
}

fn parse_summary(line: &str) -> Option<Summary> {
    let fields: Value = line.parse().ok()?;
    Some(Summary {
        silence: Duration::from_micros(fields["silence"].as_u64()?),
        leases_lost: fields["leases_lost"].as_u64()?,
        watches_wrong: fields["watches_wrong"].as_u64()?,
        writes_lost: fields["writes_lost"].as_u64()?,
        writes_repeated: fields["writes_repeated"].as_u64()?,
    })
}
