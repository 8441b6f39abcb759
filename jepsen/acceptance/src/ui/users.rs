//! Tests the login, and what a user without permissions, a user with limited permissions and root may see and
//! change, also over TLS with a client certificate.

use cairn_e2e::certificates::{Ca, Spec};
use cairn_harness::{Cluster, Ports, free_port, loopback_url, programs};

use super::browser::Browser;
use crate::support::{cairn, output, start_cluster};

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
    let cluster = start_cluster(1, &["--ui-writable"]);
    let url = cluster.client_url(0);
    let cairnctl = programs::cairnctl().expect("cairnctl is built");
    let ctl =
        |words: &str| output(programs::command(&cairnctl).args(["--endpoints", &url]).args(words.split(' ')));
    ctl("put /app/name one");
    ctl("put /secret/name two");
    for user in ["root", "ann", "bob", "eve"] {
        ctl(&format!("user add {user}:{user}"));
    }
    ctl("role add app");
    ctl("role grant-permission app read /app/ --prefix");
    ctl("user grant-role ann app");
    ctl("role add range");
    ctl("role grant-permission range read /a /c");
    ctl("user grant-role eve range");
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
    // The login form is no client that fails to log in.
    assert!(!browser.text("main").contains("does not log in"));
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

    // Eve may read one range, and Ann one prefix. Each begins with those keys.
    login(&mut browser, "eve");
    browser.click(".leaf", "/app/name");
    browser.until_text(".key .value", "one");
    assert!(!browser.text("main").contains("denied") && !browser.text("main").contains("/secret"));
    browser.click("button", "Log out");
    login(&mut browser, "ann");
    browser.click(".row", "name");
    browser.until_text(".key .value", "one");
    browser.click(".controls button", "Edit");
    browser.fill("textarea", "mine");
    browser.click(".controls button", "Save");
    browser.until_text(".controls .error", "permission denied");
    browser.fill("#prefix", "/secret/");
    browser.click("button", "Open");
    browser.until_text(".tree", "permission denied");
    browser.click(".links button", "/app/");
    browser.until_text(".leaf", "name");
    // Any request with a token that the member no longer knows leads back to the login form.
    browser.eval("sessionStorage.setItem('cairn-token', 'unknown.1')");
    browser.click(".leaf", "name");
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
    with_certificates();
}

/// The certificate of a user gives the status. The keys need a login, and the gateway refuses that with a common name.
fn with_certificates() {
    let mut cluster = Cluster::new(&cairn(), &Ports::for_members(1), &[]).expect("a temporary directory");
    let (directory, ca, metrics) = (cluster.directory().to_owned(), Ca::new("ca"), loopback_url(free_port()));
    let trusted = ca.write_own(&directory, "ca").cert;
    let [root, nameless] =
        ["root", ""].map(|name| ca.issue(&directory, &format!("of-{name}"), &Spec::new(name), ""));
    cluster.members[0].use_mutual_tls(&trusted, &root.cert, &root.key);
    cluster.members[0].flags.push(format!("--listen-metrics-urls={metrics}"));
    cluster.spawn_all().expect("the member starts");
    cluster.members[0].process().wait_healthy(&metrics).expect("the member becomes healthy");
    let url = cluster.client_url(0);
    let ctl = |words: &str| {
        let mut command = programs::command(programs::cairnctl().expect("cairnctl is built"));
        command.arg("--cacert").arg(&trusted).arg("--cert").arg(&root.cert).arg("--key").arg(&root.key);
        output(command.args(["--endpoints", &url]).args(words.split(' ')))
    };
    ctl("put name one");

    let mut browser = Browser::with_certificate(&root);
    browser.open(&format!("{url}/ui#keys"));
    browser.click(".leaf", "name");
    ctl("put name two");
    browser.until_text(".key .value", "two");
    ctl("user add root:root");
    ctl("auth enable");
    browser.open(&format!("{url}/ui"));
    browser.until_text(".verdict", "Healthy");
    browser.click("nav a", "Keys");
    browser.until_text("main", "Log in");
    browser.click("nav a", "Status");
    browser.until_text(".verdict", "Healthy");
    browser.close();

    let mut browser = Browser::with_certificate(&nameless);
    browser.open(&format!("{url}/ui#keys"));
    login(&mut browser, "root");
    browser.click(".leaf", "name");
    browser.until_text(".key .value", "two");
    browser.close();
}
