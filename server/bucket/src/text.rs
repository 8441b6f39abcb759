//! Reads the files with keys and credentials, which people write by hand.

use std::path::Path;

/// Returns the text of a file, with line feeds as its line ends.
pub(crate) fn read(path: &Path) -> Result<String, String> {
    let bytes = std::fs::read(path).map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    Ok(lines(&bytes))
}

/// A comment may be in a legacy encoding, so invalid bytes are left for the parsers to find.
pub(crate) fn lines(bytes: &[u8]) -> String {
    cairn_client::text::decode(bytes).0.replace("\r\n", "\n").replace('\r', "\n")
}
