//! The findings about certificates, backups, past repairs and unfinished moves from etcd.

use std::collections::BTreeMap;

use cairn_core::node::condition::{Changeover, Contact};

use super::modes::condition;
use super::refusals::withheld;
use crate::finding::Severity::{Critical, Notice, Warning};
use crate::finding::{Finding, Kind};
use crate::journal::Topic;
use crate::report::{Archive, BACKUP_GRACE, Backup, Certificate, Cluster, Member, Report, backup_time};
use crate::text::{duration, list, plural};

const DAY: u64 = 86_400;
const ARCHIVE_LAG_MAX: u64 = 60;
const BACKUP_LOG: &str = "journalctl -u cairn --grep backup";

pub(super) fn check(cluster: &Cluster) -> Vec<Finding> {
    [certificates, archive, backups, repairs, moves].iter().flat_map(|check| check(cluster)).collect()
}

fn certificates(cluster: &Cluster) -> Vec<Finding> {
    let mut users = BTreeMap::<&Certificate, Vec<&Member>>::new();
    for (member, report) in cluster.reports() {
        for certificate in &report.certificates {
            users.entry(certificate).or_default().push(member);
        }
    }
    let mut found = Vec::new();
    for (Certificate { days, usage, subject, percent_left }, members) in users {
        let expires = format!("A certificate expires in {} ({usage})", plural(days.unsigned_abs(), "day"));
        // A short-lived certificate is usually renewed with a third of its time left.
        let finding = match (days, percent_left.unwrap_or(0)) {
            (..0, _) => Finding::new(
                Kind::CertificateExpired,
                Critical,
                format!("A certificate has expired ({usage})"),
            ),
            (0..14, ..20) => Finding::new(Kind::CertificateExpires, Warning, expires),
            (0..30, ..30) => Finding::new(Kind::CertificateExpires, Notice, expires),
            _ => continue,
        };
        let finding = finding
            .evidence(format!(
                "{subject} is in use on {}.",
                list(members.iter().map(|member| member.label()))
            ))
            .on(members)
            .advice("Replace its files. The members reload them without a restart.");
        found.push(finding.command("openssl x509 -noout -subject -enddate -in FILE"));
    }
    found
}

fn archive(cluster: &Cluster) -> Vec<Finding> {
    let archives =
        || cluster.reports().filter_map(|(member, report)| Some((member, report.archive.as_ref()?)));
    let most = |field: fn(&Archive) -> u64| archives().map(|(_, archive)| field(archive)).max().unwrap_or(0);
    let mut found = Vec::new();
    for (member, archive) in archives() {
        let Some(failure) = &archive.failure else { continue };
        // With authentication, only the observations for `root` have the reason.
        let mut observations = member.report.iter().flat_map(|report| &report.observations);
        let detailed = observations.find(|seen| seen.topic == Topic::Archive && !seen.reason.is_empty());
        let failure = detailed.map_or(failure, |seen| &seen.reason);
        let finding =
            Finding::new(Kind::ArchiveFailing, Warning, format!("Archiving fails on {}", member.label()))
                .on([member])
                .evidence(format!("The last attempt failed: {failure}."))
                .evidence(withheld([member]))
                .advice("Check the bucket, the credentials and the key on that member's host.");
        found.push(finding.command("cairnctl backup list URL"));
    }
    // A follower's lag also grows while only that follower does not see the archive.
    let leader = cluster.leader().and_then(|leader| leader.report.as_ref()?.archive.as_ref());
    let lag = leader.map_or_else(|| most(|archive| archive.lag), |archive| archive.lag);
    if lag > ARCHIVE_LAG_MAX {
        let finding = Finding::new(Kind::ArchiveBehind, Critical, "The archive lacks recent writes")
            .evidence(format!("A write has waited for {}.", duration(lag as f64)))
            .advice("The leader's log has the reason. Check that every member has --archive-url.");
        found.push(finding.command("journalctl -u cairn --grep archive"));
    }
    for (member, archive) in archives().filter(|_| lag <= ARCHIVE_LAG_MAX) {
        let is_in_step =
            |report: &Report| report.has_leader() && condition(report).contact == Contact::InStep;
        let follows = member.report.as_ref().is_some_and(is_in_step);
        if follows && archive.lag > ARCHIVE_LAG_MAX && archive.failure.is_none() {
            found.push(separate_archive(member, archive));
        }
    }
    let age = |time: u64| (time > 0).then(|| cluster.now.saturating_sub(time));
    if let Some(age) = age(most(|archive| archive.gap)).filter(|age| *age < DAY) {
        let finding = Finding::new(Kind::ArchiveGap, Warning, "The archive has a gap")
            .evidence(format!("The gap was found {} ago.", duration(age as f64)))
            .advice("No point within the gap can be restored. Check that the archive continues after it.");
        found.push(finding.command("cairnctl backup list URL"));
    }
    let unverified = match age(most(|archive| archive.verified)) {
        Some(age) if age > 2 * DAY => {
            Some((Warning, format!("The last test of a restore is {} old.", duration(age as f64))))
        }
        None if archives().next().is_some() => Some((Notice, "No restore has been tested.".to_owned())),
        _ => None,
    };
    if let Some((severity, evidence)) = unverified {
        let finding = Finding::new(Kind::ArchiveUnverified, severity, "The archive needs a verification")
            .evidence(evidence)
            .advice(
                "Verify the archive daily. Add the members' --archive-key-file and --archive-credentials.",
            );
        found.push(finding.command("cairnctl backup verify URL"));
    }
    found
}

