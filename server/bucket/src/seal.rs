//! Compresses and encrypts objects. `docs/internals/formats.md` has the layout.
//!
//! Each object has its own key, derived from a random salt, so the nonce is constant. The checksum tells damage from a
//! wrong key. The checksum and the authentication tag both cover the object's name, so objects cannot be swapped.

use std::path::Path;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce};
use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};
use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use cairn_archive::{Error, Result};

use crate::text;

/// The limit of an object before compression. It exceeds the limit of a member's unarchived entries.
pub(crate) const OBJECT_BYTES_MAX: usize = 1 << 30;
const MAGIC: &[u8] = b"CAIRNARC";
const PLAIN: u8 = 1;
const ENCRYPTED: u8 = 2;
const KEY_BYTES: usize = 32;
const ID_BYTES: usize = 8;
const SALT_BYTES: usize = 32;
/// The room for the header, the tag and the checksum.
const OVERHEAD_BYTES: usize = 80;

/// The keys of an archive. The first one encrypts, and all of them decrypt. Without keys, objects are not encrypted.
#[derive(Default)]
pub(crate) struct Keys(Vec<Key>);

struct Key([u8; KEY_BYTES]);

impl std::fmt::Debug for Keys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} keys", self.0.len())
    }
}

impl Key {
    fn parse(text: &str) -> Option<Self> {
        let digits: Option<Vec<u32>> = text.chars().map(|c| c.to_digit(16)).collect();
        let bytes = match digits.filter(|digits| digits.len() == 2 * KEY_BYTES) {
            Some(digits) => digits.chunks(2).map(|pair| (pair[0] << 4 | pair[1]) as u8).collect(),
            None => STANDARD.decode(text).ok()?,
        };
        bytes.try_into().ok().map(Self)
    }

    fn id(&self) -> [u8; ID_BYTES] {
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.0), b"key id");
        *tag.as_ref().first_chunk().expect("the tag has 32 bytes")
    }

    fn cipher(&self, salt: &[u8]) -> (LessSafeKey, Nonce) {
        let secret = Salt::new(HKDF_SHA256, salt).extract(&self.0);
        let key = secret.expand(&[MAGIC], &AES_256_GCM).expect("HKDF can derive 32 bytes");
        (LessSafeKey::new(key.into()), Nonce::assume_unique_for_key([0; NONCE_LEN]))
    }
}

impl Keys {
    pub(crate) fn read(path: &Path) -> std::result::Result<Self, String> {
        Self::parse(&text::read(path)?).map_err(|defect| {
            format!(
                "each line of {} must be a key of 32 bytes in hexadecimal or base64, but {defect}; `openssl rand -hex 32` \
                 prints one",
                path.display()
            )
        })
    }

    fn parse(text: &str) -> std::result::Result<Self, String> {
        let mut keys = Vec::new();
        for (number, line) in (1..).zip(text.lines()) {
            let line = line.split('#').next().unwrap_or_default().trim();
            if !line.is_empty() {
                keys.push(Key::parse(line).ok_or_else(|| format!("line {number} is not"))?);
            }
        }
        if keys.is_empty() { Err("the file has no key".to_owned()) } else { Ok(Self(keys)) }
    }

    pub(crate) fn seal(&self, name: &str, data: &[u8]) -> Vec<u8> {
        let compressed_max = lz4_flex::block::get_maximum_output_size(data.len());
        let mut out = Vec::with_capacity(compressed_max + OVERHEAD_BYTES);
        out.extend_from_slice(MAGIC);
        out.push(if self.0.is_empty() { PLAIN } else { ENCRYPTED });
        let cipher = self.0.first().map(|key| {
            let mut salt = [0; SALT_BYTES];
            aws_lc_rs::rand::fill(&mut salt).expect("the system provides random bytes");
            out.extend(key.id().iter().chain(&salt));
            key.cipher(&salt)
        });
        let body = out.len();
        out.extend(u32::try_from(data.len()).expect("an object is smaller than 4 GiB").to_le_bytes());
        let block = out.len();
        out.resize(block + compressed_max, 0);
        let compressed =
            lz4_flex::block::compress_into(data, &mut out[block..]).expect("the buffer has the maximum size");
        out.truncate(block + compressed);
        if let Some((key, nonce)) = cipher {
            let tag = key.seal_in_place_separate_tag(nonce, Aad::from(name), &mut out[body..]);
            out.extend_from_slice(tag.expect("an object is within GCM's limit").as_ref());
        }
        out.extend(checksum(name, &out));
        out
    }

