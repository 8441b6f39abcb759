//! Parses PEM files.
//!
//! These files are often pasted together by hand, so they may have byte order marks, Windows line ends, indentation, and
//! comments between the blocks, or no line end there.
//!
//! Invariant: a file is read whole or not at all. Go skips a damaged block, which could be the list that revokes a client.

use std::collections::BTreeSet;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use crate::text;

const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
const DASHES: &str = "-----";

/// The blocks of a whole PEM file.
#[derive(Debug)]
pub struct Pem {
    /// The label and the contents of each block. The label of an encrypted block starts with `ENCRYPTED`.
    pub blocks: Vec<(String, Vec<u8>)>,
    /// The first line after the last block that is neither empty nor a comment.
    pub(super) trailing_line: Option<usize>,
}

/// Why a file cannot be read whole. The numbers are those of lines.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PemError {
    /// The file is not text.
    #[error("the file is binary, such as DER or PKCS #12, or has a binary part; convert it to PEM in UTF-8")]
    Binary,
    /// The whole file is in base64, as in a Kubernetes secret.
    #[error("the file is encoded in base64; decode it")]
    Encoded,
    /// The file was copied from a string in JSON.
    #[error("the file has the characters \\n in place of line ends")]
    Escaped,
    /// A block lacks its end, or its contents are not base64.
    #[error("the block at line {0} is cut off or damaged")]
    Damaged(usize),
    /// A marker is incomplete, has no partner, or shares its line with other text.
    #[error(
        "line {0} belongs to a block that is cut off, or whose BEGIN and END are not on lines of their own"
    )]
    Stray(usize),
    /// A block has certificates or lists in a form that is not read.
    #[error("the block at line {0} is a PKCS7 bundle; unpack it with `openssl pkcs7 -print_certs`")]
    Bundle(usize),
}

impl Pem {
    /// Parses a file, which may have no block.
    ///
    /// # Errors
    /// Any part of the file is damaged.
    pub fn parse(bytes: &[u8]) -> Result<Self, PemError> {
        let text = readable(bytes)?;
        let mut pem = Self { blocks: Vec::new(), trailing_line: None };
        let mut lines = lines(&text).peekable();
        while let Some((number, line)) = lines.next() {
            if let Some(label) = label(line, BEGIN) {
                pem.blocks.push(block(number, label, &mut lines)?);
                pem.trailing_line = None;
            } else if !line.starts_with('#') {
                // `openssl s_client` ends its output with a whole line of three dashes.
                let is_cut =
                    lines.peek().is_none() && BEGIN.starts_with(line) && !text.ends_with(['\r', '\n']);
                if is_cut || line.contains(BEGIN.trim_end()) || line.contains(END) {
                    return Err(PemError::Stray(number));
                }
                pem.trailing_line.get_or_insert(number);
            }
        }
        Ok(pem)
    }

    /// Returns the contents of the blocks whose label is wanted.
    pub(super) fn select(&self, is_wanted: impl Fn(&str) -> bool) -> Vec<&[u8]> {
        self.blocks.iter().filter(|(label, _)| is_wanted(label)).map(|(_, der)| der.as_slice()).collect()
    }

    /// Describes a file that lacks the wanted block, for an error message.
    pub(super) fn describe(&self) -> String {
        let labels: BTreeSet<_> = self.blocks.iter().map(|(label, _)| label.as_str()).collect();
        match (labels.is_empty(), self.trailing_line) {
            (true, None) => "the file is empty".to_owned(),
            (true, Some(_)) => "the file has no PEM block".to_owned(),
            (false, _) => format!("the file has only {}", Vec::from_iter(labels).join(", ")),
        }
    }
}

/// Returns the text of a file, unless it has one of the forms that hide blocks.
fn readable(bytes: &[u8]) -> Result<String, PemError> {
    let (decoded, _) = text::decode(bytes);
    // Windows' `copy` appends Ctrl-Z, and some C programs write a string's terminator.
    let text = decoded.strip_suffix(['\x1a', '\0']).unwrap_or(&decoded);
    // ASCII that was appended to UTF-16 decodes as other characters.
    let is_mixed = bytes.windows(BEGIN.len()).any(|part| part == BEGIN.as_bytes())
        && bytes.windows(2).any(|it| it == b"\0-");
    if is_mixed || text.contains(|c: char| c.is_ascii_control() && !c.is_whitespace()) {
        Err(PemError::Binary)
    } else if text.starts_with("LS0tLS1CRUdJ") {
        Err(PemError::Encoded)
    } else if text.contains("-----\\n") {
        Err(PemError::Escaped)
    } else {
        Ok(text.replace("\r\n", "\n"))
    }
}

