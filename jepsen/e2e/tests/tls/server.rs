//! A server process that is configured by its environment, as service files do it, and what it logs.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use cairn_e2e::process::{POLL_INTERVAL, Side};
use serde_json::Value;

const TIMEOUT: Duration = Duration::from_secs(60);

/// A running server; dropping it kills the process.
pub(crate) struct Server {
    child: Child,
    log: PathBuf,
}

impl Server {
    /// Starts one with these `ETCD_*` variables, named without the prefix.
    pub(crate) fn start(folder: &Path, variables: &[(&str, &str)]) -> Self {
        let name = variables.iter().find(|(name, _)| *name == "NAME").map_or("default", |(_, value)| value);
        let log = folder.join(format!("{name}.log"));
        let file = File::options().create(true).append(true).open(&log).expect("the folder is writable");
        let mut command = Command::new(Side::Ours.binary());
        command.current_dir(folder).env_clear();
        command.envs(variables.iter().map(|(name, value)| (format!("ETCD_{name}"), value)));
        let output = file.try_clone().expect("a log file can be shared");
        command.stdin(Stdio::null()).stdout(output).stderr(file);
        Self { child: command.spawn().expect("the server starts"), log }
    }

    /// The lines of its log that carry this message.
    pub(crate) fn logged(&self, message: &str) -> Vec<Value> {
        let text = std::fs::read_to_string(&self.log).unwrap_or_default();
        let lines = text.lines().filter(|line| line.contains(message));
        lines.filter_map(|line| serde_json::from_str(line).ok()).collect()
    }

    /// Waits until a message was logged more than `count` times, and returns the next of these lines.
    pub(crate) fn await_line(&mut self, message: &str, count: usize) -> Value {
        await_some(|| {
            let line = self.logged(message).get(count).cloned();
            if line.is_none() {
                let ended = self.child.try_wait().expect("a child can be waited for");
                assert!(ended.is_none(), "{ended:?}\n{}", self.text());
            }
            line
        })
        .unwrap_or_else(|| panic!("no {message:?} in time\n{}", self.text()))
    }

    /// Waits until it serves clients.
    pub(crate) fn await_ready(&mut self) {
        self.await_line("ready to serve client requests", 0);
    }

    /// Its whole log.
    pub(crate) fn text(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Its process.
    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // Both fail only when the process has ended before.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Asks until there is an answer; None when there is none in time.
pub(crate) fn await_some<T>(mut ask: impl FnMut() -> Option<T>) -> Option<T> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let found = ask();
        if found.is_some() || Instant::now() > deadline {
            return found;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Runs a program to its end.
pub(crate) fn run(program: impl AsRef<std::ffi::OsStr>, folder: &Path, args: &[&str]) -> Output {
    let mut command = Command::new(program);
    for name in ["ETCDCTL_ENDPOINTS", "ETCDCTL_CACERT", "ETCDCTL_CERT", "ETCDCTL_KEY", "ETCDCTL_API"] {
        command.env_remove(name);
    }
    command.current_dir(folder).args(args).stdin(Stdio::null());
    command.output().expect("the program is installed")
}

/// A program's standard output; it must succeed.
pub(crate) fn output(program: impl AsRef<std::ffi::OsStr>, folder: &Path, args: &[&str]) -> String {
    let output = run(program, folder, args);
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    assert!(output.status.success(), "{args:?}: {}{}", text(&output.stdout), text(&output.stderr));
    text(&output.stdout)
}
