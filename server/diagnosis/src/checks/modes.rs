//! The findings for a member's modes.
//!
//! Invariant: no match on a mode has a wildcard, so a new mode does not compile until it has a finding.

use cairn_core::node::condition::{
    Changeover, Condition, Contact, Database, Disk, Log, Pace, Standing, Step,
};

use super::peers;
use crate::finding::Severity::{Critical, Notice, Warning};
use crate::finding::{Finding, Kind};
use crate::report::{Cluster, Member, Report};
use crate::text::{list, size};

const AGAIN: &str = "cairnctl doctor";

pub(super) fn check(cluster: &Cluster) -> Vec<Finding> {
    let mut found = Vec::new();
    for (member, report) in cluster.reports() {
        let name = member.label();
        let Condition { database, log, disk, pace, contact, standing, changeover, step } = condition(report);
        // Each of these faults causes the later ones, so only the first of the gravest is a finding.
        let faults = [
            of_database(database, name),
            of_log(log, name),
            of_pace(pace, name).filter(|_| matches!(disk, Disk::Free | Disk::OnReserve)),
            of_contact(contact, cluster, member).filter(|_| disk == Disk::Free),
            of_standing(standing, name),
            of_step(step, name).filter(|_| step != Step::Founding || cluster.has_leader()),
        ];
        let fault = faults.into_iter().flatten().rev().max_by_key(|finding| finding.severity);
        let all =
            [of_disk(disk, report, name), fault, of_changeover(changeover, member), unknown(report, name)];
        for mut finding in all.into_iter().flatten() {
            if finding.evidence.is_empty() {
                finding = finding.evidence("The member reports this state itself.");
            }
            found.push(finding.on([member]));
        }
    }
    found.extend(of_founding(cluster).into_iter().chain(of_empty_beginning(cluster)));
    found
}

pub(crate) fn has_begun_empty(cluster: &Cluster) -> bool {
    cluster.reports().any(|(_, report)| condition(report).database == Database::BeganEmpty)
}

fn of_empty_beginning(cluster: &Cluster) -> Option<Finding> {
    let title = "This cluster began empty beside older data, and serves nothing";
    let finding = Finding::new(Kind::OtherHistory, Critical, title)
        .evidence("CORRUPT is raised for an initial member that has never run in this cluster, but has data.")
        .advice(
            "That member may have the only copy. Mount the other members' volumes, or recover from it. To keep this \
             cluster instead, stop that member and disarm the alarm.",
        );
    has_begun_empty(cluster).then(|| finding.command("cairnctl alarm list"))
}

fn of_founding(cluster: &Cluster) -> Option<Finding> {
    let waiting = cluster.reports().filter(|(_, report)| condition(report).step == Step::Founding);
    let waiting: Vec<&Member> = waiting.map(|(member, _)| member).collect();
    if waiting.is_empty() || cluster.has_leader() {
        return None;
    }
    let others = cluster.members.iter().filter(|member| waiting.iter().all(|it| it.id != member.id));
    // A running member without a report may be waiting too.
    let others = others.filter(|member| !member.up || member.report.is_some());
    let others: Vec<&str> = others.map(Member::label).collect();
    let awaited = if others.is_empty() { "each other".to_owned() } else { list(others) };
    let finding = Finding::new(Kind::FoundersAwaited, Critical, format!("The empty members wait for {awaited}"))
        .evidence("They found a cluster only when every initial member has said that it is empty too.")
        .advice(
            "Start all initial members, and check their connections. If the cluster has existed before, mount the \
             volumes. Only if no member has data, --initial-cluster-allow-missing founds the cluster without the \
             members that are down.",
        );
    Some(finding.on(waiting).command(AGAIN))
}

/// Returns the condition that the names of a report's modes describe.
pub(super) fn condition(report: &Report) -> Condition {
    fn named<M: Copy + Default>(report: &Report, all: &[M], name: fn(M) -> Option<&'static str>) -> M {
        let is_reported = |mode: &M| report.modes.iter().any(|it| Some(it.as_str()) == name(*mode));
        all.iter().copied().find(is_reported).unwrap_or_default()
    }
    Condition {
        database: named(report, Database::ALL, Database::name),
        log: named(report, Log::ALL, Log::name),
        disk: named(report, Disk::ALL, Disk::name),
        pace: named(report, Pace::ALL, Pace::name),
        contact: named(report, Contact::ALL, Contact::name),
        standing: named(report, Standing::ALL, Standing::name),
        changeover: named(report, Changeover::ALL, Changeover::name),
        step: named(report, Step::ALL, Step::name),
    }
}

