//! Sends calls through the client process.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use cairn_guest::{Answer, Call};
use cairn_machine::{Exit, Machine, Output, Process};
use futures::StreamExt as _;
use futures::channel::mpsc::{self, UnboundedReceiver, UnboundedSender};

use crate::programs::Programs;

#[derive(Debug)]
pub(crate) struct Client {
    process: Process,
    calls: Cell<u64>,
    waiting: Rc<RefCell<BTreeMap<u64, UnboundedSender<Answer>>>>,
}

impl Client {
    pub(crate) fn start(machine: &Machine, programs: &Programs) -> Self {
        let (process, mut output) = machine.spawn(programs.command("cairn-guest", "client"));
        let client = Self { process, calls: Cell::new(0), waiting: Rc::default() };
        let waiting = client.waiting.clone();
        madsim::task::spawn_local(async move {
            let mut buffer = Vec::new();
            while let Some(event) = output.next().await {
                match event {
                    Output::Stdout(bytes) => buffer.extend(bytes),
                    Output::Exited(Exit::Killed) => return waiting.borrow_mut().clear(),
                    Output::Stderr(bytes) => panic!("the client failed: {}", String::from_utf8_lossy(&bytes)),
                    event => panic!("the client failed: {event:?}"),
                }
                while let Some((number, answer)) = cairn_guest::decode(&mut buffer) {
                    let _ = waiting.borrow()[&number].unbounded_send(answer);
                }
            }
        });
        client
    }

    /// Returns the answers, which end early if the process is killed.
    pub(crate) fn send(&self, call: &Call) -> UnboundedReceiver<Answer> {
        let (sender, answers) = mpsc::unbounded();
        if self.process.is_running() {
            let number = self.calls.replace(self.calls.get() + 1);
            self.waiting.borrow_mut().insert(number, sender);
            self.process.write(&cairn_guest::encode(number, call));
        }
        answers
    }
}
