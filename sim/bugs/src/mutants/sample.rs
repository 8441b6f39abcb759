//! Orders mutants by a hash of the seed and the mutant's name, so that a change to one function does not
//! affect which mutants of other functions are sampled.

use std::fs;
use std::path::{Path, PathBuf};

use super::find::{self, Mutant};
use crate::tree;

const PARTS: &str = include_str!("../../../coverage/parts.txt");
/// The test doubles of the disk and of the database. Only a salvage also uses them, as scratch space.
const DOUBLES: [&str; 2] = ["core/src/backend/mem.rs", "core/src/disk/mem.rs"];

fn hash(seed: u64, name: &str) -> u64 {
    let start = 0xcbf2_9ce4_8422_2325 ^ seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let mixed = name.bytes().fold(start, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3));
    mixed ^ (mixed >> 29)
}

fn sources(directory: &Path, into: &mut Vec<PathBuf>) -> Result<(), String> {
    let entries = fs::read_dir(directory).map_err(|error| format!("{}: {error}", directory.display()))?;
    for entry in entries.flatten() {
        let path = entry.path();
        let name = entry.file_name().to_string_lossy().into_owned();
        if path.is_dir() && name != "tests" {
            sources(&path, into)?;
        } else if name.ends_with(".rs") && !name.ends_with("tests.rs") {
            into.push(path);
        }
    }
    Ok(())
}

/// Returns every mutant of the measured parts, in the sampling order of `seed`.
///
/// # Errors
/// A source file cannot be read or parsed.
pub(crate) fn all(root: &Path, seed: u64) -> Result<Vec<Mutant>, String> {
    let mut files = Vec::new();
    for line in PARTS.lines().filter(|line| !line.starts_with('#')) {
        match line.strip_prefix('-') {
            Some(skipped) => files.retain(|path: &PathBuf| !path.starts_with(root.join(skipped))),
            None => sources(&root.join(line), &mut files)?,
        }
    }
    files.retain(|path| !DOUBLES.iter().any(|double| path.ends_with(double)));
    let mut found = Vec::new();
    for path in files {
        let name = path.strip_prefix(root).unwrap_or(&path).display().to_string();
        let text = tree::read(root, &name)?;
        found.extend(find::mutants(&name, &text).map_err(|error| format!("{name}: {error}"))?);
    }
    found.sort_by_cached_key(|mutant| (hash(seed, &mutant.name), mutant.name.clone()));
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_population_has_no_test_double() {
        let all = all(tree::root(), 1).unwrap();
        let has = |file: &str| all.iter().any(|mutant| mutant.file == file);
        assert!(has("core/src/backend/overlay.rs"));
        for double in DOUBLES {
            assert!(tree::root().join(double).is_file() && !has(double), "{double}");
        }
    }
}
