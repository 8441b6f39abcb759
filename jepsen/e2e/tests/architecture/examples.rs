//! Checks the code blocks of the README and the manual. The `external` target runs them.

use cairn_e2e::manual::{manual_pages, root};

/// The `external` target would silently skip a shell block whose marker is missing or misspelled.
#[test]
fn every_code_block_has_a_known_marker() {
    let markers = ["```sh", "```sh background", "```text", "```text output", "```yaml"];
    for page in manual_pages().into_iter().chain([root().join("README.md")]) {
        let text = std::fs::read_to_string(&page).unwrap();
        for opening in text.lines().filter(|line| line.starts_with("```")).step_by(2) {
            assert!(markers.contains(&opening), "{}: {opening}", page.display());
        }
    }
}
