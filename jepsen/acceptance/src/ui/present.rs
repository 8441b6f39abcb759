//! Tests that the key browser shows what is true now or marks it as old, and that it loses nothing that the user has done.

use std::time::Duration;

use cairn_harness::{Cluster, programs};
use rustix::process::Signal;
use serde_json::json;

use super::browser::Browser;
use crate::support::{output, start_cluster};

/// Makes the page lose the response to its next transaction, which the member applies.
const LOSE_RESPONSE: &str = "void (real => fetch = async (path, options) => {
    const response = await real(path, options);
    if (path !== '/v3/kv/txn') return response;
    fetch = real;
    throw new DOMException('', 'TimeoutError');
})(fetch.bind(window))";

/// Resolves to the milliseconds from a click on the key `large` until its value is shown.
const OPEN_LARGE: &str = "new Promise((resolve) => {
    const start = performance.now();
    [...document.querySelectorAll('.leaf')].find(it => it.innerText.includes('large')).click();
    const look = () => document.querySelector('.key .value')?.offsetHeight ? resolve(performance.now() - start) : setTimeout(look, 5);
    look();
})";
const OPEN_MAX: Duration = Duration::from_secs(1);

struct Page {
    browser: Browser,
    cluster: Cluster,
}

pub(crate) fn run() {
    let mut page = Page { browser: Browser::start(), cluster: start_cluster(1, &["--ui-writable"]) };
    for key in ["/app/a/one", "/app/a/two", "/app/b/three", "/other"] {
        page.ctl(&format!("put {key} first"));
    }
    page.browser.open(&format!("{}/ui#keys", page.cluster.client_url(0)));
    changes_while_away(&mut page);
    chosen_revision(&mut page);
    edits(&mut page);
    silent_member(&mut page);
    lost_member(&mut page);
    double_clicks(&mut page);
    invisible_characters(&mut page);
    large_value(&mut page);
    page.browser.close();
}

impl Page {
    fn ctl(&self, line: &str) -> String {
        let mut command = programs::command(programs::cairnctl().expect("cairnctl is built"));
        output(command.args(["--endpoints", &self.cluster.client_url(0)]).args(line.split(' ')))
    }

    /// Writes the keys and values that a JavaScript expression yields as pairs.
    fn put_all(&mut self, pairs: &str) {
        self.browser.eval(&format!(
            "(async () => {{ for (const [key, value] of {pairs}) \
             await fetch('/v3/kv/put', {{ method: 'POST', body: JSON.stringify({{ key: btoa(key), value: btoa(value) }}) }}); }})()"
        ));
    }

    fn open_prefix(&mut self, prefix: &str) {
        self.browser.fill("#prefix", prefix);
        self.browser.click("button", "Open");
        self.browser.until("document.querySelector('.tree').ariaBusy === 'false'");
    }

    fn shows(&mut self, value: &str) {
        self.browser.until(&format!("document.querySelector('.key .value')?.innerText === {}", json!(value)));
    }

    fn save(&mut self, value: &str) {
        self.browser.fill("textarea", value);
        self.browser.click(".controls button", "Save");
    }

    /// Waits until the element is marked as old, or until it is not.
    fn is_old(&mut self, selector: &str, is_old: bool) {
        self.browser.until_count(&format!("{selector} .old:not([hidden])"), is_old.into());
    }
}

fn changes_while_away(page: &mut Page) {
    for row in ["app/", "a/", "one"] {
        page.browser.click(".row", row);
    }
    page.shows("first");
    page.is_old(".tree", false);
    for (change, expected) in
        [("put /app/a/one second", "second"), ("del /app/a/one", "There is no such key.")]
    {
        page.browser.click("nav a", "Status");
        page.browser.until_text(".verdict", "Healthy");
        page.ctl(change);
        page.browser.click("nav a", "Keys");
        page.browser.until_text(".key", expected);
    }
    page.browser.until_count(".live li", 2);
    page.is_old(".tree", true);
    page.browser.click("button", "Refresh");
    page.is_old(".tree", false);
    page.browser.until_count(".tree ul ul ul .leaf", 1);

    // The key stays current outside the opened prefix too.
    page.open_prefix("/other");
    page.ctl("put /app/a/one third");
    page.shows("third");
    page.browser.until_text(".leaf", "/other");
    page.open_prefix("/app/");
}

