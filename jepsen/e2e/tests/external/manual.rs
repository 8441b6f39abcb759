//! Runs the commands of the README and of the manual, except for the lab's page.

use cairn_e2e::manual::{LAB_PAGE, manual_pages, root, run};

#[test]
fn every_command_of_the_manual_works() {
    let count = manual_pages().iter().filter(|page| !page.ends_with(LAB_PAGE) && run(page) > 0).count();
    assert!(count >= 9, "only {count} pages have commands");
}

#[test]
fn every_command_of_the_readme_works() {
    assert!(run(&root().join("README.md")) >= 3);
}
