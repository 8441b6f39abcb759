//! Parses `/metrics` into metric families.

use std::collections::{BTreeMap, BTreeSet};

use cairn_harness::http;

/// All samples of one metric.
#[derive(Debug, Default)]
pub struct Family {
    /// The type, such as `counter`.
    pub kind: String,
    /// The label names of all samples.
    pub labels: BTreeSet<String>,
    /// Each sample's name and labels, as they appear on the page.
    pub series: BTreeSet<String>,
    /// The sum of all values. For a histogram, the number of observations.
    pub total: f64,
}

impl Family {
    /// Returns the upper bounds of a histogram's buckets.
    pub fn bounds(&self) -> BTreeSet<&str> {
        self.series.iter().filter_map(|series| series.split_once("le=\"")?.1.split('"').next()).collect()
    }
}

/// Returns the metrics page of the server at `url`.
pub fn scrape(url: &str) -> String {
    http::get(&format!("{url}/metrics")).expect("the server responds")
}

/// Parses a metrics page.
pub fn families(page: &str) -> BTreeMap<String, Family> {
    let mut families = BTreeMap::<String, Family>::new();
    let mut current = String::new();
    for line in page.lines().filter(|line| !line.starts_with("# HELP")) {
        if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|header| header.split_once(' ')) {
            current = name.to_owned();
            families.entry(current.clone()).or_default().kind = kind.to_owned();
            continue;
        }
        let Some((series, value)) = line.rsplit_once(' ') else { continue };
        let Some(family) = families.get_mut(&current) else { continue };
        let labels = series.split_once('{').map_or("", |(_, labels)| labels);
        family.labels.extend(labels.split(',').filter_map(|label| Some(label.split_once('=')?.0.to_owned())));
        family.series.insert(series.to_owned());
        let counted = !series.contains("_bucket{") && !series.starts_with(&format!("{current}_sum"));
        if counted {
            family.total += value.parse::<f64>().unwrap_or_default();
        }
    }
    families
}
