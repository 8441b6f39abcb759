//! Keeps the cluster's names, keys and values from controlling a terminal.
//!
//! Invariant: output to a pipe or a file is not changed, because scripts expect etcdctl's bytes.

use std::borrow::Cow;
use std::io::{IsTerminal, stdout};
use std::sync::LazyLock;

use cairn_diagnosis::printable;

static IS_TERMINAL: LazyLock<bool> = LazyLock::new(|| stdout().is_terminal());

/// Returns a name for stdout. At a terminal, it can neither begin a line nor reorder the text around it.
pub(crate) fn name(text: &str) -> Cow<'_, str> {
    if *IS_TERMINAL { printable(text).into() } else { text.into() }
}

/// Like [`name`], for a key.
pub(crate) fn key(bytes: &[u8]) -> Cow<'_, [u8]> {
    if *IS_TERMINAL { map_text(bytes, printable).into() } else { bytes.into() }
}

/// Returns any output for stdout.
pub(crate) fn output(bytes: &[u8]) -> Cow<'_, [u8]> {
    if *IS_TERMINAL { map_text(bytes, lines).into() } else { bytes.into() }
}

/// Returns a message for stderr.
pub(crate) fn message(text: &str) -> Cow<'_, str> {
    if std::io::stderr().is_terminal() { lines(text).into() } else { text.into() }
}

/// Escapes all control characters except tabs, line ends and NUL, which a terminal ignores.
fn lines(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for (at, character) in text.char_indices() {
        if character.is_control()
            && !matches!(character, '\0' | '\t' | '\n')
            && !text[at..].starts_with("\r\n")
        {
            out.extend(character.escape_default());
        } else {
            out.push(character);
        }
    }
    out
}

/// Changes the parts that are UTF-8. A terminal shows the other bytes as replacement characters.
fn map_text(bytes: &[u8], change: fn(&str) -> String) -> Vec<u8> {
    let mut out = Vec::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        out.extend_from_slice(change(chunk.valid()).as_bytes());
        out.extend_from_slice(chunk.invalid());
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_tabs_and_line_ends_keep_their_effect() {
        let text = b"a\tb\r\n\xc3\xa4\xff\n";
        assert_eq!(map_text(text, lines), text);
        assert_eq!(lines("\x1b[2J\rx\u{9b}\x08"), r"\u{1b}[2J\rx\u{9b}\u{8}");
    }
}
