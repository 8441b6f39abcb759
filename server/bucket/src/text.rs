//! Reads the files with keys and credentials, which people write by hand.

use std::path::Path;

/// Returns the text of a file, without a byte order mark and with line feeds as its line ends.
pub(crate) fn read(path: &Path) -> Result<String, String> {
    let bytes = std::fs::read(path).map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    decode(&bytes)
        .ok_or_else(|| format!("{} is encoded in UTF-16 or UTF-32; save it as UTF-8", path.display()))
}

/// A comment may be in a legacy encoding, so invalid bytes are left for the parsers to find.
pub(crate) fn decode(bytes: &[u8]) -> Option<String> {
    if let [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0, _, 0 | 0xfe, ..] | [_, 0, _, 0, ..] = bytes {
        return None;
    }
    let text = String::from_utf8_lossy(bytes);
    Some(text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n"))
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_wide_encoding_is_named() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for text in ["\u{feff}a = b", "a = b"] {
            for order in [u16::to_le_bytes, u16::to_be_bytes] {
                std::fs::write(&file, text.encode_utf16().flat_map(order).collect::<Vec<_>>()).unwrap();
                assert!(super::read(file.path()).unwrap_err().contains("is encoded in UTF-16"));
            }
        }
    }
}