fn of_disk(disk: Disk, report: &Report, name: &str) -> Option<Finding> {
    let (severity, effect) = match disk {
        Disk::Free => return None,
        Disk::OnReserve => (Warning, "The member has only its reserve left."),
        Disk::Full => (Critical, "The member cannot write its database."),
        Disk::Exhausted => (Critical, "The member takes no writes, and cannot stand in for a failed voter."),
    };
    let volume = report.volume.map(|it| format!(" of the volume's {}", size(it.size))).unwrap_or_default();
    let finding = Finding::new(Kind::DiskFull, severity, format!("The disk of {name} is full"))
        .evidence(format!("{effect} Its database takes {}{volume}.", size(report.db_size)))
        .advice(format!(
            "On the host of {name}, enlarge the volume or remove other files from it. The member needs no restart. \
             If the database fills the volume, compact it."
        ));
    Some(finding.command("df -h DATA_DIR").command("cairnctl top space --once"))
}

fn of_database(database: Database, name: &str) -> Option<Finding> {
    let damaged = Finding::new(Kind::DatabaseDamaged, Critical, format!("The database of {name} is damaged"));
    Some(match database {
        Database::Intact => return None,
        Database::Lost => damaged
            .evidence("The member serves no data until it has a peer's copy.")
            .advice(
                "Keep the other members running, and check this member's disk. If no member has an intact \
                 database, restore a backup or salvage the data.",
            )
            .command(AGAIN),
        Database::CatchingUp => Finding::new(
            Kind::DatabaseDamaged,
            Warning,
            format!("{name} catches up after damage or a loss of data"),
        )
        .advice("The repair ends by itself while the cluster has a leader. Check the member's disk.")
        .command(AGAIN),
        Database::ReadOnly => damaged
            .evidence("No peer has a copy, so writes fail.")
            .advice("Stop the member. Then restore a backup, or salvage the data.")
            .command("cairnctl salvage --from-data-dir DATA_DIR --data-dir NEW_DIR"),
        // This mode is one finding for the whole cluster.
        Database::BeganEmpty => return None,
    })
}

fn of_log(log: Log, name: &str) -> Option<Finding> {
    let (severity, effect) = match log {
        Log::Intact => return None,
        Log::Lost => return Some(of_lost_data(name)),
        Log::UnderRepair => (Critical, "The member does not vote until it has fetched the damaged entries."),
        Log::Incomplete => (Warning, "The member cannot lead until it has regained the lost entries."),
    };
    let finding = Finding::new(Kind::LogDamaged, severity, format!("The log of {name} is damaged"))
        .evidence(effect)
        .advice("Start all other members, so that the repair can finish. Check this member's disk.");
    Some(finding.command(AGAIN))
}

fn of_lost_data(name: &str) -> Finding {
    Finding::new(Kind::DataLost, Critical, format!("{name} has lost its data, and waits for the other members"))
        .evidence("The member's data directory was empty, or an older copy. The member does not vote.")
        .advice(
            "If its volume is only not mounted, mount it. Otherwise the member heals itself once a quorum of the other \
             voters runs and can connect to its peer URL. If that quorum has lost \
             its data too, stop all members, and use cairnctl recover on those that have data.",
        )
        .command(AGAIN)
}

fn of_pace(pace: Pace, name: &str) -> Option<Finding> {
    let evidence = match pace {
        Pace::Steady => return None,
        Pace::Lagging => {
            let finding =
                Finding::new(Kind::MemberBehind, Notice, format!("{name} is slow to apply entries"))
                    .advice("A large write can cause that. If the delay lasts, find the client.");
            return Some(finding.command("cairnctl top clients --once"));
        }
        Pace::LogHangs => "No write to the log has finished for an election timeout.",
        Pace::ApplyHangs => "No committed entry has been applied for a request timeout.",
        Pace::ReadHangs | Pace::FetchHangs => {
            "A read of the database has not finished for an election timeout."
        }
        Pace::LoopBlocked => "The event loop has not run for an election timeout, usually because of a read.",
    };
    let finding = Finding::new(Kind::DiskHangs, Critical, format!("The disk of {name} hangs"))
        .evidence(evidence)
        .advice(format!(
            "On the host of {name}, check the disk and the kernel's log. The member continues when the disk \
             responds. Otherwise replace the member."
        ));
    Some(finding.command("iostat -x 1 5").command("dmesg | tail"))
}

