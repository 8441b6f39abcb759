//! Runs the commands in the README and the manual exactly as they are written.
//!
//! Each page is one script with its own directory and network namespace, in which all of 10.0.0.0/8 is local.
//! The lab's page needs no namespace, because its servers are simulated, and it may have to download Go modules.
//! Blocks marked `sh` run in order. A block marked `sh background` keeps running, as if in another terminal.
//! Commands in `<!--sh ... -->` are hidden from readers; they set up what the page assumes, or wait.
//! A block marked `text output` must equal the standard output of the commands directly above it.
//!
//! `CHECKOUT` names the repository. The binaries are already built, so `cargo` is a shell function that does nothing.

#![allow(clippy::unwrap_used, reason = "the module is a test")]

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use cairn_harness::programs;

/// The timeout of a page, whose loops wait for servers without a limit.
const SECONDS_MAX: &str = "120";
/// The page that needs the simulator.
pub const LAB_PAGE: &str = "docs/lab.md";
const NETWORK: &str = "ip link set lo up\nip route add local 10.0.0.0/8 dev lo\n";
const BEFORE: &str = r#"
export ETCDCTL_API=3
background=()
trap 'kill $(jobs -p) 2>/dev/null || true; wait' EXIT
cargo() { :; }
"#;
/// Background blocks must still be running at the end.
const AFTER: &str = "for process in ${background[@]+\"${background[@]}\"}; do kill -0 $process; done\n";

/// For each kind of runnable block: its opening and closing markers, and the shell code to put before and
/// after it.
const BLOCKS: [(&str, &str, &str, &str); 3] = [
    ("```sh\n", "\n```", "", "\n"),
    ("```sh background\n", "\n```", "{ ", "\n} &\nbackground+=($!)\n"),
    ("<!--sh ", "-->", "", "\n"),
];

/// The start of a block with expected output, from the end of the commands that print it.
const OUTPUT: &str = "\n```text output\n";

/// Returns the root of the repository.
pub fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Returns the Markdown files in `docs`, sorted by name.
pub fn manual_pages() -> Vec<PathBuf> {
    let entries = std::fs::read_dir(root().join("docs")).expect("docs is a directory");
    let mut pages: Vec<_> = entries.map(|entry| entry.expect("docs is readable").path()).collect();
    pages.retain(|page| page.extension().is_some_and(|extension| extension == "md"));
    pages.sort();
    pages
}

/// Returns a page's script, and the number of blocks in it that readers see.
fn script(page: &str) -> (String, usize) {
    let (mut script, mut shown, mut rest) = (String::new(), 0, page);
    loop {
        let next =
            BLOCKS.iter().filter_map(|block| Some((rest.find(&format!("\n{}", block.0))?, block))).min();
        let Some((at, (open, close, before, after))) = next else { return (script, shown) };
        let (text, remainder) = rest[at + 1 + open.len()..].split_once(close).expect("a block ends");
        script += &match remainder.strip_prefix(OUTPUT) {
            Some(output) => {
                let (output, _) = output.split_once("\n```").expect("a block ends");
                format!("{{ {text}\n}} >.output\ndiff -u - .output >&2 <<'OUTPUT'\n{output}\nOUTPUT\n")
            }
            None => format!("{before}{text}{after}"),
        };
        shown += usize::from(open.starts_with('`'));
        rest = remainder;
    }
}

/// Runs a page, and returns the number of blocks in it that readers see.
pub fn run(page: &Path) -> usize {
    let text = fs::read_to_string(page).unwrap();
    let (script, shown) = script(&text);
    let compared = script.matches("<<'OUTPUT'").count();
    assert_eq!(compared, text.matches(OUTPUT).count(), "{}: an output follows no commands", page.display());
    if shown == 0 {
        return 0;
    }
    let directory = tempfile::tempdir().unwrap();
    // The README runs the binaries from the build directory, and the manual runs them from the PATH.
    let bin = directory.path().join("target/debug");
    fs::create_dir_all(&bin).unwrap();
    symlink(programs::cairn().unwrap(), bin.join("cairn")).unwrap();
    symlink(programs::cairnctl().unwrap(), bin.join("cairnctl")).unwrap();
    let path = format!("{}:{}", bin.display(), std::env::var("PATH").unwrap());
    let (mut shell, network) = if page.ends_with(LAB_PAGE) {
        symlink(programs::lab().unwrap(), bin.join("cairn-lab")).unwrap();
        (programs::command("env"), "")
    } else {
        let mut unshare = programs::command("unshare");
        unshare.args(["--map-root-user", "--net", "--pid", "--fork", "--kill-child", "timeout", SECONDS_MAX]);
        (unshare, NETWORK)
    };
    shell.args(["bash", "-exuo", "pipefail", "-c", &format!("{network}{BEFORE}{script}{AFTER}")]);
    let finished =
        programs::run(shell.env("PATH", path).env("CHECKOUT", root()).current_dir(&directory)).unwrap();
    let trace: Vec<&str> = finished.stderr.lines().collect();
    let tail = trace[trace.len().saturating_sub(60)..].join("\n");
    assert!(finished.success(), "{}: exit code {:?}\n{tail}", page.display(), finished.code);
    shown
}
