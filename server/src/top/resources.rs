//! The view of the resources: one row for each resource of each member, and one for the leases and for the quota.

use cairn_diagnosis::Resource;
use cairn_usage::{Holders, Holding, Subject};
use serde_json::{Value, json};

use crate::census::Measured;

/// Reports the resources of all members, with the most strained first. Each comes with its member's name. `written` has the
/// main writer, who counts as the holder of the quota.
pub(super) fn report(
    measured: Vec<(String, Measured)>,
    written: Holding,
    label: impl Fn(Subject<'_>) -> Option<&'static str>,
    rows_max: usize,
) -> Value {
    let mut rows: Vec<(Option<String>, Measured)> = Vec::new();
    let (mut leases, mut granted) = (None, Holders::default());
    let mut quotas = Vec::new();
    for (member, it) in measured {
        match it.resource {
            Resource::Unknown => {}
            Resource::Leases => {
                leases = leases.max(Some(it.holding.used));
                granted.add_holding(&it.holding);
            }
            Resource::Quota => quotas.push((member, it)),
            _ => rows.push((Some(member), it)),
        }
    }
    if let Some(used) = leases {
        let holding = Holding { used, ..granted.largest() };
        rows.push((None, Measured { resource: Resource::Leases, limit: None, holding }));
    }
    // The fullest member stops the writes of all.
    if let Some((member, quota)) = quotas.into_iter().max_by(|a, b| strain(&a.1).total_cmp(&strain(&b.1))) {
        let holding = Holding { used: quota.holding.used, ..written };
        rows.push((Some(member), Measured { holding, ..quota }));
    }
    rows.sort_by(|a, b| strain(&b.1).total_cmp(&strain(&a.1)));
    let rows = rows.iter().take(rows_max).map(|(member, Measured { resource, limit, holding })| {
        let subject = holding.subject.as_deref().map(Subject::decode).filter(|_| holding.held > 0);
        let prefix = subject.map(|it| label(it).map_or_else(|| it.to_string(), |text| format!("({text})")));
        json!({
            "name": resource, "member": member, "unit": resource.unit(), "used": holding.used, "limit": limit,
            "held": holding.held, "client": holding.holder().map(|client| client.to_string()), "prefix": prefix,
        })
    });
    json!({ "rows": rows.collect::<Vec<_>>() })
}

/// Returns the used share of the limit. A resource also ranks high if one client holds unusually much of it.
fn strain(measured: &Measured) -> f64 {
    let Measured { resource, limit, holding } = measured;
    let of_limit = limit.map_or(0.0, |limit| holding.used as f64 / limit.max(1) as f64);
    // This term stays below the share at which a resource is near its limit.
    let of_client = resource
        .large_holding()
        .map_or(0.0, |large| 0.75 * holding.held as f64 / holding.held.saturating_add(large) as f64);
    of_limit.max(of_client)
}
