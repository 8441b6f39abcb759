//! Checks what the manual refers to: its links, and the alerts and log lines on the troubleshooting page.

use std::fs;
use std::path::{Path, PathBuf};

use crate::{all_sources, assert_none, quoted};
use cairn_e2e::manual::{manual_pages, root};

#[test]
fn troubleshooting_has_exactly_the_shipped_alerts() {
    let rules = read(&root().join("docs/alerts.yaml"));
    let mut shipped: Vec<&str> =
        rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")).collect();
    shipped.sort_unstable();
    shipped.dedup();
    let mut listed = first_column("Alerts");
    listed.sort();
    assert_eq!(listed, shipped);
}

#[test]
fn troubleshooting_quotes_only_messages_of_the_product() {
    let mut sources = all_sources();
    sources.retain(|path, _| {
        ["core/", "net/", "server/"].iter().any(|top| path.starts_with(top)) && !path.contains("tests")
    });
    let mut messages = first_column("Errors and log lines");
    messages.retain(|message| !sources.values().any(|text| text.contains(message)));
    assert_none("the product has each message", &messages);
}

#[test]
fn every_link_leads_to_a_file_and_a_heading() {
    let mut pages = manual_pages();
    pages.extend(
        ["README.md", "ARCHITECTURE.md", "CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md"]
            .map(|name| root().join(name)),
    );
    pages.extend(fs::read_dir(root().join("docs/internals")).unwrap().map(|entry| entry.unwrap().path()));
    let mut broken = Vec::new();
    for page in pages {
        let text = read(&page);
        let links = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        for link in links.filter(|link| !link.contains("://")) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target: PathBuf = if file.is_empty() { page.clone() } else { page.with_file_name(file) };
            let exists = target.exists() && (anchor.is_empty() || has_anchor(&read(&target), anchor));
            if !exists {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert_none("links have targets", &broken);
}

/// Returns the code spans in the first column of the table below a heading of the troubleshooting page.
fn first_column(heading: &str) -> Vec<String> {
    let page = read(&root().join("docs/troubleshooting.md"));
    let (_, rest) = page.split_once(&format!("# {heading}\n")).expect("the page has the heading");
    let lines = rest.lines().take_while(|line| !line.starts_with('#'));
    let spans: Vec<String> = lines.filter_map(|line| line.split('|').nth(1)).flat_map(quoted).collect();
    assert!(!spans.is_empty(), "no table follows {heading}");
    spans
}

/// Returns whether a heading has this anchor by GitHub's rules.
fn has_anchor(page: &str, anchor: &str) -> bool {
    page.lines().filter(|line| line.starts_with('#')).any(|line| {
        let heading = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        heading.chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).eq(anchor.chars())
    })
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).expect("the file is readable")
}
