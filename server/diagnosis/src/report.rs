//! The input of a diagnosis, in the JSON form in which members exchange it. IDs are hexadecimal.
//!
//! Invariant: every field has a default that causes no finding, because a member may run any release.

use cairn_core::cluster::quorum;
use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize};
use time::{Date, Month};

use crate::journal::Observation;
use crate::resource::{Holder, ResourceUse, Space};
use crate::trend::Recent;

/// How long a scheduled backup may take before it counts as missing.
pub const BACKUP_GRACE: Duration = Duration::from_secs(15 * 60);

/// A cluster, as one member or `cairnctl` sees it.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Cluster {
    /// The cluster's ID; empty if it is unknown.
    pub id: String,
    /// The member that has written this description.
    pub member: String,
    /// The Unix time of the description.
    pub now: u64,
    /// All members.
    pub members: Vec<Member>,
    /// The active alarms.
    pub alarms: Vec<Alarm>,
    /// Whether a live migration is filling the cluster.
    pub migrating: bool,
    /// The number of leases that a migration has copied and not released.
    pub held_leases: u64,
    /// Whether the collector has also tried the members' client URLs, as `cairnctl` does and the page does not.
    #[serde(skip)]
    pub has_tried_clients: bool,
    /// The operator's endpoints that do not respond.
    #[serde(skip)]
    pub silent_endpoints: Vec<Endpoint>,
    /// The endpoints that respond, but not for this cluster.
    #[serde(skip)]
    pub foreign_endpoints: Vec<(Relation, Endpoint)>,
    /// What the collector of the reports could not read, as sentences.
    #[serde(skip)]
    pub unchecked: Vec<String>,
    /// The largest holders of the resources, if the collector may read them.
    pub holders: Vec<Holder>,
    /// The limited and the held prefixes.
    pub prefixes: Vec<crate::prefix::Prefix>,
    /// The live data and the history, which a member measures under the alarm NOSPACE.
    pub space: Option<Space>,
    /// Whether that measurement is still running.
    pub measuring: bool,
}

impl Cluster {
    /// Returns the member with this ID.
    pub fn find(&self, id: &str) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }

    /// Returns whether any member serves `cairnctl top`.
    pub fn has_top(&self) -> bool {
        self.reports().any(|(_, report)| report.has_top())
    }

    pub(crate) fn label<'a>(&'a self, id: &'a str) -> &'a str {
        self.find(id).map_or(id, Member::label)
    }

    pub(crate) fn reports(&self) -> impl Iterator<Item = (&Member, &Report)> {
        self.members.iter().filter_map(|member| Some((member, member.report.as_ref()?)))
    }

    pub(crate) fn recent(&self) -> impl Iterator<Item = (&Member, &Report, &Recent)> {
        self.reports().filter_map(|(member, report)| Some((member, report, report.recent.as_ref()?)))
    }

    pub(crate) fn observations(&self) -> impl Iterator<Item = (&Member, &Observation)> {
        self.reports().flat_map(|(member, report)| report.observations.iter().map(move |seen| (member, seen)))
    }

    pub(crate) fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| !member.learner)
    }

    pub(crate) fn quorum(&self) -> usize {
        quorum(self.voters().count())
    }

    pub(crate) fn has_leader(&self) -> bool {
        self.reports().any(|(_, report)| report.has_leader())
    }

    /// Returns the leader of the latest term in which a member names one.
    pub(crate) fn leader(&self) -> Option<&Member> {
        let named = self.reports().filter_map(|(_, it)| Some((it.term, self.find(it.leader.as_ref()?)?)));
        named.max_by_key(|(term, _)| *term).map(|(_, leader)| leader)
    }
}

/// An endpoint that contributes no report.
#[derive(Clone, Debug)]
pub struct Endpoint {
    /// The endpoint's URL.
    pub url: String,
    /// The reason.
    pub why: String,
}

