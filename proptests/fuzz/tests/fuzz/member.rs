//! A single in-memory member behind the real services. Its node runs on a thread and keeps no log.
//!
//! The member's clock stops while no request or stream is open, and runs fast otherwise. Lease expiries and request
//! timeouts therefore happen quickly.

use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use cairn_core::cluster::Cluster;
use cairn_core::error::Error;
use cairn_core::node::Input;
use cairn_core::types::Term;
use cairn_net::admit::auth::Authenticator;
use cairn_net::dispatch::handle::{Call, Handle, MemberStatus};
use tokio::sync::watch;

use crate::event_loop::EventLoop;

/// How far the clock advances in each step while a request or stream is open.
const STEP: Duration = Duration::from_millis(20);
/// How long the thread waits for a call before it advances the clock.
const IDLE_TIMEOUT: Duration = Duration::from_micros(100);

enum Message {
    Call(Box<Call>),
    Stop,
}

/// A running member.
pub(crate) struct Member {
    pub(crate) handle: Handle,
    messages: mpsc::Sender<Message>,
    thread: JoinHandle<()>,
}

impl Member {
    /// Starts a single-member cluster, which reports changes of its users to `auth`.
    pub(crate) fn start(seed: u64, auth: Arc<Authenticator>) -> Self {
        let (messages, received) = mpsc::channel();
        let urls = vec!["http://127.0.0.1:2380".to_owned()];
        let cluster = Cluster::from_initial("fuzz", &[("fuzz".to_owned(), urls)]).expect("one member");
        let member_id = cluster.members().next().expect("one member").id;
        let status = MemberStatus {
            cluster_id: cluster.id(),
            member_id,
            leader: member_id,
            term: Term(2),
            cluster_version: "3.7.0".to_owned(),
            ..MemberStatus::default()
        };
        let mut event_loop = EventLoop::new(&cluster, member_id, seed, auth);
        let thread = thread::spawn(move || run(&mut event_loop, &received));
        let calls = messages.clone();
        let submit = move |call| calls.send(Message::Call(Box::new(call))).map_err(|_| Error::Stopped);
        Self { handle: Handle::new(Arc::new(submit), watch::channel(status).1), messages, thread }
    }

    /// Returns whether the member's thread has panicked.
    pub(crate) fn has_failed(&self) -> bool {
        self.thread.is_finished()
    }

    /// Stops the member. Returns `false` if its thread had panicked.
    pub(crate) fn stop(self) -> bool {
        let _ = self.messages.send(Message::Stop);
        self.thread.join().is_ok()
    }
}

fn run(event_loop: &mut EventLoop, messages: &mpsc::Receiver<Message>) {
    loop {
        let message = match event_loop.has_clients() {
            true => messages.recv_timeout(IDLE_TIMEOUT),
            false => messages.recv().map_err(|_| mpsc::RecvTimeoutError::Disconnected),
        };
        let input = match message {
            Ok(Message::Call(call)) => event_loop.input(*call),
            Err(mpsc::RecvTimeoutError::Timeout) => {
                event_loop.now = event_loop.now + STEP;
                Some(Input::Wakeup)
            }
            Ok(Message::Stop) | Err(mpsc::RecvTimeoutError::Disconnected) => return,
        };
        if let Some(input) = input {
            // The member has no peers, and its events are not logged.
            event_loop.handle(input, drop);
        }
    }
}
