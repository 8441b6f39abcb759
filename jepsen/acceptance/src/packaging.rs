//! What the scenarios of the packages share: the scripts that build them, and waiting.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use cairn_e2e::process::{POLL_INTERVAL, Side};

/// How long anything that has to happen may take.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// The output of a command, which has to succeed.
pub(crate) fn output(command: &mut Command) -> String {
    let done = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let (said, complained) = (text(&done.stdout), text(&done.stderr));
    assert!(done.status.success(), "{command:?}: {}\n{said}\n{complained}", done.status);
    said
}

/// Runs a script of `server/packaging/` on the binaries under test; the path that it prints.
pub(crate) fn build(script: &str, target: &Path) -> PathBuf {
    let binary = Side::Ours.binary().canonicalize().expect("the server is built");
    let binaries = binary.ancestors().nth(2).expect("it stands in target/release");
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../server/packaging").join(script);
    let printed = output(Command::new(script).arg(target).env("CARGO_TARGET_DIR", binaries));
    PathBuf::from(printed.trim())
}

/// Waits until something is there.
pub(crate) fn until<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + PATIENCE;
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(Instant::now() < deadline, "{what} did not happen");
        std::thread::sleep(POLL_INTERVAL);
    }
}
