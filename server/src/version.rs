//! The version numbers that clients and operators see.
//!
//! Clients read [`API_VERSION`] from `/version` and `Status.version` to decide which of etcd's APIs they may
//! use. Cairn's own release number is separate, and has no effect on compatibility between members.

/// The etcd release whose client contract this server implements.
pub const API_VERSION: &str = "3.7.1";

/// The cluster version that follows from `API_VERSION`: the patch number is always zero.
pub const CLUSTER_VERSION: &str = "3.7.0";

/// Cairn's own release number.
pub const CAIRN_VERSION: &str = env!("CARGO_PKG_VERSION");

/// The commit that this binary was built from: the build's `CAIRN_COMMIT` variable, else the abbreviated hash of
/// git's `HEAD`, else `unknown`.
pub const COMMIT: &str = env!("CAIRN_BUILD_COMMIT");

/// Returns the machine architecture under its Go name, which etcd and its tools use.
pub fn arch() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "x86" => "386",
        "powerpc64" if cfg!(target_endian = "little") => "ppc64le",
        other => other,
    }
}

/// Returns the output of `--version`: etcd's four lines, which scripts parse, followed by Cairn's version.
pub fn banner() -> String {
    format!(
        "etcd Version: {API_VERSION}\nGit SHA: {COMMIT}\nGo Version: none (Cairn is written in Rust)\n\
         Go OS/Arch: {}/{}\nCairn Version: {CAIRN_VERSION}\n",
        std::env::consts::OS,
        arch()
    )
}

/// Writes the versions and the commit to the log. Called once at start-up.
pub(crate) fn log() {
    tracing::info!(
        "cairn-version" = CAIRN_VERSION,
        "git-sha" = COMMIT,
        "etcd-version" = API_VERSION,
        "starting Cairn"
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn banner_has_etcd_lines_then_ours() {
        let text = banner();
        let keys: Vec<&str> = text.lines().map(|l| l.split(": ").next().expect("a key")).collect();
        assert_eq!(keys, ["etcd Version", "Git SHA", "Go Version", "Go OS/Arch", "Cairn Version"]);
        assert!(text.starts_with("etcd Version: 3.7.1\n"));
        assert!(text.contains(&format!("\nGit SHA: {COMMIT}\n")));
    }

    #[test]
    fn cluster_version_is_the_api_line() {
        let line = API_VERSION.rsplit_once('.').expect("three numbers").0;
        assert_eq!(CLUSTER_VERSION, format!("{line}.0"));
    }
}