/// What an endpoint that responds is to a cluster for which it does not speak.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    /// It has another cluster ID.
    OtherCluster,
    /// It has the same ID, and may take writes that the cluster does not get.
    OtherSide,
    /// It has the same ID, but is not in the membership and has no leader of its own.
    Outsider,
}

/// An active alarm.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Alarm {
    /// The member for which the alarm was raised.
    pub member: String,
    /// The alarm's name, such as `NOSPACE`.
    pub alarm: String,
}

/// A member of the cluster.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Member {
    /// The member's ID.
    pub id: String,
    /// The member's name; empty before its first start.
    pub name: String,
    /// Whether the member is a learner.
    pub learner: bool,
    /// The advertised client URLs.
    #[serde(rename = "clientURLs")]
    pub client_urls: Vec<String>,
    /// The peer URLs in the membership.
    #[serde(rename = "peerURLs")]
    pub peer_urls: Vec<String>,
    /// Whether the member responds.
    pub up: bool,
    /// Whether nobody has said if the member responds.
    #[serde(skip)]
    pub is_unknown: bool,
    /// The seconds by which the member's clock is ahead of the describing member's, at least.
    pub clock: Option<f64>,
    /// Why the member has no report.
    pub why: String,
    /// What the member says about itself.
    #[serde(deserialize_with = "readable_report")]
    pub report: Option<Report>,
}

impl Member {
    /// Returns whether somebody has failed to reach the member, and nobody has succeeded.
    pub fn is_down(&self) -> bool {
        !self.up && !self.is_unknown
    }

    /// Returns the name, or else the ID.
    pub fn label(&self) -> &str {
        if self.name.is_empty() { &self.id } else { &self.name }
    }

    /// Returns the ID as an argument of a command, which an operator may paste into a shell.
    pub(crate) fn argument(&self) -> &str {
        if self.id.bytes().all(|byte| byte.is_ascii_hexdigit()) { &self.id } else { "ID" }
    }
}

/// One unreadable report must not hide the other members.
fn readable_report<'de, D: Deserializer<'de>>(input: D) -> Result<Option<Report>, D::Error> {
    Ok(serde_json::from_value(serde_json::Value::deserialize(input)?).ok())
}

/// The origin of a report, which limits its contents.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Source {
    /// The member has written the report.
    #[default]
    Member,
    /// A few scrapes of the metrics of Cairn.
    Metrics,
    /// The same for etcd.
    EtcdMetrics,
    /// Only the response to `Maintenance.Status`.
    Status,
}

/// What a member says about itself. Undocumented fields are those of the node's status.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
#[allow(missing_docs)]
pub struct Report {
    #[serde(skip)]
    pub source: Source,
    pub version: String,
    /// The recent refusals, connection errors and repeated warnings.
    pub observations: Vec<Observation>,
    /// Whether the observations lack details that only `root` may read.
    pub withheld: bool,
    /// `--initial-advertise-peer-urls`.
    #[serde(rename = "advertisedPeerURLs")]
    pub advertised_peer_urls: Vec<String>,
    #[serde(rename = "listenPeerURLs")]
    pub listen_peer_urls: Vec<String>,
    pub modes: Vec<String>,
    /// The leader's ID, which is zero without a leader. `None` stands for a leader whose ID is unknown.
    pub leader: Option<String>,
    pub term: u64,
    pub committed: u64,
    pub applied: u64,
    pub revision: i64,
    pub compacted: i64,
    pub keys: i64,
    pub db_size: u64,
    pub db_size_in_use: u64,
    pub db_size_plain: u64,
    /// Whether the cluster compresses. `None` if it cannot start to, as far as this report shows.
    pub compression: Option<bool>,
    /// Not positive if the quota is unknown or off.
    pub quota: i64,
    pub leases: u64,
    pub resources: Vec<ResourceUse>,
    /// The mean TTL of the leases that were granted since the start, in seconds.
    pub lease_ttl: u64,
    /// The watchers that were behind in each scrape of the metrics.
    pub slow_watchers: u64,
    /// The seconds for which the oldest unsent watch event has waited. etcd does not say.
    pub watch_lag: Option<u64>,
    /// Each peer that the member reaches only through another member, with that member if it is known.
    pub relays: Vec<(String, String)>,
    /// The peers that the member cannot dial, and reaches on connections that they have dialled.
    pub lenders: Vec<String>,
    /// The peers to which a member of etcd has no connection.
    #[serde(skip)]
    pub disconnected: Vec<String>,
    pub foreign_peers: u64,
    /// The number of recoveries from damage to the database.
    pub repairs: u64,
    /// Whether the member is in a conversion and lacks a recent comparison with etcd.
    pub unverified: bool,
    pub auto_compaction: bool,
    pub heartbeat_ms: u64,
    /// The seconds since the start.
    pub uptime: u64,
    /// The data directory's or the log's volume, whichever has less free space.
    pub volume: Option<Volume>,
    pub recent: Option<Recent>,
    pub archive: Option<Archive>,
    pub backup: Option<Backup>,
    pub certificates: Vec<Certificate>,
}

