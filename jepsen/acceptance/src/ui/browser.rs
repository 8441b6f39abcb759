//! Drives a headless Chromium with one page through the DevTools protocol.
//!
//! The browser can reach only the loopback interface and one member of a testbed. Tests poll the page with [`Browser::until`] instead of
//! sleeping. Script errors and content security policy violations are collected and fail the scenario in
//! [`Browser::close`].

use std::net::{Ipv4Addr, TcpStream};
use std::path::Path;

use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use cairn_e2e::certificates::Files;
use cairn_harness::{Process, programs};
use serde_json::{Value, json};
use tempfile::TempDir;
use tungstenite::{Message, WebSocket};

use crate::support::output;

/// The timeout for an expected change of the page.
const TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A running Chromium process with a DevTools session for its page.
pub(crate) struct Browser {
    _process: Process,
    socket: WebSocket<TcpStream>,
    session: String,
    next: u64,
    errors: Vec<String>,
    _profile: TempDir,
}

impl Browser {
    pub(crate) fn start() -> Self {
        Self::reaching(Ipv4Addr::LOCALHOST)
    }

    /// Starts a browser that may connect to `address`.
    pub(crate) fn reaching(address: Ipv4Addr) -> Self {
        Self::launch(address, TempDir::with_prefix("browser").expect("a temporary directory"))
    }

    /// Starts a browser that presents a client certificate without asking.
    pub(crate) fn with_certificate(files: &Files) -> Self {
        let profile = TempDir::with_prefix("browser").expect("a temporary directory");
        let script = r#"mkdir -p .pki/nssdb Default; certutil -N -d sql:.pki/nssdb --empty-password
            openssl pkcs12 -export -in "$0" -inkey "$1" -passout pass: -out client.p12
            pk12util -d sql:.pki/nssdb -i client.p12 -W ''"#;
        output(
            programs::command("sh")
                .args(["-ec", script])
                .args([&files.cert, &files.key])
                .current_dir(&profile),
        );
        let any = json!({ "auto_select_certificate": { "*,*": { "setting": { "filters": [{}] } } } });
        let preferences = json!({ "profile": { "content_settings": { "exceptions": any } } });
        std::fs::write(profile.path().join("Default/Preferences"), preferences.to_string())
            .expect("a new file");
        Self::launch(Ipv4Addr::LOCALHOST, profile)
    }

