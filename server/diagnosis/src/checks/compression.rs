//! The findings about compression: a cluster that could use it, and data that etcd could not hold.

use crate::finding::Severity::Notice;
use crate::finding::{Finding, Kind};
use crate::report::{Cluster, Member};
use crate::text::size;

/// Returns whether a snapshot may be too large for this quota. The pages of etcd's format can be half empty.
pub fn may_exceed_quota_of_etcd(plain_bytes: u64, quota: u64) -> bool {
    quota > 0 && plain_bytes > quota / 2
}

pub(super) fn check(cluster: &Cluster) -> Vec<Finding> {
    Vec::from_iter(uncompressed(cluster).into_iter().chain(beyond_etcd(cluster)))
}

fn uncompressed(cluster: &Cluster) -> Option<Finding> {
    let could_compress =
        |member: &Member| member.report.as_ref().is_some_and(|it| it.compression == Some(false));
    let (_, report) = cluster.reports().find(|(_, report)| report.keys > 0)?;
    let finding = Finding::new(Kind::Uncompressed, Notice, "The cluster does not compress its values yet")
        .evidence(format!("The database uses {}.", size(report.db_size_in_use)))
        .advice(
            "Compression shrinks Kubernetes' objects to about a third. Enable it once you no longer need to go back to \
             a release before 0.6.0.",
        );
    cluster.members.iter().all(could_compress).then(|| finding.command("cairnctl compression enable"))
}

fn beyond_etcd(cluster: &Cluster) -> Option<Finding> {
    let compressing = cluster.reports().filter(|(_, it)| it.compression == Some(true) && it.quota > 0);
    let (_, report) = compressing.max_by_key(|(_, report)| report.db_size_plain)?;
    let (plain, quota) = (report.db_size_plain, report.quota.unsigned_abs());
    let finding = Finding::new(Kind::BeyondEtcdQuota, Notice, "etcd may need a larger quota for this data")
        .evidence(format!(
            "The database uses {} of its quota of {}, and would use {} without compression.",
            size(report.db_size_in_use),
            size(quota),
            size(plain)
        ))
        .advice("A snapshot can have twice that size. Before you restore one in etcd, give etcd a --quota-backend-bytes above the file's size.");
    // A cluster that gains little has the findings about its own quota.
    (may_exceed_quota_of_etcd(plain, quota) && plain > report.db_size_in_use.saturating_mul(5) / 4)
        .then(|| finding.command("cairnctl compression status"))
}
