//! Tests the status page in Chromium: cluster state, the key browser, permissions and CPU cost.
//!
//! `CAIRN_SCREENSHOTS=docs/images` saves the screenshots for the documentation. The manual uses only `ui-healthy.png`
//! and `ui-keys.png`.

mod browser;
mod cluster;
mod cost;
mod keys;
mod present;
mod top;
mod users;

use serde_json::json;

pub(crate) use self::browser::Browser;
pub(crate) use self::cluster::run as cluster;
pub(crate) use self::cost::run as cost;
pub(crate) use self::keys::run as keys;
pub(crate) use self::present::run as present;
pub(crate) use self::top::run as top;
pub(crate) use self::users::run as users;

/// The ARIA roles that need an accessible name.
const NAMED: [&str; 9] =
    ["button", "link", "textbox", "radio", "table", "navigation", "region", "heading", "meter"];

impl Browser {
    /// Panics if the page has low contrast, overflows a narrow window, or has elements that a screen reader
    /// cannot name.
    pub(crate) fn check_accessible(&mut self) {
        for (width, dark) in [(1280, false), (1280, true), (360, false)] {
            self.resize(width, 900, width < 500);
            self.dark(dark);
            let found = self.eval(include_str!("accessible.js"));
            assert_eq!(found, json!([]), "{width} pixels wide, dark: {dark}");
        }
        self.resize(1280, 900, false);
        self.dark(false);
        self.command("Accessibility.enable", json!({}));
        let tree = self.command("Accessibility.getFullAXTree", json!({}));
        let nodes = tree["nodes"].as_array().expect("a list");
        let seen = nodes.iter().filter(|node| node["ignored"] == false);
        let nameless = seen.filter(|node| {
            let role = node["role"]["value"].as_str().unwrap_or_default();
            NAMED.contains(&role) && node["name"]["value"].as_str().unwrap_or_default().trim().is_empty()
        });
        let nameless: Vec<_> = nameless.collect();
        assert!(nameless.is_empty(), "these elements have no accessible name: {nameless:#?}");
        self.command("Accessibility.disable", json!({}));
    }
}
