//! Derives a member's report from scrapes of its metrics, for etcd, and for callers that cannot log in.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use cairn_diagnosis::{
    Alarm, Archive, Backup, Certificate, Member, Recent, Report, Sample, Source, Timing, Trend, Volume,
};

const ACTIVE_PEERS: &str = "etcd_network_active_peers";
const ROUND_TRIPS: &str = "etcd_network_peer_round_trip_time_seconds";

/// One page of metrics, without the buckets of its histograms.
pub(super) struct Scrape {
    pub(super) member_id: String,
    at: Instant,
    families: BTreeMap<String, Vec<Series>>,
}

#[derive(Debug)]
struct Series {
    labels: BTreeMap<String, String>,
    value: f64,
}

impl Series {
    fn label(&self, name: &str) -> &str {
        self.labels.get(name).map_or("", String::as_str)
    }
}

impl Scrape {
    /// Returns `None` unless the page is that of a member.
    pub(super) fn parse(page: &str) -> Option<Self> {
        let mut families = BTreeMap::<String, Vec<Series>>::new();
        for (name, series) in page.lines().filter_map(parse_line) {
            families.entry(name.to_owned()).or_default().push(series);
        }
        let member_id = families.get("etcd_server_id")?.first()?.label("server_id").to_owned();
        Some(Self { member_id, at: Instant::now(), families })
    }

    /// Returns the IDs of the members that this member knows. Older releases of etcd name only those that have connected.
    pub(super) fn peers(&self) -> BTreeSet<&str> {
        let known: BTreeSet<&str> = self.active("etcd_network_known_peers", "Remote").collect();
        if known.is_empty() {
            self.series(ACTIVE_PEERS).map(|it| it.label("Remote")).collect()
        } else {
            known
        }
    }

    pub(super) fn is_connected(&self, peer: &str) -> bool {
        self.active(ACTIVE_PEERS, "Remote").chain(self.relayed()).any(|id| id == peer)
    }

    /// Returns when the process has started, which tells two processes with one member ID apart.
    pub(super) fn start_time(&self) -> Option<f64> {
        self.series("process_start_time_seconds").next().map(|series| series.value)
    }

    pub(super) fn is_learner(&self) -> bool {
        self.count("etcd_server_is_learner") > 0
    }

    pub(super) fn held_leases(&self) -> u64 {
        self.count("cairn_leases_held")
    }

    pub(super) fn alarms(&self) -> Vec<Alarm> {
        let raised = self.series("etcd_debugging_server_alarms").filter(|series| series.value > 0.0);
        raised
            .map(|it| Alarm { member: it.label("server_id").into(), alarm: it.label("alarm_type").into() })
            .collect()
    }

    fn series<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a Series> + use<'a> {
        self.families.get(name).into_iter().flatten()
    }

    /// Returns one label of each series that is not zero.
    fn active(&self, name: &'static str, label: &'static str) -> impl Iterator<Item = &str> {
        self.series(name).filter(|series| series.value > 0.0).map(move |series| series.label(label))
    }

    fn relayed(&self) -> impl Iterator<Item = &str> {
        self.active("cairn_network_peer_relayed", "To")
    }

    /// Returns the sum of a family, or `None` if the member does not export it.
    fn value(&self, name: &str) -> Option<u64> {
        self.series(name).map(|series| series.value).reduce(|a, b| a + b).map(|sum| sum as u64)
    }

    fn count(&self, name: &str) -> u64 {
        self.value(name).unwrap_or(0)
    }

    fn timing(&self, histogram: &str, label: Option<(&str, &str)>) -> Timing {
        let sum = |part: &str| -> f64 {
            let matches = |series: &&Series| label.is_none_or(|(name, value)| series.label(name) == value);
            self.series(&format!("{histogram}_{part}")).filter(matches).map(|series| series.value).sum()
        };
        Timing { count: sum("count") as u64, seconds: sum("sum") }
    }

    fn source(&self) -> Source {
        if self.value("cairn_leases").is_some() { Source::Metrics } else { Source::EtcdMetrics }
    }

    fn sample(&self, start: Instant) -> Sample {
        let stage = |name| self.timing("cairn_request_stage_seconds", Some(("stage", name)));
        // etcd has no gauge of its leases, so this is a lower bound.
        let granted = self.count("etcd_debugging_lease_granted_total");
        let remaining = granted.saturating_sub(self.count("etcd_debugging_lease_revoked_total"));
        let rejected = self.count("cairn_client_requests_rejected_total");
        Sample {
            at: (self.at - start).as_secs_f64(),
            syncs: self.timing("etcd_disk_wal_fsync_duration_seconds", None),
            commits: self.timing("etcd_disk_backend_commit_duration_seconds", None),
            queue: stage("queue"),
            reads: match self.source() {
                Source::EtcdMetrics => self.timing("etcd_server_range_duration_seconds", None),
                _ => stage("read"),
            },
            committed: self.count("etcd_server_proposals_committed_total"),
            compacted: self.count("etcd_debugging_mvcc_compact_revision") as i64,
            keys: self.count("etcd_debugging_mvcc_keys_total") as i64,
            puts: self.count("etcd_mvcc_put_total"),
            put_bytes: self.count("etcd_debugging_mvcc_total_put_size_in_bytes"),
            db_size_in_use: self.count("etcd_mvcc_db_total_size_in_use_in_bytes"),
            leases: self.value("cairn_leases").unwrap_or(remaining),
            leader_changes: self.count("etcd_server_leader_changes_seen_total"),
            refused: rejected.saturating_add(self.count("cairn_responses_refused_total")),
            ..Sample::default()
        }
    }
}

