//! Runs the commands of the README and of the manual, except for the lab's page.

#![allow(clippy::unwrap_used, reason = "the whole crate is a test")]

mod commands;
mod pages;

use self::commands::{LAB_PAGE, run};
use self::pages::{manual_pages, root};

#[test]
fn every_command_of_the_manual_works() {
    let count = manual_pages().iter().filter(|page| !page.ends_with(LAB_PAGE) && run(page) > 0).count();
    assert!(count >= 9, "only {count} pages have commands");
}

#[test]
fn every_command_of_the_readme_works() {
    assert!(run(&root().join("README.md")) >= 3);
}
