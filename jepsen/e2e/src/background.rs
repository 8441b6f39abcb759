//! A running client, whose output is collected from pipes or from terminals.

use std::fs::OpenOptions;
use std::io::{BufRead as _, BufReader, Read, Write};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use cairn_harness::Deadline;

use crate::script::Ctl;

/// How long one foreground command may run.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(100);
/// How long to wait for a background command's output, or for a repeated command's condition.
pub(crate) const AWAIT_TIMEOUT: Duration = Duration::from_secs(15);

pub(crate) struct Output {
    pub(crate) stdout: Vec<u8>,
    pub(crate) stderr: Vec<u8>,
    pub(crate) status: ExitStatus,
}

/// A running client. Two threads collect its stdout and stderr.
pub(crate) struct Background {
    pub(crate) child: Child,
    pub(crate) command: Ctl,
    stdin: Option<std::process::ChildStdin>,
    outputs: [Arc<Mutex<Vec<u8>>>; 2],
    readers: Vec<JoinHandle<()>>,
    terminals: Vec<Terminal>,
    pub(crate) sync_keys: Vec<String>,
    /// The number of lines that the script has waited for.
    pub(crate) awaited_lines: usize,
}

impl Background {
    /// Starts `program`. With `on_terminal`, stdout and stderr each have a terminal, so that they stay apart.
    pub(crate) fn start(mut program: Command, command: Ctl, on_terminal: bool) -> Background {
        let mut terminals = Vec::new();
        let [(stdout, stdout_sink), (stderr, stderr_sink)] = [(); 2].map(|()| {
            if on_terminal {
                let (terminal, screen, sink) = Terminal::open();
                terminals.push(terminal);
                (collect(screen), sink)
            } else {
                let (reader, writer) = std::io::pipe().expect("a pipe");
                (collect(reader), writer.into())
            }
        });
        let spawned = program.stdin(Stdio::piped()).stdout(stdout_sink).stderr(stderr_sink).spawn();
        let mut child = spawned.unwrap_or_else(|error| panic!("{program:?}: {error}"));
        let (stdin, outputs, readers) = (child.stdin.take(), [stdout.0, stderr.0], vec![stdout.1, stderr.1]);
        Background {
            child,
            command,
            stdin,
            outputs,
            readers,
            terminals,
            sync_keys: Vec::new(),
            awaited_lines: 0,
        }
    }

    /// Writes the whole input, and waits until the client has ended.
    pub(crate) fn complete(mut self, input: &[u8]) -> Output {
        self.feed(input);
        self.stdin = None;
        if Deadline::after(COMMAND_TIMEOUT).poll("the exit", || self.exit_status()).is_err() {
            self.kill();
        }
        self.finish()
    }

    pub(crate) fn feed(&mut self, bytes: &[u8]) {
        if let Some(stdin) = &mut self.stdin {
            // If the command exits before it has read everything, its output shows that.
            let _ = stdin.write_all(bytes).and_then(|()| stdin.flush());
        }
    }

    /// Returns stdout without the events caused by [`crate::script::Step::Sync`].
    pub(crate) fn stdout(&self) -> Vec<u8> {
        let mut text = self.outputs[0].lock().expect("readers do not panic").clone();
        for key in &self.sync_keys {
            let event = format!("PUT\n{key}\nsync\n");
            text = String::from_utf8_lossy(&text).replace(&event, "").into_bytes();
        }
        text
    }

    pub(crate) fn lines(&self) -> usize {
        self.stdout().iter().filter(|byte| **byte == b'\n').count()
    }

    pub(crate) fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("a child can be waited for")
    }

    pub(crate) fn wait_until(&mut self, holds: impl Fn(&mut Background) -> bool) -> bool {
        Deadline::after(AWAIT_TIMEOUT).poll("the condition", || holds(self).then_some(())).is_ok()
    }

    pub(crate) fn kill(&mut self) {
        // This fails only if the process has already exited.
        let _ = self.child.kill();
    }

    pub(crate) fn finish(mut self) -> Output {
        let status = self.child.wait().expect("a child can be waited for");
        self.terminals.clear();
        for reader in self.readers.drain(..) {
            reader.join().expect("readers do not panic");
        }
        let stderr = self.outputs[1].lock().expect("readers do not panic").clone();
        Output { stdout: self.stdout(), stderr, status }
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        self.kill();
        // This fails only if the exit status was already collected.
        let _ = self.child.wait();
    }
}

/// A pseudo-terminal that util-linux's `script` holds open until this value is dropped.
struct Terminal(Child);

impl Terminal {
    /// Returns the terminal, a reader of what it shows, and the device for a program to write to.
    fn open() -> (Self, impl Read + Send + 'static, Stdio) {
        let mut command = Command::new("script");
        command.args(["-qc", "stty -opost -echo; tty; read line", "/dev/null"]).env("SHELL", "/bin/sh");
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("`script` is installed");
        let (mut screen, mut device) = (BufReader::new(child.stdout.take().expect("piped")), String::new());
        screen.read_line(&mut device).expect("`tty` names the device");
        let sink = OpenOptions::new().write(true).open(device.trim()).expect("the device opens");
        (Self(child), screen, sink.into())
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // These fail only if `script` has already ended.
        let _ = self.0.stdin.as_mut().map(|input| input.write_all(b"\n"));
        let _ = self.0.wait();
    }
}

fn collect(mut stream: impl Read + Send + 'static) -> (Arc<Mutex<Vec<u8>>>, JoinHandle<()>) {
    let collected = Arc::new(Mutex::new(Vec::new()));
    let shared = Arc::clone(&collected);
    let reader = std::thread::spawn(move || {
        let mut buffer = [0; 8192];
        while let Ok(length @ 1..) = stream.read(&mut buffer) {
            shared.lock().expect("the lock is not poisoned").extend_from_slice(&buffer[..length]);
        }
    });
    (collected, reader)
}