/// Describes a follower whose archive lacks the writes that the leader has archived.
fn separate_archive(member: &Member, archive: &Archive) -> Finding {
    let name = member.label();
    Finding::new(Kind::ArchiveBehind, Warning, format!("{name} does not see what the leader archives"))
        .on([member])
        .evidence(format!("Its archive has lacked a write for {}.", duration(archive.lag as f64)))
        .advice(
            "A member that was just paused or cut off notices the archive's progress late. Otherwise give all members the same \
             --archive-url. A directory must be on storage that all hosts share.",
        )
        .command("cairnctl backup list URL")
}

fn backups(cluster: &Cluster) -> Vec<Finding> {
    let backups = || cluster.reports().filter_map(|(member, report)| Some((member, report.backup.as_ref()?)));
    let is_overdue = |backup: &Backup| {
        let is_late = cluster.now.saturating_sub(backup.due) > BACKUP_GRACE.as_secs();
        backup.overdue.unwrap_or(is_late && backup_time(&backup.newest).unwrap_or(0) < backup.due)
    };
    let Some(newest) = backups().map(|(_, backup)| &backup.newest).max() else { return Vec::new() };
    let evidence = match backup_time(newest) {
        Some(time) => {
            format!("The newest backup is {} old.", duration(cluster.now.saturating_sub(time) as f64))
        }
        None => "No member names a backup.".to_owned(),
    };
    let mut found = Vec::new();
    for (member, backup) in backups() {
        let name = member.label();
        if backup.failing {
            let finding = Finding::new(Kind::BackupFailed, Warning, format!("Backups fail on {name}"))
                .evidence(&evidence)
                .advice(format!(
                    "The log of {name} has the reason. Check the space and the permissions of --backup-dir."
                ));
            found.push(finding.on([member]).command(BACKUP_LOG));
        }
        if backup.newest == *newest && backup.command_failing.unwrap_or(backup.command_failures > 0) {
            let finding = Finding::new(
                Kind::BackupCommandFailed,
                Warning,
                format!("The backup command failed on {name}"),
            )
            .evidence(format!(
                "The command has failed {} since the start.",
                plural(backup.command_failures, "time")
            ))
            .advice(format!("The backup itself is intact. The log of {name} has the command's output."));
            found.push(finding.on([member]).command(BACKUP_LOG));
        }
    }
    // Only the leader is certain to know the newest backup.
    let has_leader = cluster.leader().is_some_and(|leader| leader.report.is_some());
    if has_leader && backups().all(|(_, backup)| is_overdue(backup)) {
        let finding = Finding::new(Kind::BackupMissing, Warning, "A scheduled backup is missing")
            .evidence(evidence)
            .advice("The leader's log has the reason. Check that every member has --backup-dir.");
        found.push(finding.command(BACKUP_LOG));
    }
    found
}

fn repairs(cluster: &Cluster) -> Vec<Finding> {
    let mut found = Vec::new();
    for (member, report) in cluster.reports().filter(|(_, report)| report.repairs > 0) {
        let name = member.label();
        let finding =
            Finding::new(Kind::DatabaseRepaired, Notice, format!("{name} has repaired its database"))
                .evidence(format!(
                    "The member has needed {} since its start.",
                    plural(report.repairs, "repair")
                ))
                .advice(format!("Check the disk on the host of {name}, and that its volume is mounted."));
        found.push(finding.on([member]).command("dmesg | tail"));
    }
    found
}

fn moves(cluster: &Cluster) -> Vec<Finding> {
    let mut found = Vec::new();
    let mut is_migrating = cluster.migrating;
    for (member, report) in cluster.reports() {
        let changeover = condition(report).changeover;
        is_migrating |= changeover == Changeover::MigrationTarget;
        if report.unverified && changeover != Changeover::Diverged {
            // The first comparison takes a while.
            let severity = if report.uptime > 900 { Warning } else { Notice };
            let finding = Finding::new(
                Kind::ConversionUnverified,
                severity,
                format!("{} is not verified", member.label()),
            )
            .evidence("The member has no recent, complete comparison with etcd.")
            .advice("Read the reason before you convert another member.");
            found.push(finding.on([member]).command("cairnctl convert status --endpoints MEMBER_URL"));
        }
    }
    if is_migrating {
        let finding = Finding::new(Kind::Migration, Warning, "This cluster is the target of a migration")
            .evidence("The members serve no clients until the switch.")
            .advice("Continue the migration.");
        found.push(finding.command("cairnctl migrate --from SOURCE_URL --to URL"));
    } else if cluster.held_leases > 0 {
        let finding = Finding::new(Kind::HeldLeases, Warning, "Leases copied by a migration do not expire")
            .evidence(format!("The cluster holds {}.", plural(cluster.held_leases, "lease")))
            .advice("Stop the old cluster, then release the leases.");
        found.push(finding.command("cairnctl migrate --to URL --source-stopped"));
    }
    found
}
