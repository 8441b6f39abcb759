//! Finds binaries and runs commands.
//!
//! `cairn` and `cairnctl` come from the profile directory of the running executable, such as `target/debug`. Cargo
//! does not rebuild another package's binaries for a test, so when it runs under cargo the harness does that itself,
//! once per process. External programs come from the `PATH`; a missing program is an error that names it.

use std::env;
use std::ffi::OsStr;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::LazyLock;

use crate::error::Context as _;
use crate::{Error, Result};

/// Prefixes of the variables that configure servers and clients. Child processes must not inherit them from the user.
const CONFIGURATION_PREFIXES: [&str; 3] = ["ETCD", "CAIRN_", "CAIRNCTL_"];

/// Prefixes of the variables that cargo sets for the program it runs. Build scripts watch some of them, so a nested
/// build that inherited them would recompile dependencies.
const CARGO_RUN_PREFIXES: [&str; 4] = ["CARGO_PKG_", "CARGO_MANIFEST_", "CARGO_BIN_", "OUT_DIR"];

/// Returns the server under test: `CAIRN_BIN` if it is set, otherwise the workspace's `cairn`.
///
/// # Errors
/// The binary does not exist or cannot be built.
pub fn cairn() -> Result<PathBuf> {
    match env::var_os("CAIRN_BIN") {
        Some(path) => {
            let path = std::path::absolute(path).context("CAIRN_BIN")?;
            existing(path, "check CAIRN_BIN")
        }
        None => workspace_binary("cairn"),
    }
}

/// Returns the workspace's `cairnctl`.
///
/// # Errors
/// The binary does not exist or cannot be built.
pub fn cairnctl() -> Result<PathBuf> {
    workspace_binary("cairnctl")
}

/// Returns the workspace's `cairn-guest`, which only the simulation of whole servers needs.
///
/// # Errors
/// The binary does not exist or cannot be built.
pub fn guest() -> Result<PathBuf> {
    static DIRECTORY: LazyLock<Result<PathBuf>> =
        LazyLock::new(|| build(&["cairn", "cairnctl", "cairn-guest"]));
    built(&DIRECTORY.clone()?, "cairn-guest")
}

/// Returns the workspace's `cairn-lab`, with a current `cairn` next to it.
///
/// # Errors
/// The binary does not exist or cannot be built.
pub fn lab() -> Result<PathBuf> {
    static DIRECTORY: LazyLock<Result<PathBuf>> =
        LazyLock::new(|| build(&["cairn", "cairnctl", "cairn-lab"]));
    built(&DIRECTORY.clone()?, "cairn-lab")
}

/// Returns a symlink to `cairnctl` with another name, such as `etcdctl`, which makes it behave like that program.
///
/// # Errors
/// As [`cairnctl`], or the link cannot be created.
pub fn cairnctl_as(name: &str) -> Result<PathBuf> {
    let directory = cairnctl()?.with_file_name("cairnctl-named");
    std::fs::create_dir_all(&directory).context(directory.display())?;
    let link = directory.join(name);
    // Another test may have created the link already.
    let _ = std::os::unix::fs::symlink("../cairnctl", &link);
    existing(link, "the symlink could not be created")
}

/// Returns the `etcd` on the `PATH`.
///
/// # Errors
/// As [`find`].
pub fn etcd() -> Result<PathBuf> {
    find("etcd")
}

/// Returns the `etcdctl` on the `PATH`.
///
/// # Errors
/// As [`find`].
pub fn etcdctl() -> Result<PathBuf> {
    find("etcdctl")
}

/// Searches the `PATH` for a program.
///
/// # Errors
/// The program is not installed.
pub fn find(name: &str) -> Result<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    let found = env::split_paths(&path).map(|directory| directory.join(name)).find(|file| file.is_file());
    found.ok_or_else(|| Error::new(format!("`{name}` is required, but it is not on the PATH")))
}

/// Creates a command that has no standard input and inherits no `ETCD*`, `CAIRN_*` or `CAIRNCTL_*` variable.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    remove_variables(&mut command, &CONFIGURATION_PREFIXES);
    command.stdin(Stdio::null());
    command
}

/// How a command ended and what it printed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finished {
    /// The exit code, or `None` if a signal ended the command.
    pub code: Option<i32>,
    /// The standard output.
    pub stdout: String,
    /// The standard error.
    pub stderr: String,
}

impl Finished {
    /// Returns whether the exit code is 0.
    pub fn success(&self) -> bool {
        self.code == Some(0)
    }

    /// Returns the standard output followed by the standard error.
    pub fn text(&self) -> String {
        format!("{}{}", self.stdout, self.stderr)
    }

    /// Returns the standard output if the command succeeded.
    ///
    /// # Errors
    /// The standard error of a command that failed.
    pub fn into_result(self) -> std::result::Result<String, String> {
        if self.success() { Ok(self.stdout) } else { Err(self.stderr) }
    }
}