    pub(crate) fn open(&self, name: &str, mut sealed: Vec<u8>) -> Result<Vec<u8>> {
        let damaged = || Error::Damaged(name.to_owned(), "it was truncated, altered or renamed".to_owned());
        let locked = |reason: &str| Error::Locked(name.to_owned(), reason.to_owned());
        let (content, sum) = sealed.split_last_chunk_mut().ok_or_else(damaged)?;
        if !content.starts_with(MAGIC) || checksum(name, content) != *sum {
            return Err(damaged());
        }
        let (format, rest) = content[MAGIC.len()..].split_first_mut().ok_or_else(damaged)?;
        let body = match (*format, self.0.is_empty()) {
            (PLAIN, true) => rest,
            // Anyone with access to the bucket could have written such an object.
            (PLAIN, false) => return Err(locked("it is not encrypted, but --archive-key-file is set")),
            (ENCRYPTED, true) => return Err(locked("it is encrypted, so it needs --archive-key-file")),
            (ENCRYPTED, false) => {
                let (header, body) = rest.split_at_mut_checked(ID_BYTES + SALT_BYTES).ok_or_else(damaged)?;
                let key = self.0.iter().find(|key| header.starts_with(&key.id()));
                let key = key
                    .ok_or_else(|| locked("it was encrypted with a key that is not in --archive-key-file"))?;
                let (key, nonce) = key.cipher(&header[ID_BYTES..]);
                key.open_in_place(nonce, Aad::from(name), body).map_err(|_| damaged())?
            }
            _ => return Err(locked("its format needs a later release of Cairn")),
        };
        match lz4_flex::block::uncompressed_size(body) {
            Ok((size, block)) if size <= OBJECT_BYTES_MAX => {
                lz4_flex::block::decompress(block, size).map_err(|_| damaged())
            }
            _ => Err(damaged()),
        }
    }
}

fn checksum(name: &str, content: &[u8]) -> [u8; 4] {
    let mut sum = crc32fast::Hasher::new();
    sum.update(name.as_bytes());
    sum.update(content);
    sum.finalize().to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(bytes: &[u8]) -> Keys {
        Keys(bytes.iter().map(|byte| Key([*byte; KEY_BYTES])).collect())
    }

    #[test]
    fn every_truncation_change_and_renaming_is_damage() {
        let data = b"secret ".repeat(100);
        for keys in [keys(&[]), keys(&[1])] {
            let sealed = keys.seal("a", &data);
            assert!(sealed.len() < data.len() / 4);
            assert_eq!(sealed.windows(6).any(|word| word == b"secret"), keys.0.is_empty());
            assert_eq!(keys.open("a", sealed.clone()).unwrap(), data);
            let is_damaged = |name, bytes| matches!(keys.open(name, bytes), Err(Error::Damaged(..)));
            assert!(is_damaged("b", sealed.clone()));
            for at in 0..sealed.len() {
                let mut altered = sealed.clone();
                altered[at] ^= 1;
                assert!(is_damaged("a", altered) && is_damaged("a", sealed[..at].to_vec()), "{at}");
            }
        }
    }

    #[test]
    fn a_forgery_with_a_correct_checksum_is_rejected() {
        let (keys, sealed) = (keys(&[1]), keys(&[1]).seal("a", b"data"));
        let content = &sealed[..sealed.len() - 4];
        let open = |name, content: &[u8]| keys.open(name, [content, &checksum(name, content)].concat());
        assert!(open("a", content).is_ok() && open("b", content).is_err());
        for at in 0..content.len() {
            let mut altered = content.to_vec();
            altered[at] ^= 3;
            assert!(open("a", &altered).is_err(), "{at}");
        }
    }

    #[test]
    fn the_first_key_encrypts_and_every_key_decrypts() {
        let sealed = keys(&[1, 2]).seal("a", b"");
        assert!(keys(&[3, 1]).open("a", sealed.clone()).is_ok());
        for (keys, sealed) in
            [(keys(&[2]), sealed.clone()), (keys(&[]), sealed), (keys(&[1]), keys(&[]).seal("a", b""))]
        {
            assert!(matches!(keys.open("a", sealed), Err(Error::Locked(..))));
        }
    }

    #[test]
    fn key_files_are_read_as_people_write_them() {
        let text =
            format!("\u{feff}# keys\r\n {} # new\r\n\r\n{}", "aB".repeat(32), STANDARD.encode([7; 32]));
        let text = text::lines(&text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>());
        let found: Vec<_> = Keys::parse(&text).unwrap().0.iter().map(|key| key.0).collect();
        assert_eq!(found, [[0xab; 32], [7; 32]]);
        assert!(["", "# none", "password", &"ab".repeat(31)].iter().all(|text| Keys::parse(text).is_err()));
        assert_eq!(Keys::parse(&format!("{text}\nabc")).unwrap_err(), "line 5 is not");
    }
}
