//! Runs the commands of the README and of the operators' pages as they are written there.
//!
//! A page is one script, in a folder and a network of its own, in which every address of 10.0.0.0/8 is this machine.
//! Blocks marked `sh` run one after the other. One marked `sh background` has a terminal of its own and stays. What
//! stands in `<!--sh ... -->` is not shown to readers: it makes what the page takes for granted, or waits.
//!
//! `cargo` is a function that looks at the packages it is given, because the programs are built already.

#![allow(clippy::unwrap_used, reason = "the whole program is a test")]

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use cairn_e2e::process::{Side, cairnctl};

/// What a page may take; its loops wait for servers without a limit of their own.
const SECONDS_MAX: &str = "120";
const BEFORE: &str = r#"
ip link set lo up
ip route add local 10.0.0.0/8 dev lo
export ETCDCTL_API=3
stays=()
trap 'kill $(jobs -p) 2>/dev/null || true; wait' EXIT
cargo() {
  local package
  for package in $(grep -o -e '-p [a-z-]*' <<<"$*" | cut -d ' ' -f 2); do
    grep -q "^name = \"$package\"$" "$SOURCE"/*/Cargo.toml || { echo "no package is called $package"; return 1; }
  done
}
"#;
/// What has a terminal of its own must not have ended.
const AFTER: &str = "for process in ${stays[@]+\"${stays[@]}\"}; do kill -0 $process; done\n";

/// How the parts of a page that are run begin and end, and what is put around each.
const BLOCKS: [(&str, &str, &str, &str); 3] = [
    ("```sh\n", "\n```", "", "\n"),
    ("```sh background\n", "\n```", "{ ", "\n} &\nstays+=($!)\n"),
    ("<!--sh ", "-->", "", "\n"),
];

/// The parts of a page that are run, in order, and how many of them readers see.
fn script(page: &str) -> (String, usize) {
    let (mut script, mut shown, mut rest) = (String::new(), 0, page);
    loop {
        let next =
            BLOCKS.iter().filter_map(|block| Some((rest.find(&format!("\n{}", block.0))?, block))).min();
        let Some((at, (open, close, before, after))) = next else { return (script, shown) };
        let (text, behind) = rest[at + 1 + open.len()..].split_once(close).expect("a block ends");
        script += &format!("{before}{text}{after}");
        shown += usize::from(open.starts_with('`'));
        rest = behind;
    }
}

fn run(page: &Path) -> usize {
    let (script, shown) = script(&fs::read_to_string(page).unwrap());
    if shown == 0 {
        return 0;
    }
    let place = tempfile::tempdir().unwrap();
    // The README names the programs where they are built, the manual as they are installed.
    let programs = place.path().join("target/release");
    fs::create_dir_all(&programs).unwrap();
    for binary in [Side::Ours.binary(), cairnctl()] {
        let binary = fs::canonicalize(binary).unwrap();
        symlink(&binary, programs.join(binary.file_name().unwrap())).unwrap();
    }
    let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap());
    let mut shell = Command::new("unshare");
    shell.args(["--map-root-user", "--net", "--pid", "--fork", "--kill-child", "timeout", SECONDS_MAX]);
    shell.args(["bash", "-exuo", "pipefail", "-c", &format!("{BEFORE}{script}{AFTER}")]);
    shell.env("PATH", path).env("SOURCE", root()).current_dir(&place).stdin(Stdio::null());
    let output = shell.output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    let end: Vec<&str> = said.lines().rev().take(60).collect();
    let end: Vec<&str> = end.into_iter().rev().collect();
    assert!(output.status.success(), "{}: {}\n{}", page.display(), output.status, end.join("\n"));
    shown
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

#[test]
fn every_command_of_the_manual_works() {
    let mut pages: Vec<_> =
        fs::read_dir(root().join("docs")).unwrap().map(|entry| entry.unwrap().path()).collect();
    pages.retain(|page| page.extension().is_some_and(|extension| extension == "md"));
    pages.sort();
    let run = pages.iter().filter(|page| run(page) > 0).count();
    assert!(run >= 9, "only {run} pages have commands");
}

#[test]
fn every_command_of_the_readme_works() {
    assert!(run(&root().join("README.md")) >= 4);
}

/// A block without a mark would be left out without anybody noticing.
#[test]
fn every_block_says_what_it_is() {
    let mut pages: Vec<_> =
        fs::read_dir(root().join("docs")).unwrap().map(|entry| entry.unwrap().path()).collect();
    pages.push(root().join("README.md"));
    for page in pages.into_iter().filter(|page| page.extension().is_some_and(|extension| extension == "md")) {
        let text = fs::read_to_string(&page).unwrap();
        let fences: Vec<&str> = text.lines().filter(|line| line.starts_with("```")).collect();
        for opening in fences.iter().step_by(2) {
            assert!(
                ["```sh", "```sh background", "```yaml"].contains(opening),
                "{}: {opening}",
                page.display()
            );
        }
    }
}
