//! Which clients `cairnctl` is compared with, and which differences between them do not count.
//!
//! By default, the reference is the `etcdctl` on the `PATH`. `CAIRN_TRANSCRIPT_TOOLS` and `CAIRN_TRANSCRIPT_RELEASED`
//! replace it with other releases, each called in `CAIRN_TRANSCRIPT_STYLES` styles.

use std::env;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use cairn_harness::diff;
use regex::Regex;

use crate::clients::{Client, Flags, Style};
use crate::ctl::cairnctl_as;
use crate::script::{Script, Step};

const TOOLS: &str = "CAIRN_TRANSCRIPT_TOOLS";
const RELEASED: &str = "CAIRN_TRANSCRIPT_RELEASED";

/// The wrong results of `cairnctl` 0.1.1, each as the script and a part of the command line.
const CORRECTED: [(&str, &str); 5] = [
    ALARM_IGNORED,
    // Surplus arguments were rejected.
    ("watch_interactive", "watch a b c d"),
    // The value of a flag before the command was taken for the command.
    ("", "--consistency s get a"),
    ("", "--sort-by get get a"),
    ("", "--limit 1 -wjson get a"),
];
/// The script with the other corrected faults, which `cairnctl` 0.1.1 cannot complete.
const CORRECTED_SCRIPT: &str = "corrected_faults";
/// A member with an alarm was reported as healthy. etcdctl 3.4 has this fault too.
const ALARM_IGNORED: (&str, &str) = ("alarm_no_space", "endpoint health");
/// etcdctl leaves the lease of a released lock to expire, whereas `cairnctl` revokes it.
const LEASE_REVOKED: (&str, &str) = ("lock", "lease list");
/// etcdctl crashes on a comparison of leases, so it has made one write fewer than `cairnctl`.
const LEASE_COMPARED: (&str, &str) = ("txn_compares", "get result -w fields");

/// The log messages that the compatibility modes reproduce. Other log lines come from Go libraries.
const MESSAGES: [&str; 8] = [
    "unrecognized environment variable",
    "conflicting environment variable",
    "restoring snapshot",
    "restored snapshot",
    "finished defragmenting directory",
    "storage version up-to-date",
    "forcefully set storage version",
    "\"saved\"",
];

static LOG_LINE: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r#"^err\| (\{"level":|\d{4}-\d\d-\d\dT\S+\t)"#).expect("valid"));
static VARIABLE: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r#""environment-variable":"[^"]*""#).expect("valid"));
/// The timestamp at the start of etcdctl 3.4's log lines.
static TIME: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"^err\| (\d+/\d+/\d+ [\d:.]+ |\d{4}-\d\d-\d\d [\d:.]+ [A-Z] \| )").expect("valid")
});

/// A reference client, and the `cairnctl` that must behave like it.
#[derive(Clone, Debug)]
pub struct Pair {
    /// The reference.
    pub theirs: Client,
    /// The client under test.
    pub ours: Client,
    /// Whether the reference is a released `cairnctl`.
    pub is_released: bool,
}

/// Returns whether a variable selects other references than the `etcdctl` on the `PATH`.
pub fn is_selected() -> bool {
    [TOOLS, RELEASED].iter().any(|name| env::var_os(name).is_some())
}

/// Returns the releases of etcd's tools that `CAIRN_TRANSCRIPT_TOOLS` names.
pub fn tools() -> Vec<Client> {
    env::var_os(TOOLS)
        .iter()
        .flat_map(env::split_paths)
        .map(|directory| Client::in_directory(&directory))
        .collect()
}

/// Returns the pairs to compare.
pub fn pairs() -> Vec<Pair> {
    if !is_selected() {
        return vec![Pair { theirs: Client::installed(), ours: Client::cairnctl(None), is_released: false }];
    }
    let mut references: Vec<_> = tools().into_iter().map(|tools| (tools, false)).collect();
    references.extend(env::var_os(RELEASED).map(|binary| (released(binary.as_ref()), true)));
    let styles =
        env::var("CAIRN_TRANSCRIPT_STYLES").map_or(2, |count| count.parse().expect("a number of styles"));
    let pairs = references.into_iter().flat_map(|(theirs, is_released)| {
        let ours = Client::cairnctl((!is_released).then_some(theirs.minor));
        let pair = move |mut style: Style| {
            // On a terminal, 0.1.1 splits errors with colours. It also rejects a command's flags before its name.
            style.terminal &= !is_released;
            if is_released && style.flags == Flags::Before {
                style.flags = Flags::AsWritten;
            }
            Pair { theirs: theirs.with(style), ours: ours.with(style), is_released }
        };
        Style::all().into_iter().take(styles).map(pair)
    });
    pairs.collect()
}

