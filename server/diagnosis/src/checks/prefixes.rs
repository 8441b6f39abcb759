//! The prefixes that are near their limits, or that a revert holds.

use crate::finding::Severity::{Critical, Warning};
use crate::finding::{Finding, Kind};
use crate::prefix::Prefix;
use crate::report::Cluster;
use crate::text::{plural, size};

/// The share of a limit from which a prefix is reported, as in `docs/alerts.yaml`.
const HIGH: f64 = 0.8;
/// The number of prefixes that a finding describes.
const DESCRIBED_MAX: usize = 5;

pub(super) fn check(cluster: &Cluster) -> Vec<Finding> {
    let held: Vec<&Prefix> = cluster.prefixes.iter().filter(|it| it.reverting_to.is_some()).collect();
    let full: Vec<&Prefix> = cluster.prefixes.iter().filter(|it| it.fullness() >= HIGH).collect();
    let mut found = Vec::new();
    if let Some(target) = held.first().and_then(|it| it.reverting_to) {
        let finding = Finding::new(Kind::PrefixHeld, Critical, "A revert is unfinished, and holds its prefix")
            .evidence(describe(&held, describe_hold))
            .advice(
                "The requests and watchers of a held prefix wait. If the revert is no longer running, run it again, which \
                 completes it.",
            );
        found
            .push(finding.command(format!(
                "cairnctl backup revert ARCHIVE PREFIX --prefix --revision {target} --yes"
            )));
    }
    if !full.is_empty() {
        let finding = Finding::new(Kind::PrefixFull, Warning, "A prefix is near or at its limit")
            .evidence(describe(&full, describe_use))
            .advice(
                "Its puts fail with \"database space exceeded\" when they no longer fit. Delete keys, compact the history, or \
                 raise the limit.",
            );
        found.push(finding.command("cairnctl prefix list"));
    }
    found
}

fn describe(prefixes: &[&Prefix], sentence: fn(&Prefix) -> String) -> String {
    let mut sentences: Vec<String> = prefixes.iter().take(DESCRIBED_MAX).map(|it| sentence(it)).collect();
    if prefixes.len() > DESCRIBED_MAX {
        sentences.push(format!("There are {} more.", prefixes.len() - DESCRIBED_MAX));
    }
    sentences.join(" ")
}

fn label(prefix: &Prefix) -> String {
    match (&prefix.name, prefix.number) {
        (Some(name), _) => format!("The prefix \"{name}\""),
        (None, Some(number)) => format!("Prefix number {number}"),
        (None, None) => "A prefix".to_owned(),
    }
}

fn describe_hold(prefix: &Prefix) -> String {
    format!("{} is on its way to revision {}.", label(prefix), prefix.reverting_to.unwrap_or_default())
}

fn describe_use(prefix: &Prefix) -> String {
    let [bytes, history, keys] =
        [prefix.bytes, prefix.history_bytes, prefix.keys].map(Option::unwrap_or_default);
    let of = |limit: Option<String>| limit.map_or_else(String::new, |limit| format!(" of {limit}"));
    format!(
        "{} has {}{}, and {}{}, of which {} are history.",
        label(prefix),
        plural(keys, "key"),
        of(prefix.keys_max.map(|limit| limit.to_string())),
        size(bytes),
        of(prefix.bytes_max.map(size)),
        size(history),
    )
}
