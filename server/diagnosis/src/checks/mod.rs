//! The rules of the diagnosis, by topic. `docs/doctor.md` lists the findings, and `docs/alerts.yaml` has their alerts.

mod alarms;
mod clients;
mod compression;
mod members;
mod modes;
mod peers;
mod prefixes;
mod refusals;
mod resources;
mod space;
mod speed;
mod upkeep;

pub use self::compression::may_exceed_quota_of_etcd;
pub(crate) use self::members::{may_serve_elsewhere, spare_voters};
pub(crate) use self::modes::has_begun_empty;
pub use self::refusals::count_failures;
use crate::finding::Finding;
use crate::report::Cluster;

/// Returns all findings, in no particular order.
pub(crate) fn run(cluster: &Cluster) -> Vec<Finding> {
    let checks = [
        alarms::check,
        clients::check,
        compression::check,
        members::check,
        modes::check,
        peers::check,
        prefixes::check,
        refusals::check,
        space::check,
        resources::check,
        speed::check,
        upkeep::check,
    ];
    checks
        .iter()
        .flat_map(|check| check(cluster))
        .map(|finding| resources::with_holder(finding, cluster))
        .collect()
}