/// Returns a released `cairnctl` under the name `etcdctl`.
fn released(binary: &Path) -> Client {
    static LINK: std::sync::OnceLock<PathBuf> = std::sync::OnceLock::new();
    let link = LINK.get_or_init(|| {
        let link = cairnctl_as("etcdctl").with_file_name("released").join("etcdctl");
        std::fs::create_dir_all(link.with_file_name("")).expect("the target directory is writable");
        // The link of an earlier run may lead to another binary.
        let _ = std::fs::remove_file(&link);
        let binary = binary.canonicalize().expect("the released binary exists");
        std::os::unix::fs::symlink(binary, &link).expect("the target directory is writable");
        link
    });
    Client { etcdctl: link.clone(), ..Client::cairnctl(None) }
}

impl Pair {
    /// Returns whether the reference can run a script.
    pub fn can_run(&self, script: &Script) -> bool {
        // Without `ETCDCTL_API`, 0.1.1 took `member add` and `member update` for v2 commands.
        let has_peer_urls =
            |step: &Step| matches!(step, Step::Ctl(command) if command.line.contains("--peer-urls"));
        let is_misread = !self.theirs.style.api && script.steps.iter().any(has_peer_urls);
        self.theirs.minor >= script.since
            && !(self.is_released && (is_misread || script.name == CORRECTED_SCRIPT))
    }

    /// Returns the diff of one step's outcomes, unless they are equivalent.
    pub fn difference(&self, script: &str, step: &str, theirs: &str, ours: &str) -> Option<String> {
        let known: &[_] = match (self.is_released, self.theirs.minor) {
            (true, _) => &CORRECTED,
            (false, 4) => &[ALARM_IGNORED, LEASE_REVOKED, LEASE_COMPARED],
            (false, _) => &[LEASE_REVOKED, LEASE_COMPARED],
        };
        let is_known = known.iter().any(|(name, part)| *name == script && step.contains(part));
        let is_rejected = self.is_released && theirs.contains("err| Error: unknown flag: ");
        // etcdctl crashes on a few command lines.
        if is_known || is_rejected || theirs.contains("err| panic: ") {
            return None;
        }
        let [theirs, ours] = [theirs, ours].map(|outcome| comparable(&self.ours, outcome));
        (theirs != ours).then(|| format!("$ {step}\n{}", diff(&theirs, &ours)))
    }

    /// Describes the pair in a failure.
    pub fn describe(&self) -> String {
        format!("- {}, + cairnctl, {:?}", self.theirs.etcdctl.display(), self.ours.style)
    }
}

/// Removes from an outcome what `ours` need not reproduce.
pub fn comparable(ours: &Client, outcome: &str) -> String {
    // Only the help of 3.4 has the same wording. Another test checks what the help of each release lists.
    let has_help = |stream: &str| {
        ours.minor > 4
            && ["NAME:\n", "Usage:\n"].iter().any(|title| outcome.contains(&format!("{stream}| {title}")))
    };
    let mut lines = Vec::new();
    for line in outcome.lines() {
        let stream = line.get(..3).unwrap_or_default();
        if LOG_LINE.is_match(line) {
            // cairnctl finds all wrong arguments before it warns about variables; etcdctl finds some afterwards.
            let is_compared = ours.compat && !outcome.ends_with("exit 128\n");
            let message = MESSAGES.iter().find(|message| is_compared && line.contains(**message));
            let variable = VARIABLE.find(line).map_or("", |found| found.as_str());
            lines.extend(message.map(|message| format!("log| {message} {variable}").trim_end().to_owned()));
        } else if has_help(stream) && !line.starts_with("err| Error: ") {
            lines.push(format!("{stream}| <help>"));
            lines.dedup();
        // cairnctl's reason for a failed connection, and etcdctl's complaint that its input is no terminal.
        } else if !["err| cannot connect to ", "err| stty: "].iter().any(|prefix| line.starts_with(prefix)) {
            // Go's protobuf library varies the spaces in this text from build to build.
            lines.push(TIME.replace(line, "err| ").replace("  alarm:", " alarm:").replace('\0', "<nul>"));
        }
    }
    lines.join("\n") + "\n"
}