/// Returns whether a member of etcd has sent messages to `peer` throughout the scrapes, and has had no response. etcd
/// counts a frozen peer as connected for many seconds.
pub(super) fn is_silent(peer: &Member, scrapes: &[Scrape]) -> bool {
    // The first scrape may be much older than the others.
    let [_, first, _, .., last] = scrapes else { return false };
    let expects_response = |scrape: &Scrape| {
        let campaigns = scrape.count("etcd_server_has_leader") == 0 && !scrape.is_learner();
        scrape.count("etcd_server_is_leader") > 0 || (campaigns && !peer.learner)
    };
    let received = |scrape: &Scrape| {
        let mut peers = scrape.series("etcd_network_peer_received_bytes_total");
        peers.find(|series| series.label("From") == peer.id).map(|series| series.value)
    };
    last.source() == Source::EtcdMetrics
        && scrapes[1..].iter().all(expects_response)
        && received(first) == received(last)
}

fn resources(scrapes: &[Scrape], last: &Scrape) -> Vec<cairn_diagnosis::ResourceUse> {
    let of = |used: &Series| {
        let name = used.label("resource");
        let value = |scrape: &Scrape, family| {
            scrape.series(family).find(|it| it.label("resource") == name).map(|it| it.value as u64)
        };
        cairn_diagnosis::ResourceUse {
            resource: cairn_diagnosis::Resource::named(name),
            used: used.value as u64,
            lasting: scrapes
                .iter()
                .filter_map(|scrape| value(scrape, "cairn_resource_used"))
                .min()
                .unwrap_or(0),
            limit: value(last, "cairn_resource_limit"),
            held: value(last, "cairn_resource_held").unwrap_or(0),
            growth: 0.0,
        }
    };
    last.series("cairn_resource_used").map(of).collect()
}

/// Adds what the scrapes show to the `known` report, which comes from the status.
pub(super) fn complete(known: Option<Report>, scrapes: &[Scrape], now: u64) -> Option<Report> {
    let Some((first, last)) = scrapes.first().zip(scrapes.last()) else { return known };
    let known = known.unwrap_or_default();
    let sample = last.sample(first.at);
    let source = last.source();
    let ttls = last.timing("etcd_debugging_lease_ttl_total", None);
    let leader = if last.count("etcd_server_is_leader") > 0 {
        Some(last.member_id.clone())
    } else if last.count("etcd_server_has_leader") > 0 {
        known.leader.filter(|id| id != "0")
    } else {
        Some("0".to_owned())
    };
    let mut report = Report {
        source,
        leader,
        modes: last.active("cairn_server_mode", "mode").map(str::to_owned).collect(),
        term: last.value("cairn_raft_term").unwrap_or(known.term),
        committed: sample.committed,
        applied: last.count("etcd_server_proposals_applied_total"),
        revision: known.revision.max(last.count("etcd_debugging_mvcc_current_revision") as i64),
        compacted: sample.compacted,
        keys: sample.keys,
        db_size: last.count("etcd_mvcc_db_total_size_in_bytes"),
        db_size_in_use: sample.db_size_in_use,
        db_size_plain: last.count("cairn_backend_plain_size_bytes"),
        // The metrics do not show a conversion, in which the advice to enable it would be wrong.
        compression: (last.count("cairn_compression_enabled") > 0).then_some(true),
        quota: last.count("etcd_server_quota_backend_bytes") as i64,
        leases: sample.leases,
        lease_ttl: (ttls.seconds as u64).checked_div(ttls.count).unwrap_or(0),
        resources: resources(scrapes, last),
        slow_watchers: scrapes
            .iter()
            .map(|it| it.count("etcd_debugging_mvcc_slow_watcher_total"))
            .min()
            .unwrap_or(0),
        watch_lag: last.value("cairn_watch_lag_seconds"),
        foreign_peers: last.count("cairn_network_foreign_peers"),
        repairs: last.count("cairn_backend_repairs_total"),
        unverified: last.count("cairn_shadow_unverified") > 0,
        uptime: last.value("process_start_time_seconds").map_or(0, |start| now.saturating_sub(start)),
        volume: last
            .value("cairn_disk_size_bytes")
            .map(|size| Volume { size, free: last.count("cairn_disk_free_bytes") }),
        recent: Some(recent(scrapes, first.at, last, now)),
        archive: known.archive.or_else(|| archive(first, last)),
        backup: known.backup.or_else(|| backup(last)),
        certificates: last.series("cairn_tls_certificate_expiry_days").map(certificate).collect(),
        ..known
    };
    if report.relays.is_empty() {
        report.relays = last.relayed().map(|peer| (peer.to_owned(), String::new())).collect();
    }
    if report.lenders.is_empty() {
        report.lenders = last.active("cairn_network_peer_inbound_only", "To").map(str::to_owned).collect();
    }
    if source == Source::EtcdMetrics {
        report.version =
            format!("etcd {}", last.active("etcd_server_version", "server_version").collect::<String>());
        let is_lost =
            |peer: &&str| *peer != last.member_id && scrapes.iter().all(|it| !it.is_connected(peer));
        report.disconnected = last.peers().into_iter().filter(is_lost).map(str::to_owned).collect();
    }
    Some(report)
}

