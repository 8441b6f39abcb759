//! Tests the panic hook with a real listener and inbox. The server offers no way to cause a panic, so the
//! test runs itself as a child process with routes that panic.

use std::io::{Read as _, Write as _};
use std::os::unix::process::ExitStatusExt as _;
use std::process::Command;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use cairn_net::listener::{Listener, ListenerOptions, SocketOptions};
use cairn_net::panics;
use cairn_net::routes::HttpRouter;
use tonic::service::Routes;

use super::inbox::{Inbox, Machine, QueueKey};

const CHILD: &str = "CAIRN_TEST_PANIC_IN";
const TIMEOUT: Duration = Duration::from_secs(60);

/// A node whose events are closures.
struct Runner;

impl Machine for Runner {
    type Event = Box<dyn FnOnce() + Send>;
    type Client = ();
    fn wakeup() -> Self::Event {
        Box::new(|| ())
    }
    fn queue_key(&self, _: &Self::Event) -> Option<QueueKey<()>> {
        None
    }
    fn accept(&mut self, event: Self::Event) {
        event();
    }
    fn note_delayed(&mut self, _: usize) {}
    fn drain(&mut self) {}
    fn next_wakeup(&self) -> Option<Instant> {
        None
    }
    fn has_stopped(&self) -> bool {
        false
    }
}

/// Sends a gRPC request to `handler`, and waits until the server closes the connection.
fn request(handler: impl Fn() + Clone + Send + Sync + 'static) {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let _entered = runtime.enter();
    let listener = Listener::bind("http://127.0.0.1:0", &SocketOptions::default()).unwrap();
    let mut client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let routes = Routes::from(axum::Router::new().fallback(move || async move { handler() }));
    let _serving = listener.serve(HttpRouter::default(), routes, ListenerOptions::for_test()).unwrap();
    client.set_read_timeout(Some(TIMEOUT)).unwrap();
    client.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").unwrap();
    client.write_all(b"\0\0\x18\x01\x05\0\0\0\x01\x83\x86\x84\x41\x01x\x5f\x10application/grpc").unwrap();
    client.read_to_end(&mut Vec::new()).unwrap();
}

fn panic_in(place: &str) {
    panics::install_hook(cairn_net::fair::Source::is_any_current);
    let inbox = Inbox::new();
    inbox.start("node", Runner).unwrap();
    let thread_of_loop = |inbox: &Inbox<Runner>| {
        let (ran, thread) = mpsc::channel();
        inbox.send(Box::new(move || ran.send(std::thread::current().id()).unwrap())).unwrap();
        thread.recv_timeout(TIMEOUT).unwrap()
    };
    // Once the node is idle, the thread that sends an event runs the loop.
    while thread_of_loop(&inbox) != std::thread::current().id() {}
    let node = inbox.clone();
    match place {
        "request" => request(move || {
            node.batch(&mut || {
                node.send(Runner::wakeup()).unwrap();
                panic!("an injected panic");
            });
        }),
        "node" => request(move || node.send(Box::new(|| panic!("an injected panic"))).unwrap()),
        _ => drop(std::thread::spawn(|| panic!("an injected panic")).join()),
    }
    println!("survived {} panic", panics::contained());
    thread_of_loop(&inbox);
}

#[test]
fn a_panic_in_a_request_ends_its_connection_and_any_other_aborts() {
    if let Ok(place) = std::env::var(CHILD) {
        return panic_in(&place);
    }
    // Core dumps go to this directory.
    let directory = tempfile::tempdir().unwrap();
    for place in ["request", "node", "storage"] {
        // The kernel cannot execute a program of another architecture.
        let mut child = Command::new(std::env::var("CAIRN_TEST_EMULATOR").as_deref().unwrap_or("env"));
        child.arg(std::env::current_exe().unwrap());
        child.args(["driver::panic_tests::", "--nocapture"]).env(CHILD, place).current_dir(&directory);
        let output = child.output().unwrap();
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if place == "request" {
            assert!(output.status.success() && text.contains("survived 1 panic"), "{text}");
        } else {
            assert_eq!(output.status.signal(), Some(signal_hook::consts::SIGABRT), "{place}: {text}");
            assert!(text.contains("an injected panic") && !text.contains("survived"), "{place}: {text}");
        }
    }
}
