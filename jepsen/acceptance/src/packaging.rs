//! Helpers for the scenarios that test the Debian package and the image.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use cairn_e2e::process::{POLL_INTERVAL, Side};

/// The timeout for any expected event.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// Runs a command and returns its output. Panics if the command fails.
pub(crate) fn output(command: &mut Command) -> String {
    let done = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let (said, complained) = (text(&done.stdout), text(&done.stderr));
    assert!(done.status.success(), "{command:?}: {}\n{said}\n{complained}", done.status);
    said
}

/// Runs a script from `server/packaging/` on the binaries under test and returns the path that the script
/// prints.
pub(crate) fn build(script: &str, target: &Path) -> PathBuf {
    let binary = Side::Ours.binary().canonicalize().expect("the server is built");
    let binaries = binary.ancestors().nth(2).expect("it stands in target/release");
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../server/packaging").join(script);
    let printed = output(Command::new(script).arg(target).env("CARGO_TARGET_DIR", binaries));
    PathBuf::from(printed.trim())
}

/// Polls until `look` returns a value.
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