impl From<Output> for Finished {
    fn from(output: Output) -> Self {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Self { code: output.status.code(), stdout: text(&output.stdout), stderr: text(&output.stderr) }
    }
}

/// Runs a command to completion, whatever its exit code.
///
/// # Errors
/// The command cannot be started.
pub fn run(command: &mut Command) -> Result<Finished> {
    command.output().map(Finished::from).context(cannot_start(command))
}

/// Like [`run`], and writes `input` to the command's standard input.
///
/// # Errors
/// The command cannot be started.
pub fn run_with_input(command: &mut Command, input: impl AsRef<[u8]>) -> Result<Finished> {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().context(cannot_start(command))?;
    let (mut stdin, input) = (child.stdin.take().expect("the input is piped"), input.as_ref());
    std::thread::scope(|scope| {
        // The write fails if the command exits without reading its input, which is not an error.
        scope.spawn(move || stdin.write_all(input));
        child.wait_with_output().map(Finished::from).context(format_args!("{command:?}"))
    })
}

/// Runs a command that must succeed, and returns its standard output.
///
/// # Errors
/// The command cannot be started or fails. The message includes its output.
pub fn output(command: &mut Command) -> Result<String> {
    let finished = run(command)?;
    if !finished.success() {
        let words: Vec<_> = std::iter::once(command.get_program()).chain(command.get_args()).collect();
        return Err(Error::new(format!("{words:?} exited with {:?}", finished.code)).with(finished.text()));
    }
    Ok(finished.stdout)
}

pub(crate) fn cannot_start(command: &Command) -> String {
    format!("cannot start `{}`", command.get_program().display())
}

fn remove_variables(command: &mut Command, prefixes: &[&str]) {
    for (name, _) in env::vars_os() {
        if prefixes.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            command.env_remove(name);
        }
    }
}

fn existing(path: PathBuf, advice: &str) -> Result<PathBuf> {
    if path.is_file() { Ok(path) } else { Err(Error::new(format!("{} not found: {advice}", path.display()))) }
}

fn workspace_binary(name: &str) -> Result<PathBuf> {
    static DIRECTORY: LazyLock<Result<PathBuf>> = LazyLock::new(|| build(&["cairn", "cairnctl"]));
    built(&DIRECTORY.clone()?, name)
}

fn built(directory: &Path, name: &str) -> Result<PathBuf> {
    existing(directory.join(name), "build it with `cargo build --workspace`, in the same profile")
}

/// Brings binaries up to date if this process runs under cargo, and returns their directory.
fn build(names: &[&str]) -> Result<PathBuf> {
    let executable = env::current_exe().context("cannot locate the running executable")?;
    let directory = profile_directory(&executable);
    if let (Some(cargo), Some(package)) = (env::var_os("CARGO"), env::var_os("CARGO_MANIFEST_DIR")) {
        let targets = names.iter().map(|name| format!("--bin={name}"));
        output(build_command(&cargo, directory).args(targets).current_dir(package))?;
    }
    Ok(directory.to_owned())
}

/// Returns the directory that holds the binaries. Cargo puts a test executable below it, into `build/PACKAGE/HASH/out`.
fn profile_directory(executable: &Path) -> &Path {
    let is_test = executable.parent().is_some_and(|directory| directory.ends_with("out"))
        && executable.ancestors().nth(4).is_some_and(|directory| directory.ends_with("build"));
    executable.ancestors().nth(if is_test { 5 } else { 1 }).unwrap_or(executable)
}

/// Returns the command that builds binaries into `directory`. With `--workspace`, the dependencies have the features of a
/// plain `cargo build`, whichever package is being tested.
fn build_command(cargo: &OsStr, directory: &Path) -> Command {
    let name = directory.file_name().unwrap_or_default();
    // The profiles `dev` and `test` share a directory.
    let profile = if name == "debug" { OsStr::new("test") } else { name };
    let mut command = Command::new(cargo);
    remove_variables(&mut command, &CARGO_RUN_PREFIXES);
    command.args(["build", "--workspace"]);
    command.arg("--profile").arg(profile);
    command.arg("--target-dir").arg(directory.parent().unwrap_or(directory));
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binaries_are_built_with_the_profile_and_target_directory_of_the_running_executable() {
        for (executable, profile) in [
            ("/t/debug/build/package/1/out/test-1", "test"),
            ("/t/release/build/package/1/out/test-1", "release"),
            ("/t/release/tool", "release"),
        ] {
            let command = build_command(OsStr::new("cargo"), profile_directory(Path::new(executable)));
            let args: Vec<_> = command.get_args().collect();
            assert_eq!(args[args.len() - 4..], ["--profile", profile, "--target-dir", "/t"]);
        }
    }

    #[test]
    fn a_missing_program_is_named() {
        let name = "no-such-program";
        assert!(find(name).unwrap_err().to_string().contains(name));
        assert!(run(&mut command(name)).unwrap_err().to_string().contains(name));
    }
}
