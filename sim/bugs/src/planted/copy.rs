//! Applies the edits of all bugs to the copy in `target/planted`.

use std::collections::BTreeMap;
use std::path::Path;

use super::catalog::Bug;
use super::edit;
use crate::tree::{self, Edited, NO_WARNINGS, Tree};

const ADVICE: &str = "The edits of these injected bugs no longer fit the source. Change each edit so that it makes the \
    same mistake in the new code, and check it with `cargo planted NAME`. See sim/bugs/README.md.";

/// Brings the copy up to date.
pub(crate) fn write(root: &Path, bugs: &[Bug]) -> Result<Tree, String> {
    Tree::write(root, "planted", patched_files(root, bugs)?)
}

/// Returns the files in which the copy differs from the workspace.
pub(crate) fn patched_files(root: &Path, bugs: &[Bug]) -> Result<Edited, String> {
    let (mut changes, mut errors) = (BTreeMap::new(), Vec::new());
    for (number, bug) in bugs.iter().enumerate() {
        let switch = format!("cairn_core::planted::on({number})");
        for edit in &bug.edits {
            let source = tree::read(root, &edit.path).map_err(|error| format!("{}: {error}", edit.place));
            match source.and_then(|source| Ok((edit.locate(&source, &switch)?, source))) {
                Ok((splices, source)) => {
                    changes.entry(edit.path.as_str()).or_insert((source, Vec::new())).1.extend(splices);
                }
                Err(error) => errors.push(format!("{error} ({})", bug.name)),
            }
        }
    }
    let mut files = Edited::new();
    for (path, (source, splices)) in changes {
        match edit::apply(&source, splices) {
            Ok(text) => drop(files.insert(path.to_owned(), format!("{NO_WARNINGS}{text}"))),
            Err(error) => errors.push(error),
        }
    }
    if !errors.is_empty() {
        return Err(format!("{}\n{ADVICE}", errors.join("\n")));
    }
    let names: Vec<&str> = bugs.iter().map(|bug| bug.name.as_str()).collect();
    let switch = include_str!("../../switch.rs.in");
    let switch = format!("{switch}\n/// All bugs.\npub const NAMES: &[&str] = &{names:?};\n");
    tree::add_switch(root, &mut files, "planted", switch)?;
    let access = "pub use cairn_core::planted::{NAMES, plant};\n";
    files.insert("sim/src/planted/switch.rs".to_owned(), access.to_owned());
    Ok(files)
}