    fn launch(address: Ipv4Addr, profile: TempDir) -> Self {
        let mut command = programs::command("chromium");
        command.env("HOME", profile.path());
        command.args(["--headless=new", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage"]);
        command.args(["--no-first-run", "--disable-background-networking", "--disable-component-update"]);
        command.args(["--disable-sync", "--disable-extensions", "--hide-scrollbars", "--lang=en"]);
        // The scenario's servers use self-signed certificates, and no other host is reachable.
        command.args(["--ignore-certificate-errors", "--no-proxy-server"]);
        command.arg(format!("--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE {address}, EXCLUDE localhost"));
        // Chromium would otherwise report that it ignores the page's opener policy on a remote host without TLS.
        command.arg(format!("--unsafely-treat-insecure-origin-as-secure=http://{address}:2379"));
        command.arg("--remote-debugging-port=0").arg(format!("--user-data-dir={}", profile.path().display()));
        let process = Process::spawn(command.arg("about:blank"), &profile.path().join("chromium.log"));
        let mut process = process.expect("Debian's package `chromium` is installed");
        let socket = connect(&mut process, profile.path());
        let session = String::new();
        let mut browser =
            Self { _process: process, socket, session, next: 0, errors: Vec::new(), _profile: profile };
        let target =
            browser.command("Target.createTarget", json!({ "url": "about:blank" }))["targetId"].clone();
        let attached =
            browser.command("Target.attachToTarget", json!({ "targetId": target, "flatten": true }));
        browser.session = attached["sessionId"].as_str().expect("a session has a name").to_owned();
        for domain in ["Page", "Runtime", "Log"] {
            browser.command(&format!("{domain}.enable"), json!({}));
        }
        browser.resize(1280, 900, false);
        browser
    }

    /// Sends a command and waits for its result.
    pub(crate) fn command(&mut self, method: &str, parameters: Value) -> Value {
        self.next += 1;
        let id = self.next;
        let mut message = json!({ "id": id, "method": method, "params": parameters });
        if !self.session.is_empty() {
            message["sessionId"] = self.session.as_str().into();
        }
        self.socket.send(Message::text(message.to_string())).expect("the browser runs");
        loop {
            let response =
                self.socket.read().unwrap_or_else(|error| panic!("no response to {method}: {error}"));
            let Ok(text) = response.to_text() else { continue };
            let Ok(mut response) = serde_json::from_str::<Value>(text) else { continue };
            if response["id"] == id {
                assert!(response.get("error").is_none(), "{method}: {}", response["error"]);
                return response["result"].take();
            }
            self.record_errors(&response);
        }
    }

    fn record_errors(&mut self, event: &Value) {
        let entry = &event["params"]["entry"];
        match event["method"].as_str() {
            Some("Runtime.exceptionThrown") => {
                self.errors.push(event["params"]["exceptionDetails"].to_string());
            }
            // Network errors are expected, because the scenarios kill members.
            Some("Log.entryAdded") if entry["level"] == "error" && entry["source"] != "network" => {
                self.errors.push(entry["text"].to_string());
            }
            _ => {}
        }
    }

    /// Opens a page without waiting for it to load.
    pub(crate) fn open(&mut self, url: &str) {
        // Leave the page first, because a URL that differs only in its fragment would not be reloaded.
        self.command("Page.navigate", json!({ "url": "about:blank" }));
        let opened = self.command("Page.navigate", json!({ "url": url }));
        assert!(opened.get("errorText").is_none(), "{url}: {}", opened["errorText"]);
    }

    /// Evaluates a JavaScript expression and returns its value. A promise is awaited.
    pub(crate) fn eval(&mut self, expression: &str) -> Value {
        let parameters = json!({ "expression": expression, "awaitPromise": true, "returnByValue": true });
        let mut response = self.command("Runtime.evaluate", parameters);
        assert!(response.get("exceptionDetails").is_none(), "{expression}: {}", response["exceptionDetails"]);
        response["result"]["value"].take()
    }

    /// Polls until an expression is true and returns the elapsed time.
    pub(crate) fn until(&mut self, expression: &str) -> Duration {
        let started = Instant::now();
        loop {
            let value = self.eval(&format!("Boolean({expression})"));
            if value == true {
                return started.elapsed();
            }
            if started.elapsed() > TIMEOUT {
                let text = self.text("body");
                panic!("still false after {TIMEOUT:?}: {expression}\n{text}\n{:?}", self.errors);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Waits until the element that matches `selector` contains `text`.
    pub(crate) fn until_text(&mut self, selector: &str, text: &str) -> Duration {
        let (selector, text) = (json!(selector), json!(text));
        self.until(&format!("document.querySelector({selector})?.innerText.includes({text})"))
    }

    /// Returns the visible text of the element that matches `selector`.
    pub(crate) fn text(&mut self, selector: &str) -> String {
        let text = self.eval(&format!("document.querySelector({})?.innerText", json!(selector)));
        text.as_str().unwrap_or_default().to_owned()
    }

    /// Waits for an element that matches `selector` and contains `text`, and clicks the first such element.
    pub(crate) fn click(&mut self, selector: &str, text: &str) {
        let found = find(selector, text);
        self.until(&found);
        self.eval(&format!("{found}.click()"));
    }

    /// Like [`Self::click`], but clicks twice before the page can do anything else.
    pub(crate) fn double_click(&mut self, selector: &str, text: &str) {
        let found = find(selector, text);
        self.until(&found);
        self.eval(&format!("(it => {{ it.click(); it.click(); }})({found})"));
    }

    /// Waits until `count` elements match `selector`.
    pub(crate) fn until_count(&mut self, selector: &str, count: usize) {
        self.until(&format!("document.querySelectorAll({}).length === {count}", json!(selector)));
    }

    /// Sets the value of an input field.
    pub(crate) fn fill(&mut self, selector: &str, text: &str) {
        let (selector, text) = (json!(selector), json!(text));
        self.until(&format!("document.querySelector({selector})"));
        self.eval(&format!("void (document.querySelector({selector}).value = {text})"));
    }

    /// Changes the size of the window.
    pub(crate) fn resize(&mut self, width: u32, height: u32, mobile: bool) {
        let size = json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": mobile });
        self.command("Emulation.setDeviceMetricsOverride", size);
    }

    /// Selects the light or the dark colour scheme.
    pub(crate) fn dark(&mut self, dark: bool) {
        let scheme = if dark { "dark" } else { "light" };
        let features = json!([{ "name": "prefers-color-scheme", "value": scheme }]);
        self.command("Emulation.setEmulatedMedia", json!({ "features": features }));
    }

    /// Saves a screenshot of the whole page or of the viewport if `CAIRN_SCREENSHOTS` names a directory.
    pub(crate) fn screenshot(&mut self, name: &str, whole: bool) {
        let Some(directory) = std::env::var_os("CAIRN_SCREENSHOTS") else { return };
        let shot = json!({ "format": "png", "captureBeyondViewport": whole });
        let picture = self.command("Page.captureScreenshot", shot);
        let decoded =
            STANDARD.decode(picture["data"].as_str().unwrap_or_default()).expect("a picture in base64");
        std::fs::write(Path::new(&directory).join(name), decoded).expect("the directory can be written to");
    }

    /// Closes the browser. Panics if a script failed or violated the content security policy.
    pub(crate) fn close(mut self) {
        self.eval("1");
        assert!(self.errors.is_empty(), "the browser reported errors: {:#?}", self.errors);
    }
}

/// Returns an expression for the first element that matches `selector` and contains `text`.
fn find(selector: &str, text: &str) -> String {
    format!(
        "[...document.querySelectorAll({})].find(e => e.innerText.includes({}))",
        json!(selector),
        json!(text)
    )
}

/// Connects to a newly started browser, which writes its DevTools port and path into its profile.
fn connect(process: &mut Process, profile: &Path) -> WebSocket<TcpStream> {
    let read = |_: &Process| {
        std::fs::read_to_string(profile.join("DevToolsActivePort")).ok().filter(|text| text.contains('\n'))
    };
    let written = process.wait_for("the DevTools port", read).expect("chromium starts");
    let (port, path) = written.split_once('\n').expect("the file has two lines");
    let stream = TcpStream::connect(format!("127.0.0.1:{port}")).expect("the browser listens");
    stream.set_read_timeout(Some(TIMEOUT)).expect("the timeout is not zero");
    let url = format!("ws://127.0.0.1:{port}{}", path.trim());
    tungstenite::client(url, stream).expect("the WebSocket handshake succeeds").0
}
