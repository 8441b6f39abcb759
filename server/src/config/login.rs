//! The file that `--shadow-login-file` names.

use std::path::Path;

/// Returns the user and the password in `--shadow-login-file`.
pub(crate) fn read_login(path: &Path) -> Result<(String, String), String> {
    let failed = |why: &dyn std::fmt::Display| format!("--shadow-login-file {}: {why}", path.display());
    let text = cairn_client::text::read(path).map_err(|error| failed(&error))?;
    let login = text.lines().find(|line| !line.trim().is_empty()).and_then(|line| line.split_once(':'));
    let (name, password) = login.ok_or_else(|| failed(&"expected one line with USER:PASSWORD"))?;
    Ok((name.trim().to_owned(), password.to_owned()))
}
