//! Reads the bugs from `sim/bugs/*.txt`.

use std::fs;
use std::path::Path;

use super::edit::{Edit, Line, SWITCH};
use crate::tree;

const DIRECTORY: &str = "sim/bugs";

/// A bug that can be injected.
#[derive(Debug)]
pub(crate) struct Bug {
    pub(crate) name: String,
    pub(crate) description: String,
    pub(crate) finder: Finder,
    pub(crate) edits: Vec<Edit>,
}

/// The program that must find a bug.
#[derive(Debug)]
pub(crate) enum Finder {
    /// A method of the simulator's command `find`, and a seed or route that has found the bug before.
    Simulator { method: String, recorded: Option<String> },
    /// The simulation of whole servers. Its seeds change their meaning with the programs, so none is recorded.
    Servers,
    /// A test that passes without the bug, and the arguments of `cargo test` that select it.
    Test { package: String, target: Vec<String>, name: String },
}

impl Finder {
    pub(crate) fn method(&self) -> &str {
        match self {
            Self::Simulator { method, .. } => method,
            Self::Servers => "servers",
            Self::Test { .. } => "test",
        }
    }

    fn parse(text: &str) -> Option<Self> {
        let words: Vec<String> = text.split_whitespace().map(str::to_owned).collect();
        match (words.first()?.as_str(), &words[1..]) {
            (
                method
                @ ("swarm" | "migration" | "archive" | "accidents" | "tenants" | "explore" | "exhaust"),
                recorded @ ([] | [_]),
            ) => Some(Self::Simulator { method: method.to_owned(), recorded: recorded.first().cloned() }),
            ("servers", []) => Some(Self::Servers),
            ("test", [package, target @ .., name]) => {
                Some(Self::Test { package: package.clone(), target: target.to_vec(), name: name.clone() })
            }
            _ => None,
        }
    }
}

/// Returns all bugs, in the order of their files.
pub(crate) fn read(root: &Path) -> Result<Vec<Bug>, String> {
    let entries = fs::read_dir(root.join(DIRECTORY)).map_err(|error| format!("{DIRECTORY}: {error}"))?;
    let mut files: Vec<String> =
        entries.flatten().map(|entry| format!("{DIRECTORY}/{}", entry.file_name().display())).collect();
    files.retain(|file| file.ends_with(".txt"));
    files.sort();
    let mut bugs: Vec<Bug> = Vec::new();
    for file in files {
        for bug in parse(&file, &tree::read(root, &file)?)? {
            if bugs.iter().any(|other| other.name == bug.name) {
                return Err(format!("{file}: another bug is also called {}", bug.name));
            }
            bugs.push(bug);
        }
    }
    Ok(bugs)
}

/// Parses the text of one file.
pub(crate) fn parse(file: &str, text: &str) -> Result<Vec<Bug>, String> {
    let mut lines = (1..).zip(text.lines()).filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
    let mut bugs: Vec<Bug> = Vec::new();
    while let Some((number, line)) = lines.next() {
        let place = format!("{file}:{number}");
        let expected = |what: &str| format!("{place}: expected {what}; see {DIRECTORY}/README.md");
        if let Some(head) = line.strip_prefix("bug ") {
            let (name, description) = head.split_once(": ").ok_or_else(|| expected("a description"))?;
            let finder = lines.next().and_then(|(_, line)| Finder::parse(line.strip_prefix("found by: ")?));
            let finder = finder.ok_or_else(|| expected("\"found by:\" and a method in the next line"))?;
            bugs.push(Bug {
                name: name.to_owned(),
                description: description.to_owned(),
                finder,
                edits: Vec::new(),
            });
            continue;
        }
        let edits = &mut bugs.last_mut().ok_or_else(|| expected("\"bug\""))?.edits;
        if let Some(path) = line.strip_prefix("in ") {
            edits.push(Edit { place, path: path.to_owned(), lines: Vec::new() });
            continue;
        }
        let edit = edits.last_mut().ok_or_else(|| expected("\"in\" and a path"))?;
        edit.lines.push(Line::parse(line).ok_or_else(|| expected("two spaces, \"+ \" or \"- \""))?);
    }
    let is_switch = |line: &Line| matches!(line, Line::Added(text) if text.contains(SWITCH));
    match bugs.iter().find(|bug| !bug.edits.iter().flat_map(|edit| &edit.lines).any(is_switch)) {
        Some(bug) => Err(format!("{file}: {} would always be on, because no edit adds {SWITCH}", bug.name)),
        None => Ok(bugs),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_malformed_file_is_rejected_with_its_line() {
        for (text, wanted) in [
            ("in a.rs", "f:1: expected \"bug\""),
            ("# A\nbug A", "f:2: expected a description"),
            ("bug A: a\nfound by: luck", "f:1: expected \"found by:\""),
            ("bug A: a\nfound by: swarm\n+ $on", "f:3: expected \"in\""),
            ("bug A: a\nfound by: swarm\nin a.rs\na", "f:4: expected two spaces"),
            ("bug A: a\nfound by: swarm\nin a.rs\n- a", "f: A would always be on"),
        ] {
            let error = super::parse("f", text).unwrap_err();
            assert!(error.starts_with(wanted), "{error}");
        }
    }
}
