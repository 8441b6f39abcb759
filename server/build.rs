//! Determines the commit that the server is built from, for `version::COMMIT`.
//!
//! The variable `CAIRN_COMMIT` takes precedence over git. Without either, the commit is `unknown`.

use std::path::PathBuf;
use std::process::Command;

fn main() {
    println!("cargo:rerun-if-env-changed=CAIRN_COMMIT");
    let commit = std::env::var("CAIRN_COMMIT").ok().filter(|commit| !commit.is_empty());
    let commit = commit.or_else(commit_from_git).unwrap_or_else(|| "unknown".to_owned());
    println!("cargo:rustc-env=CAIRN_BUILD_COMMIT={commit}");
}

/// Returns the abbreviated hash of `HEAD`, and has cargo rerun this script when `HEAD` moves.
fn commit_from_git() -> Option<String> {
    // A source archive may have been unpacked inside an unrelated repository.
    git(&["ls-files", "--error-unmatch", "Cargo.toml"])?;

    // Cargo treats a missing path as always changed, so only existing paths are watched.
    let mut watched = vec![git_path("HEAD")?, git_path("reftable")?];
    if let Some(branch) = git(&["symbolic-ref", "--quiet", "HEAD"]) {
        // A packed branch has no file until its next commit creates one, so its directory is watched instead.
        watched.extend(git_path(&branch)?.ancestors().find(|path| path.exists()).map(PathBuf::from));
    }
    for path in watched.iter().filter(|path| path.exists()) {
        println!("cargo:rerun-if-changed={}", path.display());
    }
    git(&["rev-parse", "--short=7", "HEAD"])
}

/// Resolves a path inside the git directory. In a linked worktree, `HEAD` and the branches are in different places.
fn git_path(name: &str) -> Option<PathBuf> {
    git(&["rev-parse", "--git-path", name]).map(PathBuf::from)
}

/// Runs git and returns its output, or `None` if git is missing or fails.
fn git(args: &[&str]) -> Option<String> {
    let output = Command::new("git").args(args).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}
