//! JSON web tokens and their key files.

use std::sync::LazyLock;
use std::time::Duration;

use aws_lc_rs::hmac;
use aws_lc_rs::signature::Ed25519KeyPair;
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use cairn_net::admit::auth::{Jwt, JwtError, JwtOptions};

use super::Format;
use super::input::{join, split};

/// A token as a client sends it.
pub(super) const TOKEN: Format = Format { seeds: || vec![VALID.clone().into_bytes()], run: verify_unsigned };
/// A header and claims, which get a valid signature.
pub(super) const SIGNED: Format =
    Format { seeds: || vec![join(&[HEADER.into(), CLAIMS.into()])], run: verify_signed };
/// A signing method, a token's signature, and a PEM file: its opening text, its DER bytes and its closing text.
pub(super) const KEY_FILE: Format = Format { seeds: key_seeds, run: read_key };

const SECRET: &[u8] = b"secret";
const HEADER: &[u8] = br#"{"alg":"HS256","typ":"JWT"}"#;
const CLAIMS: &[u8] = br#"{"exp":9.9e10,"nbf":1,"revision":3,"username":"us\u00e9r","aud":[{"a":null}]}"#;

static HMAC: LazyLock<Jwt> = LazyLock::new(|| open("HS256", SECRET, true).unwrap());
static VALID: LazyLock<String> = LazyLock::new(|| sign(HEADER, CLAIMS));

fn open(method: &str, key: &[u8], private: bool) -> Result<Jwt, JwtError> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, key).unwrap();
    let path = Some(file.path().to_owned());
    let (private_key, public_key) = if private { (path, None) } else { (None, path) };
    Jwt::open(JwtOptions { method: method.to_owned(), public_key, private_key, ttl: Duration::from_secs(60) })
}

fn encode(parts: &[&[u8]]) -> String {
    parts.iter().map(|part| URL_SAFE_NO_PAD.encode(part)).collect::<Vec<_>>().join(".")
}

fn sign(header: &[u8], claims: &[u8]) -> String {
    let signature =
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, SECRET), encode(&[header, claims]).as_bytes());
    encode(&[header, claims, signature.as_ref()])
}

/// No modified token may be accepted. Returns whether the input has three parts, as a token does.
fn verify_unsigned(input: &[u8]) -> bool {
    let token = String::from_utf8_lossy(input);
    assert_eq!(HMAC.verify(&token).is_some(), token == *VALID);
    token.split('.').count() == 3
}

fn verify_signed(input: &[u8]) -> bool {
    let [header, claims] = split(input)[..] else { return false };
    let identity = HMAC.verify(&sign(header, claims));
    let field = |json, name| serde_json::from_slice::<serde_json::Value>(json).ok()?.get(name).cloned();
    if let Some((user, _)) = &identity {
        assert!(field(header, "alg").is_none_or(|alg| alg == "HS256"));
        assert!(field(claims, "username").is_none_or(|name| name == *user));
        assert!(field(claims, "exp").and_then(|exp| exp.as_f64()).is_none_or(|exp| exp > 1e9));
    }
    identity.is_some()
}

fn key_seeds() -> Vec<Vec<u8>> {
    let seed = |method: &str, label: &str, der: &[u8]| {
        let (begin, end) = (format!("-----BEGIN {label}-----\n"), format!("\n-----END {label}-----\n"));
        join(&[method.into(), vec![1; 64], begin.into(), der.into(), end.into()])
    };
    // Fixed keys keep the seeded run reproducible.
    let private = Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap().to_pkcs8v1().unwrap();
    let pair = rcgen::KeyPair::try_from(private.as_ref()).unwrap();
    let certificate = rcgen::CertificateParams::default().self_signed(&pair).unwrap();
    let p256 =
        [&b"\x30\x31\x02\x01\x01\x04\x20"[..], &[7; 32], b"\xa0\x0a\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07"];
    let rsa = [&b"\x30\x82\x01\x0a\x02\x82\x01\x01\x00"[..], &[0xc1; 256], b"\x02\x03\x01\x00\x01"];
    vec![
        seed("EdDSA", "PRIVATE KEY", private.as_ref()),
        seed("EdDSA", "CERTIFICATE", certificate.der()),
        seed("ES256", "EC PRIVATE KEY", &p256.concat()),
        seed("RS256", "RSA PUBLIC KEY", &rsa.concat()),
    ]
}

fn read_key(input: &[u8]) -> bool {
    let [method, signature, begin, der, end] = split(input)[..] else { return false };
    let (method, pem) =
        (String::from_utf8_lossy(method), [begin, STANDARD.encode(der).as_bytes(), end].concat());
    let Ok(jwt) = open(&method, &pem, true).or_else(|_| open(&method, &pem, false)) else { return false };
    // The result is not checked: the fuzzer chooses the key, and some keys accept trivial signatures.
    jwt.verify(&encode(&[format!(r#"{{"alg":"{method}"}}"#).as_bytes(), CLAIMS, signature]));
    true
}
