//! `/metrics` beside etcd's, and what Prometheus and Grafana read of it: rules, dashboards and `promtool`.

mod counts;
mod series;

use std::collections::{BTreeMap, BTreeSet};

use cairn_e2e::process::http_get;

/// What a page says of a name.
#[derive(Debug, Default)]
pub(crate) struct Family {
    pub(crate) kind: String,
    pub(crate) labels: BTreeSet<String>,
    /// The sum of all samples but buckets and sums: counts of histograms, values of the rest.
    pub(crate) total: f64,
}

/// The families of a page.
pub(crate) fn families(page: &str) -> BTreeMap<String, Family> {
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
        let counted = !series.contains("_bucket{") && !series.starts_with(&format!("{current}_sum"));
        if counted {
            family.total += value.parse::<f64>().unwrap_or_default();
        }
    }
    families
}

/// The page of a server.
pub(crate) fn scrape(port: u16) -> String {
    let answer = http_get(port, "/metrics").expect("the server answers");
    answer.split_once("\r\n\r\n").expect("headers end").1.to_owned()
}