/// Returns the trimmed lines that are not empty, with their numbers. A line in which two files meet counts as two.
fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    fn parts(line: &str) -> [&str; 2] {
        let is_end = line.trim_start().starts_with(END);
        let end = line.match_indices(DASHES).nth(1).filter(|_| is_end).map(|(at, _)| at + DASHES.len());
        line.split_at(end.unwrap_or(line.len())).into()
    }
    (1..)
        .zip(text.split(['\r', '\n']))
        .flat_map(|(number, line)| {
            line.split('\u{feff}').flat_map(parts).map(move |part| (number, part.trim()))
        })
        .filter(|(_, line)| !line.is_empty())
}

fn label<'a>(line: &'a str, marker: &str) -> Option<&'a str> {
    line.strip_prefix(marker)?.strip_suffix(DASHES).filter(|label| !label.contains(DASHES))
}

/// Reads the rest of the block that begins at line `number`.
fn block<'a>(
    number: usize,
    name: &str,
    lines: impl Iterator<Item = (usize, &'a str)>,
) -> Result<(String, Vec<u8>), PemError> {
    if name == "PKCS7" {
        return Err(PemError::Bundle(number));
    }
    let (mut base64, mut prefix) = (String::new(), "");
    for (_, line) in lines {
        if label(line, END) == Some(name) {
            // The decoder knows only some labels.
            let block = format!("{BEGIN}CERTIFICATE{DASHES}\n{base64}\n{END}CERTIFICATE{DASHES}\n");
            let der =
                CertificateDer::from_pem_slice(block.as_bytes()).map_err(|_| PemError::Damaged(number))?;
            return Ok((format!("{prefix}{name}"), der.to_vec()));
        }
        match line.split_once(':').filter(|_| base64.is_empty()) {
            Some(("Proc-Type", value)) if value.contains("ENCRYPTED") => prefix = "ENCRYPTED ",
            Some(_) => {}
            None if line.contains(DASHES) => break,
            None => base64.push_str(line),
        }
    }
    Err(PemError::Damaged(number))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: &str = "-----BEGIN A-----\nAQID\nBAUG\n-----END A-----\n";
    const SECOND: &str = "-----BEGIN B C-----\nBwg=\n-----END B C-----\n";

    fn wide(text: &str) -> Vec<u8> {
        format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect()
    }

    #[test]
    fn files_are_read_as_people_save_them() {
        let whole = format!("{FIRST}{SECOND}");
        let commented: String = FIRST.lines().map(|line| format!("# {line}\n")).collect();
        for bytes in [
            whole.trim_end().into(),
            whole.replace('\n', "\r\n").into(),
            whole.replace('\n', "\r").into(),
            whole.replace('\n', " \n\n\t").into(),
            format!("\u{feff}{}\u{feff}{SECOND}", FIRST.trim_end()).into(),
            format!("{}{SECOND}\x1a", FIRST.trim_end()).into(),
            format!("{}# next\n{commented}{SECOND}\0", FIRST.trim_end()).into(),
            format!("Bag Attributes\n=====\n{FIRST}---\nsubject=CN = b\n{SECOND}---\n").into(),
            [b"# Z\xfcrich\n", whole.as_bytes()].concat(),
            wide(&whole.replace('\n', "\r\n")),
        ] {
            let blocks = Pem::parse(&bytes).map(|pem| pem.blocks);
            let expected = vec![("A".to_owned(), vec![1, 2, 3, 4, 5, 6]), ("B C".to_owned(), vec![7, 8])];
            assert_eq!(blocks, Ok(expected), "{}", bytes.escape_ascii());
        }
    }

    #[test]
    fn every_cut_within_a_block_is_an_error() {
        let whole = format!("{FIRST}{SECOND}");
        for length in (1..FIRST.len() - 1).chain(FIRST.len() + 1..whole.len() - 1) {
            assert!(Pem::parse(&whole.as_bytes()[..length]).is_err(), "{:?}", &whole[..length]);
        }
    }

    #[test]
    fn damage_beside_a_whole_block_is_an_error() {
        for (bytes, error) in [
            (format!("{}\n{SECOND}", &FIRST[..22]).into(), PemError::Damaged(1)),
            (format!("{SECOND}{}", FIRST.replace('Q', "?")).into(), PemError::Damaged(4)),
            (format!("{}{SECOND}", &FIRST[18..]).into(), PemError::Stray(3)),
            (format!("{FIRST}# note{SECOND}").into(), PemError::Stray(7)),
            (format!("{FIRST}{}", SECOND.replace("B C", "PKCS7")).into(), PemError::Bundle(5)),
            (format!("{FIRST}\0\0\0\0").into(), PemError::Binary),
            ([FIRST.into(), wide(SECOND)].concat(), PemError::Binary),
            ([wide(FIRST), SECOND.into()].concat(), PemError::Binary),
        ] {
            assert_eq!(Pem::parse(&bytes).unwrap_err(), error, "{}", bytes.escape_ascii());
        }
    }

    #[test]
    fn a_header_marks_an_encrypted_block() {
        let text = FIRST.replace("AQID", "Proc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00\n\nAQID");
        assert_eq!(Pem::parse(text.as_bytes()).unwrap().describe(), "the file has only ENCRYPTED A");
    }
}
