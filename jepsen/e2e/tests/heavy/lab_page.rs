//! Runs the commands of the lab's page.

#![cfg(all(madsim, target_os = "linux", target_arch = "x86_64"))]

use cairn_e2e::manual::{LAB_PAGE, manual_pages, run};

#[test]
fn every_command_of_the_lab_page_works() {
    let page = manual_pages().into_iter().find(|page| page.ends_with(LAB_PAGE)).unwrap();
    assert!(run(&page) >= 4);
}
