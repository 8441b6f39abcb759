//! Scripts of `etcdctl` commands, as data.
//!
//! A [`Script`] is a list of [`Step`]s and the shape of a cluster. Command lines may contain placeholders,
//! which are filled in when the step runs:
//!
//! - `{EP0}`, `{PEER0}` and `{ID0}`: a member's client URL, peer URL and hexadecimal ID
//! - `{ADDR0}`: a member's client address
//! - `{EPS}`: all client URLs
//! - `{SPARE}` and `{SPARE_EP}`: the peer and client URL of a member that may join later
//! - `{PORT1}` to `{PORT4}`: ports that nothing listens on
//! - `{MIRROR}`: the client URL of a second cluster
//! - `{DIR}`: a temporary directory
//! - every name that an earlier step captured

/// A named list of steps against a cluster of a given shape.
#[derive(Clone, Debug)]
pub struct Script {
    /// The name that a failure reports.
    pub name: &'static str,
    /// The number of members.
    pub members: usize,
    /// Whether a second, single-member cluster runs too.
    pub mirror: bool,
    /// Whether clients reach the first member through a gRPC proxy of the same implementation.
    pub proxied: bool,
    /// The minor version of the oldest `etcdctl` that the script applies to.
    pub since: u32,
    /// Additional flags for every member.
    pub flags: Vec<&'static str>,
    /// The steps, in order.
    pub steps: Vec<Step>,
}

/// Creates a script for a single-member cluster.
pub fn script(name: &'static str, steps: Vec<Step>) -> Script {
    Script { name, members: 1, mirror: false, proxied: false, since: 4, flags: Vec::new(), steps }
}

impl Script {
    /// Sets the number of members.
    pub fn members(mut self, members: usize) -> Script {
        self.members = members;
        self
    }

    /// Adds a second cluster, reachable as `{MIRROR}`.
    pub fn mirror(mut self) -> Script {
        self.mirror = true;
        self
    }

    /// Sends the commands through a gRPC proxy.
    pub fn proxied(mut self) -> Script {
        self.proxied = true;
        self
    }

    /// Limits the script to the tools of etcd 3.`minor` and later.
    pub fn since(mut self, minor: u32) -> Script {
        self.since = minor;
        self
    }

    /// Adds a server flag.
    pub fn flag(mut self, flag: &'static str) -> Script {
        self.flags.push(flag);
        self
    }
}

/// One step of a script.
#[derive(Clone, Debug)]
pub enum Step {
    /// Runs `etcdctl` to completion and records stdout, stderr and the exit code.
    Ctl(Ctl),
    /// Starts `etcdctl` in the background under a name.
    Spawn(String, Ctl),
    /// Waits until a background command has printed this many lines to stdout in total.
    AwaitLines(String, usize),
    /// Writes the value `sync` to a key until a background watcher prints it. These events are not recorded.
    Sync(String, String),
    /// Writes to the stdin of a background command.
    Feed(String, String),
    /// Kills a background command with SIGKILL and records its output. All lines of a watch must have been awaited.
    Stop(String),
    /// Sends SIGINT to a background command, waits for it to exit, and records its output and exit code.
    Interrupt(String),
    /// Waits for a background command to exit, and records its output and exit code.
    AwaitExit(String),
    /// Makes this member the leader.
    Lead(usize),
    /// Kills this member with SIGKILL and restarts it.
    Restart(usize),
    /// Kills this member with SIGKILL and leaves it down.
    Kill(usize),
    /// Starts a new member at `{SPARE}`. If the flag is set, waits until the member is healthy.
    Join(bool),
    /// Waits for this member's process to exit, and records its exit status.
    AwaitMemberExit(usize),
}

/// One `etcdctl` command line and how its output is treated.
#[derive(Clone, Debug, Default)]
pub struct Ctl {
    /// The arguments, which are split by [`split`].
    pub line: String,
    /// The standard input.
    pub stdin: Vec<u8>,
    /// Words of stdout to remember, each as (name, line number, word number).
    pub captures: Vec<(String, usize, usize)>,
    /// Repeats the command until this condition holds or a timeout passes. Only the last run is recorded.
    pub until: Option<Until>,
    /// Sorts the lines of stdout and of stderr.
    pub sorted: bool,
    /// Records consecutive equal lines once, because their number depends on timing.
    pub collapsed: bool,
    /// Records stdout as a decoded protobuf message.
    pub protobuf: bool,
    /// Omits the exit code, because it depends on something that may differ between the servers.
    pub exit_unchecked: bool,
    /// Records nothing. For setup commands whose output may differ.
    pub silent: bool,
    /// Pairs of a regular expression and its replacement, applied to stdout and stderr after the common
    /// normalisation.
    pub replacements: Vec<(&'static str, &'static str)>,
}

