//! Tests the tab "Top": the first row of each view, markup in a key, the plot of a page that was just opened, and a lost
//! member.

use cairn_harness::client::{Client, prefix_range, prefix_watcher};
use cairn_harness::{TIMEOUT, http};
use serde_json::Value;

use super::browser::Browser;
use crate::support::{start_cluster, until};

const FIRST_ROW: &str = ".top tbody tr";
const MARKUP: &str = "<img src=x onerror=alert(1)>\u{202e}";

pub(crate) fn run() {
    let mut cluster = start_cluster(3, &[]);
    let url = cluster.client_url(0);
    let runtime = tokio::runtime::Runtime::new().expect("the runtime starts");
    // The clients use the members that do not serve the page.
    let _stuck = runtime.block_on(async {
        let watcher = Client::with_small_windows(&cluster.client_url(2), TIMEOUT);
        let stuck = watcher.watch(vec![prefix_watcher("/jobs/", 1)]).await.expect("the watch opens");
        let client = Client::new(&cluster.client_url(1), TIMEOUT);
        for number in 0..40 {
            client.put("/jobs/state", &"v".repeat(100_000)).await.ok().expect("the put succeeds");
            let pod = format!("/registry/pods/default/web-{}", number % 4);
            client.put(&pod, &"v".repeat(3000)).await.ok().expect("the put succeeds");
            client.range(prefix_range("/registry/pods/")).await.ok().expect("the list succeeds");
        }
        client.put(MARKUP, "").await.ok().expect("the put succeeds");
        stuck
    });
    until("the writes are in a past period", || {
        let report: Value =
            serde_json::from_str(&http::get(&format!("{url}/cairn/top?rates=true")).ok()?).ok()?;
        (report["rates"][0]["writes"] == 0.0).then_some(())
    });

    let mut browser = Browser::start();
    browser.open(&format!("{url}/ui#top"));
    browser.until_text(FIRST_ROW, "/jobs/*");
    browser.until_text(FIRST_ROW, "127.0.0.1");
    let writes = "[...document.querySelector('.plot > svg .series-1').points]";
    browser.until(&format!("{writes}[0].y === 100 && {writes}.some((point) => point.y < 100)"));
    browser.check_accessible();
    for (view, texts) in [
        ("Clients", ["127.0.0.1", "/jobs/*"]),
        ("Watchers", ["lagging", "/jobs/*"]),
        ("Space", ["/jobs/state", "3.7\u{a0}MiB"]),
        ("Keys", ["/jobs/state", "40"]),
    ] {
        browser.click(".views button", view);
        for text in texts {
            browser.until_text(FIRST_ROW, text);
        }
        browser.check_accessible();
    }
    browser.until_text(".top", "<img src=x onerror=alert(1)>\\u{202e}");
    assert_eq!(browser.eval("document.querySelectorAll('main img').length"), 0);
    browser.eval(
        "{ const order = document.querySelectorAll('.top select')[1]; order.value = 'sent'; \
         order.dispatchEvent(new Event('change', { bubbles: true })); }",
    );
    browser.until_text(FIRST_ROW, "/registry/pods/*");

    browser.click(".views button", "Space");
    browser.fill(".top input", "/registry/pods/");
    browser.click(".top button", "Measure");
    browser.until_text(FIRST_ROW, "/registry/pods/default/*");

    browser.click(".views button", "Resources");
    browser.until_text(".top tbody", "unsent_events");
    browser.check_accessible();

    browser.click(".views button", "Prefixes");
    browser.until_text(FIRST_ROW, "/jobs/*");
    browser.screenshot("ui-top.png", true);
    cluster.members[2].kill();
    browser.until_text(".top", &format!("The clients of {} are missing", cluster.members[2].name));
    browser.close();
}
