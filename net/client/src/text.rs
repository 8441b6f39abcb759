//! Decodes the text files that people write: settings, keys, credentials and certificates.

use std::borrow::Cow;
use std::io;
use std::path::Path;

/// Decodes UTF-8, or the encoding that a byte order mark names. Also returns whether invalid bytes were replaced, which
/// is harmless in a comment.
pub fn decode(bytes: &[u8]) -> (Cow<'_, str>, bool) {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    (text, is_malformed)
}

/// Reads a file in which every character counts.
///
/// # Errors
/// The file cannot be read, or has invalid bytes.
pub fn read(path: impl AsRef<Path>) -> io::Result<String> {
    match decode(&std::fs::read(path)?) {
        (text, false) => Ok(text.into_owned()),
        (_, true) => Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "the file is not valid UTF-8: save the file as UTF-8",
        )),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_byte_order_mark_selects_the_encoding() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |bytes: &[u8]| std::fs::write(&file, bytes).and_then(|()| super::read(&file));
        let text = "name: \u{e4}\u{1f600}\r\n";
        let marked = format!("\u{feff}{text}");
        let wide = |order: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(order).collect::<Vec<u8>>();
        for bytes in [text.into(), marked.clone().into(), wide(u16::to_le_bytes), wide(u16::to_be_bytes)] {
            assert_eq!(read(&bytes).unwrap(), text);
        }
        assert_eq!(read(b"").unwrap(), "");
        for bytes in [&b"name: \xe4"[..], &wide(u16::to_le_bytes)[..5]] {
            assert!(read(bytes).unwrap_err().to_string().contains("not valid UTF-8"));
        }
    }
}