impl Report {
    /// Returns whether the member knows a leader.
    pub fn has_leader(&self) -> bool {
        self.leader.as_ref().is_none_or(|id| id.bytes().any(|digit| digit != b'0'))
    }

    /// Returns whether the member's release serves `cairnctl top`.
    pub(crate) fn has_top(&self) -> bool {
        matches!(self.source, Source::Member | Source::Metrics) && self.recent.is_some()
    }

    /// Returns the bytes that count towards the quota.
    pub(crate) fn charged_bytes(&self) -> u64 {
        match self.source {
            Source::Member | Source::Metrics => self.db_size_in_use,
            Source::EtcdMetrics | Source::Status => self.db_size,
        }
    }
}

/// The space of a file system, in bytes.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Volume {
    /// The space that the member may still use.
    pub free: u64,
    /// The whole space.
    pub size: u64,
}

/// A member's view of the continuous archive.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Archive {
    /// The age of the oldest unarchived write, in seconds.
    pub lag: u64,
    /// The Unix time of the last verification, or 0.
    pub verified: u64,
    /// The Unix time of the last gap, or 0.
    pub gap: u64,
    /// The reason for a recent failure.
    pub failure: Option<String>,
}

/// A member's view of the scheduled backups.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Backup {
    /// The name of the newest backup that the member knows.
    pub newest: String,
    /// The Unix time at which the last backup was due.
    pub due: u64,
    /// Whether the member lacks a backup that was due [`BACKUP_GRACE`] ago.
    pub overdue: Option<bool>,
    /// Whether the member's last attempt has failed.
    pub failing: bool,
    /// Whether the last run of `--backup-command` has failed.
    pub command_failing: Option<bool>,
    /// The failures of that command since the start.
    pub command_failures: u64,
}

/// Returns the Unix time in a backup's name, such as `backup-20270101T120000Z.db`.
pub fn backup_time(name: &str) -> Option<u64> {
    let stamp = name.strip_prefix("backup-")?;
    let part = |at: usize| stamp.get(at..at + 2)?.parse::<u8>().ok();
    let month = Month::try_from(part(4)?).ok()?;
    let date = Date::from_calendar_date(stamp.get(..4)?.parse().ok()?, month, part(6)?).ok()?;
    let time = date.with_hms(part(9)?, part(11)?, part(13)?).ok()?;
    time.assume_utc().unix_timestamp().try_into().ok()
}

/// A certificate in use.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, PartialOrd, Ord)]
#[serde(default)]
pub struct Certificate {
    /// The days until the expiry; negative afterwards.
    pub days: i64,
    /// What the member uses the certificate for.
    pub usage: String,
    /// The certificate's subject.
    pub subject: String,
    /// The remaining share of the validity period. Metrics do not say.
    #[serde(rename = "percentLeft")]
    pub percent_left: Option<u8>,
}