fn chosen_revision(page: &mut Page) {
    page.browser.click(".key tbody tr:last-child button", "");
    page.shows("first");
    page.ctl("put /app/a/one fourth");
    page.browser.until_count(".key tbody tr", 5);
    page.shows("first");

    page.ctl("compact 9");
    page.browser.command("Page.reload", json!({}));
    page.browser.until_text(".key", "That revision was compacted.");
    page.browser.until_text(".key", "Changes before revision 9 were compacted.");
    page.browser.click("button", "Show the latest");
    page.shows("fourth");
}

fn edits(page: &mut Page) {
    page.browser.click(".row", "a/");
    page.browser.click(".controls button", "Edit");
    page.browser.fill("textarea", "unsaved");
    page.browser.click(".leaf", "two");
    page.browser.click(".unsaved button", "/app/a/one");
    page.browser.until("document.querySelector('textarea')?.value === 'unsaved'");

    page.ctl("put /app/a/one theirs");
    page.save("mine");
    page.browser.until_text(".controls .error", "the key has changed");
    page.shows("theirs");
    page.save("mine");
    page.shows("mine");
    page.is_old(".tree", false);
    page.browser.until_text(".leaf[aria-current]", "one");

    page.browser.click(".controls button", "Edit");
    page.browser.eval(LOSE_RESPONSE);
    page.save("applied");
    page.shows("applied");
    page.browser.click(".controls button", "Edit");
    page.save("next");
    page.shows("next");

    page.browser.command("Page.reload", json!({}));
    page.shows("next");
    page.browser.until_text(".leaf[aria-current]", "one");
    page.browser.check_accessible();
}

fn silent_member(page: &mut Page) {
    page.browser.click(".controls button", "Edit");
    page.cluster.members[0].process().signal(Signal::STOP);
    page.save("sent");
    page.browser.fill("textarea", "typed meanwhile");
    page.is_old(".key", true);
    page.is_old(".tree", true);
    page.cluster.members[0].process().signal(Signal::CONT);
    page.shows("sent");
    page.browser.click(".controls button", "Save");
    page.shows("typed meanwhile");
    page.is_old(".key", false);
    page.browser.click("button", "Refresh");
    page.is_old(".tree", false);
}

fn lost_member(page: &mut Page) {
    page.cluster.members[0].kill();
    page.is_old(".key", true);
    page.is_old(".tree", true);
    page.browser.check_accessible();
    page.cluster.members[0].restart().expect("the member restarts");
    page.ctl("put /app/a/one restarted");
    page.shows("restarted");
    page.is_old(".key", false);
}

fn double_clicks(page: &mut Page) {
    page.put_all("Array.from({ length: 250 }, (_, at) => ['/many/' + (1000 + at), 'v'])");
    page.put_all("Array.from({ length: 120 }, () => ['/many/1000', 'v'])");
    page.open_prefix("/many/");
    page.browser.double_click(".tree button", "Show more");
    page.browser.click(".leaf", "1000");
    page.browser.double_click(".key button", "Show older changes");
    page.browser.until_count(".key tbody tr", 100);
    page.browser.double_click(".key button", "Show older changes");
    page.browser.until_text(".key", "were compacted");
    assert_eq!(page.browser.eval("document.querySelectorAll('.leaf, .key tbody tr').length"), 250 + 121);
}

fn invisible_characters(page: &mut Page) {
    page.put_all(r"[['/odd/name ', 'text \\x00, byte \x00'], ['/odd/name', '']]");
    page.open_prefix("/odd/");
    page.browser.click(".leaf", r"name\x20");
    page.shows(r"text \x00, byte \x00");
    page.browser.until_count(".key .value .escape", 1);
}

/// The value is close to the largest that a member accepts by default.
fn large_value(page: &mut Page) {
    page.put_all(r#"[['/large', '[' + '{"id":12345678901234567890,"list":[]},'.repeat(41000) + '{}]']]"#);
    page.open_prefix("/large");
    let took = Duration::from_secs_f64(page.browser.eval(OPEN_LARGE).as_f64().expect("a number") / 1000.0);
    println!("1.5 MB of JSON are shown after {took:?}");
    assert!(page.browser.text(".key .value").starts_with("[\n  {\n    \"id\": 12345678901234567890,\n"));
    assert!(took < OPEN_MAX);
}