impl Ctl {
    pub(crate) fn new(line: &str) -> Self {
        Self { line: line.to_owned(), protobuf: line.contains("-w protobuf"), ..Self::default() }
    }
}

/// The condition that ends the repetition of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Until {
    /// The exit code is 0.
    Success,
    /// The exit code is not 0.
    Failure,
    /// Stdout has exactly this many lines.
    Lines(usize),
    /// Stdout contains this string.
    Contains(&'static str),
}

/// Creates a step that runs a command line.
pub fn ctl(line: &str) -> Step {
    Step::Ctl(Ctl::new(line))
}

/// Creates one step for each command line.
pub fn all(lines: &[&str]) -> Vec<Step> {
    lines.iter().map(|line| ctl(line)).collect()
}

/// Creates a [`Step::Spawn`].
pub fn spawn(name: &str, line: &str) -> Step {
    Step::Spawn(name.to_owned(), Ctl::new(line))
}

/// Creates a [`Step::AwaitLines`].
pub fn await_lines(name: &str, lines: usize) -> Step {
    Step::AwaitLines(name.to_owned(), lines)
}

/// Creates a [`Step::Sync`].
pub fn sync(name: &str, key: &str) -> Step {
    Step::Sync(name.to_owned(), key.to_owned())
}

/// Creates a [`Step::Feed`].
pub fn feed(name: &str, text: &str) -> Step {
    Step::Feed(name.to_owned(), text.to_owned())
}

/// Creates a [`Step::Stop`].
pub fn stop(name: &str) -> Step {
    Step::Stop(name.to_owned())
}

/// Creates a [`Step::Interrupt`].
pub fn interrupt(name: &str) -> Step {
    Step::Interrupt(name.to_owned())
}

/// Creates a [`Step::AwaitExit`].
pub fn await_exit(name: &str) -> Step {
    Step::AwaitExit(name.to_owned())
}

impl Step {
    fn change(mut self, change: impl FnOnce(&mut Ctl)) -> Step {
        match &mut self {
            Step::Ctl(command) | Step::Spawn(_, command) => change(command),
            other => panic!("{other:?} is not a command"),
        }
        self
    }

    /// Sets the command's standard input.
    pub fn stdin(self, text: impl Into<Vec<u8>>) -> Step {
        self.change(|command| command.stdin = text.into())
    }

    /// Remembers a word of stdout under a name. If the word is an ID, later output shows the name instead.
    pub fn capture(self, name: &str, line: usize, word: usize) -> Step {
        self.change(|command| command.captures.push((name.to_owned(), line, word)))
    }

    /// Repeats the command until the condition holds.
    pub fn until(self, until: Until) -> Step {
        self.change(|command| command.until = Some(until))
    }

    /// Ignores the order of the output lines.
    pub fn sorted(self) -> Step {
        self.change(|command| command.sorted = true)
    }

    /// Ignores how often a line repeats.
    pub fn collapsed(self) -> Step {
        self.change(|command| command.collapsed = true)
    }

    /// Ignores the exit code.
    pub fn exit_unchecked(self) -> Step {
        self.change(|command| command.exit_unchecked = true)
    }

    /// Leaves the command out of the transcript.
    pub fn silent(self) -> Step {
        self.change(|command| command.silent = true)
    }

    /// Masks a value that may differ in this step only.
    pub fn replace(self, pattern: &'static str, with: &'static str) -> Step {
        self.change(|command| command.replacements.push((pattern, with)))
    }
}

/// Splits a command line at spaces. Single and double quotes group words; no other character is special.
pub fn split(line: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    for character in line.chars() {
        match (quote, character) {
            (Some(open), _) if open == character => quote = None,
            (Some(_), _) => word.get_or_insert_default().push(character),
            (None, '\'' | '"') => {
                quote = Some(character);
                word.get_or_insert_default();
            }
            (None, ' ') => words.extend(word.take()),
            (None, _) => word.get_or_insert_default().push(character),
        }
    }
    assert!(quote.is_none(), "unbalanced quote in {line:?}");
    words.extend(word);
    words
}

#[cfg(test)]
mod tests {
    #[test]
    fn splits_with_quotes_and_keeps_empty_words() {
        assert_eq!(super::split("put '' \"a b\" c'd e'"), ["put", "", "a b", "cd e"]);
    }
}