fn recent(scrapes: &[Scrape], start: Instant, last: &Scrape, now: u64) -> Recent {
    let mut trend = Trend::default();
    for scrape in scrapes {
        trend.add(scrape.sample(start));
    }
    let mut recent = trend.recent();
    // Probes and compactions are too rare for these few seconds, so their figures cover the time since the start.
    for peer in last.peers() {
        let trips = last.timing(ROUND_TRIPS, Some(("To", peer)));
        if trips.count > 0 {
            recent.round_trips.insert(peer.to_owned(), trips.seconds / trips.count as f64);
        }
    }
    let compactions = last.count("etcd_debugging_mvcc_db_compaction_total_duration_milliseconds_count");
    match last.count("etcd_debugging_mvcc_db_compaction_last") {
        0 if compactions == 0 => recent.history_bytes = last.sample(start).replaced_bytes(&Sample::default()),
        // etcd 3.4 does not say when it has compacted.
        0 => recent.compaction_age = Some(0.0),
        time => recent.compaction_age = Some(now.saturating_sub(time) as f64),
    }
    recent
}

fn archive(first: &Scrape, last: &Scrape) -> Option<Archive> {
    let failures = |scrape: &Scrape| scrape.count("cairn_archive_failures_total");
    Some(Archive {
        lag: last.value("cairn_archive_lag_seconds")?,
        verified: last.count("cairn_archive_last_verification_timestamp_seconds"),
        gap: last.count("cairn_archive_gap_timestamp_seconds"),
        failure: (failures(last) > failures(first)).then(|| "the member's log has the reason".to_owned()),
    })
}

fn backup(scrape: &Scrape) -> Option<Backup> {
    Some(Backup { overdue: Some(scrape.value("cairn_backup_overdue")? > 0), ..Backup::default() })
}

fn certificate(series: &Series) -> Certificate {
    Certificate {
        days: series.value as i64,
        usage: series.label("usage").into(),
        subject: series.label("subject").into(),
        percent_left: None,
    }
}

/// Parses a sample in Prometheus' text format. Comments, buckets and malformed lines give `None`.
fn parse_line(line: &str) -> Option<(&str, Series)> {
    let (name, mut rest) = line.split_at(line.find(['{', ' '])?);
    if name.starts_with('#') || name.ends_with("_bucket") {
        return None;
    }
    let mut labels = BTreeMap::new();
    while let Some((label, quoted)) = rest.strip_prefix(['{', ',']).and_then(|it| it.split_once("=\"")) {
        let mut value = String::new();
        let mut characters = quoted.chars();
        loop {
            match characters.next()? {
                '"' => break,
                '\\' => value.push(characters.next().map(|it| if it == 'n' { '\n' } else { it })?),
                other => value.push(other),
            }
        }
        labels.insert(label.to_owned(), value);
        rest = characters.as_str();
    }
    let value = rest.trim_start_matches(['{', ',', '}']).split_whitespace().next()?.parse().ok()?;
    Some((name, Series { labels, value }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_member_that_expects_responses_finds_a_peer_silent() {
        let is_found = |leads: u8, received: [u32; 4]| {
            let scrapes = received.map(|bytes| {
                let page = format!(
                    "etcd_server_id{{server_id=\"a\"}} 1\netcd_server_has_leader 1\netcd_server_is_leader {leads}\n\
                     etcd_network_peer_received_bytes_total{{From=\"b\"}} {bytes}"
                );
                Scrape::parse(&page).unwrap()
            });
            is_silent(&Member { id: "b".into(), ..Member::default() }, &scrapes)
        };
        assert!(is_found(1, [1, 2, 2, 2]));
        assert!(!is_found(1, [1, 2, 2, 3]));
        assert!(!is_found(0, [2, 2, 2, 2]));
    }

    #[test]
    fn labels_may_contain_the_formats_own_characters() {
        let (name, series) =
            parse_line(r#"days{subject="CN=\"a\", O=} b\\",usage="x\ny"} -2e+00 17"#).unwrap();
        assert_eq!((name, series.value), ("days", -2.0));
        assert_eq!((series.label("subject"), series.label("usage")), (r#"CN="a", O=} b\"#, "x\ny"));
        for line in ["", "# 1", "a", "a b", "a{b=\"c} 1", "a{b=\"c\"}", "a_bucket{le=\"1\"} 1"] {
            assert!(parse_line(line).is_none(), "{line}");
        }
        assert!(Scrape::parse("go_threads 4\n").is_none());
    }
}
