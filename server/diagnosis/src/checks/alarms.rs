//! The findings for alarms. Several members that have raised the same alarm share one finding.

use std::collections::BTreeMap;

use cairn_core::api::{AlarmKind, AlarmMember, Attempt};

use super::{modes, space};
use crate::finding::Severity::{Critical, Warning};
use crate::finding::{Finding, Kind};
use crate::report::{Alarm, Cluster};
use crate::text::list;

pub(super) fn check(cluster: &Cluster) -> Vec<Finding> {
    let mut raised = BTreeMap::<&str, Vec<&str>>::new();
    for alarm in cluster.alarms.iter().filter(|alarm| !is_fence(alarm)) {
        raised.entry(&alarm.alarm).or_default().push(&alarm.member);
    }
    // The usual remedy, to replace the alarm's member, would destroy the older data.
    if modes::has_begun_empty(cluster) {
        raised.remove(AlarmKind::Corrupt.name().as_str());
    }
    let fence = cluster.alarms.iter().find(|alarm| is_fence(alarm)).map(of_fence);
    raised.iter().map(|(name, ids)| of_alarm(cluster, name, ids)).chain(fence).collect()
}

/// Returns whether a live migration has raised the alarm, in order to stop the writes at its source.
fn is_fence(alarm: &Alarm) -> bool {
    alarm.alarm == AlarmKind::Corrupt.name()
        && u64::from_str_radix(&alarm.member, 16).is_ok_and(|id| Attempt(id).is_fence())
}

fn of_fence(alarm: &Alarm) -> Finding {
    Finding::new(Kind::MigrationSource, Critical, "A live migration has stopped the writes of this cluster")
        .evidence(format!("The alarm CORRUPT has the reserved ID {}, which means no damage.", alarm.member))
        .advice(
            "Do not disarm the alarm while the target runs, or both clusters may accept writes. If the target is \
             open, move the clients there and stop this cluster. Otherwise run cairnctl migrate again, with \
             --switch or --abort.",
        )
        .command("cairnctl doctor --endpoints TARGET_URL")
}

fn of_alarm(cluster: &Cluster, name: &str, ids: &[&str]) -> Finding {
    let kinds = (1..).map(AlarmKind::of_number);
    let kind =
        kinds.take_while(|kind| !matches!(kind, AlarmKind::Unnamed(_))).find(|kind| kind.name() == name);
    let raised = format!("The alarm was raised for {}.", list(ids.iter().map(|id| cluster.label(id))));
    match kind {
        Some(AlarmKind::NoSpace) => no_space(cluster, ids, &raised),
        Some(AlarmKind::Corrupt) => Finding::new(
            Kind::Corrupt,
            Critical,
            "CORRUPT: a member's data is wrong, and writes are rejected",
        )
        .on(ids.iter().filter_map(|id| cluster.find(id)))
        .evidence(raised)
        .advice(
            "Compare the hashes, replace the member whose hash differs, then disarm the alarm. If no \
             majority agrees, restore a backup. If Cairn 0.1.1 took this cluster over from etcd, the majority may be \
             wrong, so read docs/upgrading.md first.",
        )
        .command("cairnctl endpoint hashkv --cluster"),
        Some(AlarmKind::Unnamed(_)) | None => {
            Finding::new(Kind::UnknownAlarm, Warning, format!("The unknown alarm {name} is active"))
                .evidence(raised)
                .advice("A client has raised this alarm, which refuses no request. Disarm it.")
                .command("cairnctl alarm disarm")
        }
    }
}

fn no_space(cluster: &Cluster, ids: &[&str], raised: &str) -> Finding {
    let finding = |cause: &str| {
        Finding::new(Kind::NoSpace, Critical, format!("NOSPACE: {cause}, and writes are rejected"))
    };
    if ids == [format!("{:x}", AlarmMember::FULL_DISKS.member_id)] {
        return finding("no quorum of running members has free disk space")
            .evidence("The leader has raised the alarm for full disks.")
            .advice(
                "Start the members that are down, enlarge the full volumes, or compact old revisions. The alarm \
                 then ends by itself.",
            )
            .command("df -h DATA_DIR");
    }
    let fullest = space::fullest(cluster);
    let evidence = format!("{raised} {}", fullest.as_ref().map(space::Usage::describe).unwrap_or_default());
    if fullest.is_some_and(|usage| usage.share() < 0.5) {
        return finding("the alarm is active although the quota has room")
            .evidence(evidence)
            .advice("Disarm the alarm once the disks have space.")
            .command("cairnctl alarm disarm");
    }
    space::with_remedy(finding("the database is full").evidence(evidence), cluster)
}
