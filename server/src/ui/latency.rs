//! Extracts the latency histogram of each request stage from the Prometheus metrics page.
//!
//! The stages come from `cairn_request_stage_seconds`. For a stage that this metric lacks, the corresponding
//! etcd histogram is used instead. Samples that differ only in other labels are summed.

use serde_json::{Value, json};

/// The histogram families, each with the stage that it represents. The first family has a `stage` label
/// instead.
const FAMILIES: [(&str, &str); 5] = [
    ("cairn_request_stage_seconds", ""),
    ("etcd_network_peer_round_trip_time_seconds", "network"),
    ("etcd_disk_wal_fsync_duration_seconds", "fsync"),
    ("etcd_server_apply_duration_seconds", "apply"),
    ("etcd_disk_backend_commit_duration_seconds", "commit"),
];

/// A stage with the upper bounds of its buckets and their cumulative counts.
#[derive(Debug, Default, PartialEq)]
struct Stage {
    name: String,
    /// The last bound is infinite.
    bounds: Vec<f64>,
    counts: Vec<u64>,
}

/// Returns the stages as JSON for the page. An infinite bound becomes null.
pub(super) fn stages(metrics: &str) -> Value {
    let stages = parse(metrics);
    stages
        .iter()
        .map(|stage| json!({ "name": stage.name, "bounds": stage.bounds, "counts": stage.counts }))
        .collect()
}

fn parse(metrics: &str) -> Vec<Stage> {
    let mut stages: Vec<Stage> = Vec::new();
    for (family, stands_for) in FAMILIES {
        let known = stages.len();
        for line in metrics.lines() {
            let Some(sample) = line.strip_prefix(family).and_then(|rest| rest.strip_prefix("_bucket{"))
            else {
                continue;
            };
            let Some((labels, count)) = sample.rsplit_once("} ") else { continue };
            let name = if stands_for.is_empty() { label(labels, "stage") } else { Some(stands_for) };
            let bound = label(labels, "le").and_then(|bound| bound.parse::<f64>().ok());
            let (Some(name), Some(bound), Ok(count)) = (name, bound, count.parse::<u64>()) else { continue };
            // Cairn's own histogram takes precedence over etcd's equivalent.
            if stages[..known].iter().any(|stage| stage.name == name) {
                break;
            }
            let at = stages.iter().position(|stage| stage.name == name).unwrap_or_else(|| {
                stages.push(Stage { name: name.to_owned(), ..Stage::default() });
                stages.len() - 1
            });
            let stage = &mut stages[at];
            match stage.bounds.iter().position(|known| *known == bound) {
                Some(bucket) => stage.counts[bucket] += count,
                None => {
                    stage.bounds.push(bound);
                    stage.counts.push(count);
                }
            }
        }
    }
    stages
}

fn label<'a>(labels: &'a str, name: &str) -> Option<&'a str> {
    let (_, value) =
        labels.split(',').filter_map(|label| label.split_once('=')).find(|(known, _)| *known == name)?;
    value.strip_prefix('"')?.strip_suffix('"')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stage(name: &str, buckets: &[(f64, u64)]) -> Stage {
        let (bounds, counts) = buckets.iter().copied().unzip();
        Stage { name: name.to_owned(), bounds, counts }
    }

    #[test]
    fn stages_come_from_their_own_metric_first() {
        let etcd = "# TYPE etcd_disk_wal_fsync_duration_seconds histogram\n\
            etcd_disk_wal_fsync_duration_seconds_bucket{le=\"0.001\"} 3\n\
            etcd_disk_wal_fsync_duration_seconds_bucket{le=\"+Inf\"} 4\n\
            etcd_disk_wal_fsync_duration_seconds_count 4\n\
            etcd_server_apply_duration_seconds_bucket{op=\"Put\",success=\"true\",le=\"1e-05\"} 1\n\
            etcd_server_apply_duration_seconds_bucket{op=\"Put\",success=\"true\",le=\"+Inf\"} 2\n\
            etcd_server_apply_duration_seconds_bucket{op=\"Txn\",success=\"true\",le=\"1e-05\"} 5\n\
            etcd_server_apply_duration_seconds_bucket{op=\"Txn\",success=\"true\",le=\"+Inf\"} 5\n";
        let apply = stage("apply", &[(1e-5, 6), (f64::INFINITY, 7)]);
        assert_eq!(parse(etcd), [stage("fsync", &[(0.001, 3), (f64::INFINITY, 4)]), apply]);
        let own = "cairn_request_stage_seconds_bucket{stage=\"queue\",le=\"+Inf\"} 9\n\
            cairn_request_stage_seconds_bucket{stage=\"fsync\",le=\"+Inf\"} 8\n";
        let both = parse(&(etcd.to_owned() + own));
        let names: Vec<&str> = both.iter().map(|stage| stage.name.as_str()).collect();
        assert_eq!(names, ["queue", "fsync", "apply"]);
        assert_eq!(both[1], stage("fsync", &[(f64::INFINITY, 8)]));
        assert_eq!(stages(own)[0], json!({ "name": "queue", "bounds": [null], "counts": [9] }));
    }
}