fn of_contact(contact: Contact, cluster: &Cluster, member: &Member) -> Option<Finding> {
    let name = member.label();
    let evidence = || peers::evidence(cluster, |from, to| from.id == member.id || to.id == member.id);
    match contact {
        Contact::InStep => None,
        Contact::Behind | Contact::FarBehind => Some(behind(name)),
        // Without any leader, the finding concerns the whole cluster.
        Contact::NoQuorum | Contact::CutOff => {
            cluster.has_leader().then(|| cut_off(name).evidence(evidence()))
        }
    }
}

pub(super) fn behind(name: &str) -> Finding {
    Finding::new(Kind::MemberBehind, Warning, format!("{name} is behind the other members"))
        .advice("The member catches up unless its disk, its network or its CPU is too slow.")
}

fn cut_off(name: &str) -> Finding {
    Finding::new(Kind::MemberCutOff, Warning, format!("{name} is cut off from the other members"))
        .evidence("The member runs, but has no contact with a quorum.")
        .advice(format!(
            "Check the routes, firewalls and peer certificates between {name} and the other peer URLs."
        ))
        .command("cairnctl member list -w table")
}

fn of_standing(standing: Standing, name: &str) -> Option<Finding> {
    match standing {
        // The membership names the learners, also those of etcd.
        Standing::Voter | Standing::Learner => None,
        Standing::Unlisted => Some(starting(name, "waits for the cluster's data")),
        Standing::Leaving | Standing::Removed | Standing::RemovedLearner => Some(
            Finding::new(Kind::MemberRemoved, Warning, format!("{name} has been removed and still runs"))
                .advice("The member stops by itself. Disable its service, and take it out of the clients' endpoints.")
                .command("cairnctl member list -w table"),
        ),
    }
}

fn of_step(step: Step, name: &str) -> Option<Finding> {
    let activity = match step {
        Step::None => return None,
        Step::Founding => "is empty, and waits for the other initial members",
        Step::Installing | Step::Recording => "installs a snapshot",
        Step::Listening => "listens for the peers of an earlier cluster",
        Step::Syncing => "syncs its log",
        Step::Replaying => "replays its log",
    };
    Some(starting(name, activity))
}

fn starting(name: &str, activity: &str) -> Finding {
    Finding::new(Kind::MemberStarting, Notice, format!("{name} {activity}"))
        .advice("This step ends by itself.")
        .command(AGAIN)
}

fn of_changeover(changeover: Changeover, member: &Member) -> Option<Finding> {
    let name = member.label();
    let finding = match changeover {
        // A migration is one finding for the whole cluster.
        Changeover::None | Changeover::MigrationTarget => return None,
        Changeover::Transition => {
            Finding::new(Kind::Conversion, Notice, format!("{name} is in a conversion"))
                .advice("Finish the conversion once all members run Cairn and you need no way back. First remove a member that will not return.")
        }
        Changeover::Shadow => Finding::new(Kind::Conversion, Notice, format!("{name} is a shadow of etcd"))
            .advice("A shadow serves no clients. Keep it out of their endpoints."),
        Changeover::Diverged => {
            Finding::new(Kind::Diverged, Critical, format!("{name} has stopped serving beside etcd"))
                .advice("A restart does not help. Read the reason, then remove or replace the member.")
        }
    };
    Some(finding.command("cairnctl convert status --endpoints MEMBER_URL"))
}

fn unknown(report: &Report, name: &str) -> Option<Finding> {
    let mode = report.modes.iter().find(|mode| Condition::all_names().all(|known| known != *mode))?;
    let finding = Finding::new(Kind::UnknownMode, Warning, format!("{name} is in the unknown mode {mode}"))
        .advice("Use the cairnctl or the status page of that member's release.");
    Some(finding.command(AGAIN))
}
