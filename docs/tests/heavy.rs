//! Runs the commands of the lab's page.

#![cfg(all(madsim, target_os = "linux", target_arch = "x86_64"))]
#![allow(clippy::unwrap_used, reason = "the whole crate is a test")]

mod commands;
mod pages;

use self::commands::{LAB_PAGE, run};
use self::pages::manual_pages;

#[test]
fn every_command_of_the_lab_page_works() {
    let page = manual_pages().into_iter().find(|page| page.ends_with(LAB_PAGE)).unwrap();
    assert!(run(&page) >= 4);
}
