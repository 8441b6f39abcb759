//! Splits the input lines of `txn` and `watch -i` into words.
//!
//! ASCII whitespace separates words, so a key may contain other spaces. Single quotes preserve their contents, and double quotes also interpret Go's
//! escapes.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;

use crate::error::{CtlError, EXIT_INVALID_INPUT, Outcome};

/// Splits a line into words. As in etcdctl, an unpaired quote is ignored.
///
/// # Errors
/// A word in double quotes has an invalid escape.
pub(crate) fn split(line: &str) -> Outcome<Vec<OsString>> {
    let mut words = Vec::new();
    let mut rest = line.trim_ascii_start();
    while let Some(first) = rest.chars().next() {
        let single = || rest.strip_prefix('\'').and_then(|text| text.split_once('\''));
        let (word, after) = match first {
            '"' => match quoted(rest) {
                Some(quoted) => quoted,
                None if has_closing_quote(&rest[1..]) => {
                    return Err(CtlError::new(EXIT_INVALID_INPUT, "invalid syntax"));
                }
                None => (Vec::new(), &rest[1..]),
            },
            '\'' => match single() {
                Some((word, after)) => (word.as_bytes().to_vec(), after),
                None => (Vec::new(), &rest[1..]),
            },
            _ => {
                let end = rest.find(|next: char| next.is_ascii_whitespace()).unwrap_or(rest.len());
                (rest.as_bytes()[..end].to_vec(), &rest[end..])
            }
        };
        // An unpaired quote is not a word, but an empty pair of quotes is.
        if !word.is_empty() || rest.len() - after.len() > 1 {
            words.push(OsString::from_vec(word));
        }
        rest = after.trim_ascii_start();
    }
    Ok(words)
}

fn has_closing_quote(text: &str) -> bool {
    let mut is_escaped = false;
    text.chars().any(|character| {
        let closes = character == '"' && !is_escaped;
        is_escaped = character == '\\' && !is_escaped;
        closes
    })
}

/// Parses a double-quoted Go string at the start of `input`. Returns its bytes and the remaining input.
pub(crate) fn quoted(input: &str) -> Option<(Vec<u8>, &str)> {
    let mut rest = input.strip_prefix('"')?;
    let mut out = Vec::new();
    loop {
        let character = rest.chars().next()?;
        rest = &rest[character.len_utf8()..];
        match character {
            '"' => return Some((out, rest)),
            '\\' => rest = escaped(rest, &mut out)?,
            other => out.extend_from_slice(other.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
}

/// Parses the escape sequence after a backslash.
fn escaped<'a>(rest: &'a str, out: &mut Vec<u8>) -> Option<&'a str> {
    let escape = rest.chars().next()?;
    let after = &rest[escape.len_utf8()..];
    let number = |text: &'a str, digits: usize, radix| {
        let number =
            u32::from_str_radix(text.get(..digits).filter(|text| !text.starts_with('+'))?, radix).ok()?;
        Some((number, &text[digits..]))
    };
    let simple = match escape {
        'a' => 0x07,
        'b' => 0x08,
        'f' => 0x0c,
        'n' => b'\n',
        'r' => b'\r',
        't' => b'\t',
        'v' => 0x0b,
        '\\' => b'\\',
        '"' => b'"',
        'x' | '0'..='7' => {
            let (byte, after) = if escape == 'x' { number(after, 2, 16)? } else { number(rest, 3, 8)? };
            out.push(u8::try_from(byte).ok()?);
            return Some(after);
        }
        'u' | 'U' => {
            let (code, after) = number(after, if escape == 'u' { 4 } else { 8 }, 16)?;
            out.extend_from_slice(char::from_u32(code)?.encode_utf8(&mut [0; 4]).as_bytes());
            return Some(after);
        }
        _ => return None,
    };
    out.push(simple);
    Some(after)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_group_words() {
        let words = |line| {
            split(line).unwrap().into_iter().map(|word| word.into_string().unwrap()).collect::<Vec<_>>()
        };
        assert_eq!(words(r#"put  a "x y" 'it is' "#), ["put", "a", "x y", "it is"]);
        assert_eq!(words(r#"get "" a"b"#), ["get", "", "a\"b"]);
        assert_eq!(words(r#"get "open"#), ["get", "open"]);
        assert_eq!(words("del a\u{3000}b\t\u{a0}c"), ["del", "a\u{3000}b", "\u{a0}c"]);
    }

    #[test]
    fn an_invalid_escape_is_refused() {
        for line in [r#"del "cache\old version""#, r#"put k "^\d+""#, r#"del "\x+1""#, r#"del "\q \\""#] {
            let error = split(line).unwrap_err();
            assert_eq!((error.code, error.text.as_str()), (3, "invalid syntax"), "{line}");
        }
    }

    #[test]
    fn go_escapes_are_interpreted() {
        let (text, rest) = quoted(r#""\x01\303\251\u00e9\n\"") = 1"#).unwrap();
        assert_eq!((text.as_slice(), rest), (&b"\x01\xc3\xa9\xc3\xa9\n\""[..], ") = 1"));
        assert_eq!(quoted(r#""\q""#), None);
    }
}
