//! Tests the key browser with markup and control characters in keys and values, and with a million keys.

use serde_json::{Value, json};

use super::browser::Browser;
use crate::support::start_cluster;

/// A script that writes keys and values that a browser or a reader could misinterpret.
const STRANGE: &str = r#"(async () => {
    const put = (key, value) => fetch('/v3/kv/put', { method: 'POST', body: JSON.stringify({ key, value }) });
    const utf8 = (text) => btoa(String.fromCharCode(...new TextEncoder().encode(text)));
    const attack = '<img src=x onerror="window.hacked=1"><script>window.hacked=1</script>';
    await put(utf8('strange/' + attack.replaceAll('/', '|')), utf8(attack));
    await put(utf8('strange/\u202egnp.exe\u0000\n\u001b[31m'), utf8('a bell\u0007 and a turn\u202e'));
    await put(btoa('strange/\xff\xfe\x00'), btoa('\x00\x01\xff'));
    await put(utf8('strange/json'), utf8('{"id":12345678901234567890,"name":"<b>","list":[],"deep":{"a":[1,2]}}'));
    for (const value of ['one', 'two', 'three']) await put(utf8('strange/often'), utf8(value));
})()"#;

/// A script that writes 10,000 Kubernetes-style keys in one transaction.
const PART: &str = r#"(async (part) => {
    const kinds = ['configmaps', 'events', 'pods', 'secrets', 'services'];
    const success = [];
    for (let number = part * 10000; number < (part + 1) * 10000; number++) {
        const name = `/registry/${kinds[number % 5]}/namespace-${number % 5000}/object-${number}`;
        success.push({ request_put: { key: btoa(name), value: btoa(`value ${number}`) } });
    }
    const response = await fetch('/v3/kv/txn', { method: 'POST', body: JSON.stringify({ success }) });
    if (!response.ok) throw new Error(await response.text());
})"#;
const PARTS: usize = 100;

pub(crate) fn run() {
    let flags = ["--max-txn-ops=10000", "--max-request-bytes=10000000", "--ui-writable"];
    let cluster = start_cluster(1, &flags);
    let mut browser = Browser::start();
    browser.open(&format!("{}/ui#keys", cluster.client_url(0)));
    browser.until_text(".tree", "There are no keys");
    browser.eval(STRANGE);
    browser.until_text(".live", "changed");
    browser.click("button", "Refresh");
    // A single branch expands automatically.
    browser.until("document.querySelectorAll('.leaf').length === 5");
    strange(&mut browser);
    history(&mut browser);
    writing(&mut browser);
    million(&mut browser);
    browser.close();
}

/// Opens a key and returns its displayed value.
fn value(browser: &mut Browser, name: &str) -> String {
    browser.click(".leaf", name);
    browser.until(&format!("document.querySelector('.key h2')?.innerText.includes({})", json!(name)));
    browser.text(".key .value")
}

fn strange(browser: &mut Browser) {
    let attack = "<img src=x onerror=\"window.hacked=1\"><script>window.hacked=1</script>";
    // The key has no slashes, because they would split it into branches.
    assert_eq!(value(browser, &attack.replace('/', "|")), attack);
    assert_eq!(browser.eval("document.querySelectorAll('main img, main script').length"), 0);
    assert_eq!(value(browser, "\\u{202e}gnp.exe\\x00\\n\\x1b[31m"), "a bell\\x07 and a turn\\u{202e}");
    let dump = value(browser, "\\xff\\xfe\\x00");
    assert!(dump.starts_with("000000  00 01 ff"), "{dump}");
    let json = value(browser, "json");
    let expected = "{\n  \"id\": 12345678901234567890,\n  \"name\": \"<b>\",\n  \"list\": [],\n  \"deep\": {\n    \
                    \"a\": [\n      1,\n      2\n    ]\n  }\n}";
    assert_eq!(json, expected);
    browser.click("label", "Bytes");
    browser.until_text(".key .value", "7b 22 69 64");
    assert_eq!(browser.eval("window.hacked"), Value::Null);
    // The displayed escapes are accepted as input.
    browser.fill("#prefix", "strange/\\xff");
    browser.click("button", "Open");
    browser.until("document.querySelectorAll('.leaf').length === 1");
    browser.fill("#prefix", "strange/");
    browser.click("button", "Open");
    browser.until("document.querySelectorAll('.leaf').length === 5");
    browser.check_accessible();
}

fn history(browser: &mut Browser) {
    assert_eq!(value(browser, "often"), "three");
    browser.click(".key tbody tr:last-child button", "");
    browser.until_text(".key .past", "As it was at revision");
    browser.until_text(".key .value", "one");
    browser.click("button", "Show the latest");
    browser.until_text(".key .value", "three");
}

fn writing(browser: &mut Browser) {
    let put = "fetch('/v3/kv/put', { method: 'POST', body: JSON.stringify({ key: btoa('strange/often'), value: btoa('four') }) })";
    // Another client's change appears at once but does not discard an edit in progress.
    browser.eval(&format!("{put}.then(() => 1)"));
    browser.until_text(".key .value", "four");
    browser.click(".controls button", "Edit");
    browser.fill("textarea", "five");
    browser.eval(&format!("{put}.then(() => 1)"));
    browser.until_text(".live", "changed");
    browser.click(".controls button", "Save");
    browser.until_text(".controls .error", "the key has changed since it was shown");
    browser.fill("#prefix", "new/\\x01");
    browser.click("button", "New key");
    browser.fill("textarea", "born here");
    browser.click("button", "Create");
    browser.until_text(".key .value", "born here");
    browser.click(".controls button", "Delete");
    browser.click(".controls button", "Delete it");
    browser.until_text(".key", "There is no such key.");
}

fn million(browser: &mut Browser) {
    for part in 0..PARTS {
        browser.eval(&format!("{PART}({part})"));
    }
    browser.fill("#prefix", "");
    browser.click("button", "Open");
    let took = browser.until_text(".tree", "1,000,00");
    println!("a million keys are counted and measured in {took:?}");
    browser.click(".branch", "/registry/");
    browser.click(".branch", "pods/");
    browser.until("document.querySelectorAll('.tree ul ul ul li').length === 201");
    browser.click(".tree ul ul ul button", "Show more");
    browser.click(".branch", "namespace-2/");
    browser.click(".leaf", "object-5002");
    browser.until_text(".key .value", "value 5002");
    browser.eval("scrollTo(0, 0)");
    browser.screenshot("ui-keys.png", false);
    let rows = browser.eval("document.querySelectorAll('.row').length");
    assert!(rows.as_u64() < Some(2000), "{rows} rows are too many for a page");
}
