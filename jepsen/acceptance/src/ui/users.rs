//! Tests the login, and what a user without permissions, a user with limited permissions and root may see and
//! change.

use cairn_harness::programs;

use super::browser::Browser;
use crate::support::{output, start_cluster};

fn login(browser: &mut Browser, name: &str) {
    browser.fill("#user", name);
    browser.fill("#password", "wrong");
    browser.click("button", "Log in");
    browser.until_text("[role=alert]", "authentication failed");
    browser.fill("#password", name);
    browser.click("button", "Log in");
    browser.until_text("#session", name);
}

pub(crate) fn run() {
    let mut cluster = start_cluster(1, &["--ui-writable"]);
    let url = cluster.client_url(0);
    let cairnctl = programs::cairnctl().expect("cairnctl is built");
    let ctl =
        |words: &str| output(programs::command(&cairnctl).args(["--endpoints", &url]).args(words.split(' ')));
    ctl("put /app/name one");
    ctl("put /secret/name two");
    for user in ["root", "ann", "bob"] {
        ctl(&format!("user add {user}:{user}"));
    }
    ctl("role add app");
    ctl("role grant-permission app read /app/ --prefix");
    ctl("user grant-role ann app");
    ctl("user grant-role root root");
    ctl("auth enable");

    let mut browser = Browser::start();
    browser.open(&format!("{url}/ui"));
    browser.until_text("main", "Log in");
    assert!(!browser.text("body").contains("Healthy"));
    browser.check_accessible();
    // Bob has no role. He sees the cluster's state, as with `cairnctl endpoint status`, but no keys.
    login(&mut browser, "bob");
    browser.until_text(".verdict", "Healthy");
    browser.click("nav a", "Keys");
    browser.until_text(".tree", "permission denied");
    browser.until_text(".tree", "The roles of bob grant no read access.");
    browser.until_text(".live", "permission denied");
    assert!(!browser.text("body").contains("/app"));
    browser.click("nav a", "Top");
    browser.until_text(".top", "Only users with the role root");
    browser.click("nav a", "Keys");
    browser.click("button", "Log out");
    browser.until_text("main", "Log in");

    // Ann may read one prefix, and the page links to that prefix.
    login(&mut browser, "ann");
    browser.until_text(".tree", "ann may read:");
    browser.click(".links button", "/app/");
    browser.click(".row", "name");
    browser.until_text(".key .value", "one");
    browser.click(".controls button", "Edit");
    browser.fill("textarea", "mine");
    browser.click(".controls button", "Save");
    browser.until_text(".controls .error", "permission denied");
    browser.fill("#prefix", "/secret/");
    browser.click("button", "Open");
    browser.until_text(".tree", "permission denied");
    // A token that the member no longer knows leads back to the login form.
    cluster.members[0].restart().expect("the member restarts");
    browser.eval("sessionStorage.setItem('cairn-token', 'unknown.1')");
    browser.click("nav a", "Status");
    browser.until_text("main", "The login has expired.");

    login(&mut browser, "root");
    browser.click("nav a", "Keys");
    browser.click(".row", "/secret/");
    browser.click(".row", "name");
    browser.click(".controls button", "Edit");
    browser.fill("textarea", "three");
    browser.click(".controls button", "Save");
    browser.until_text(".key .value", "three");
    browser.click(".controls button", "Delete");
    browser.click(".controls button", "Delete it");
    browser.until_text(".key", "There is no such key.");
    browser.click("nav a", "Top");
    browser.until_text(".top", "user=root");
    browser.close();
}
