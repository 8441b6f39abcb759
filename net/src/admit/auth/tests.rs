//! Tests of JSON web tokens and simple tokens.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::simple::{Lookup, SimpleTokens, prefix};
use super::*;

/// Writes `name.key` in PKCS #8 and `name.pub`.
fn key_pair(directory: &Path, name: &str, algorithm: &'static rcgen::SignatureAlgorithm) {
    let key = rcgen::KeyPair::generate_for(algorithm).unwrap();
    std::fs::write(directory.join(format!("{name}.key")), key.serialize_pem()).unwrap();
    std::fs::write(directory.join(format!("{name}.pub")), key.public_key_pem()).unwrap();
}

fn options(method: &str, private_key: Option<PathBuf>, public_key: Option<PathBuf>) -> JwtOptions {
    JwtOptions { method: method.to_owned(), private_key, public_key, ttl: Duration::from_secs(60) }
}

#[test]
fn every_method_signs_and_verifies() {
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| Some(dir.path().join(name));
    for (name, algorithm) in [
        ("rsa", &rcgen::PKCS_RSA_SHA256),
        ("256", &rcgen::PKCS_ECDSA_P256_SHA256),
        ("384", &rcgen::PKCS_ECDSA_P384_SHA384),
        ("512", &rcgen::PKCS_ECDSA_P521_SHA512),
        ("ed", &rcgen::PKCS_ED25519),
    ] {
        key_pair(dir.path(), name, algorithm);
    }
    std::fs::write(dir.path().join("secret"), "a shared secret\n").unwrap();
    let mut tokens: Vec<(&str, String)> = Vec::new();
    for method in [
        "RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA", "HS256",
        "HS384", "HS512",
    ] {
        let name = match &method[..2] {
            "RS" | "PS" => "rsa",
            "ES" => &method[2..],
            "Ed" => "ed",
            _ => "",
        };
        let private = if name.is_empty() { at("secret") } else { at(&format!("{name}.key")) };
        let public = if name.is_empty() { None } else { at(&format!("{name}.pub")) };
        let signs = Jwt::open(options(method, private.clone(), public.clone())).unwrap();
        let token = signs.sign("ann", 7).unwrap();
        assert_eq!(signs.verify(&token.0), Some(("ann".to_owned(), 7)), "{method}");
        assert_eq!(signs.verify(&token.0), Some(("ann".to_owned(), 7)), "{method}, remembered");
        if public.is_some() {
            let verifies = Jwt::open(options(method, None, public)).unwrap();
            assert_eq!(verifies.verify(&token.0), Some(("ann".to_owned(), 7)), "{method}, public key");
            let error = verifies.sign("ann", 7).unwrap_err().to_string();
            assert_eq!(error, "auth: token signing attempted with verify-only key");
        }
        for (other, theirs) in &tokens {
            assert_eq!(signs.verify(theirs), None, "a token of {other} for {method}");
        }
        tokens.push((method, token.0));
    }
    let mismatch = Jwt::open(options("ES256", at("256.key"), at("384.pub"))).unwrap_err();
    assert_eq!(mismatch.to_string(), "auth: public and private keys don't match");
    assert_eq!(Jwt::open(options("RS256", None, None)).unwrap_err().to_string(), "auth: missing key data");
    assert_eq!(Jwt::open(options("none", None, None)).unwrap_err().to_string(), "auth: invalid auth options");
}

#[test]
fn malformed_tokens_are_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let secret = dir.path().join("secret");
    std::fs::write(&secret, "a shared secret").unwrap();
    let jwt = Jwt::open(options("HS256", Some(secret.clone()), None)).unwrap();
    let signed = |header: &str, claims: &str| {
        let message = format!("{}.{}", jwt::base64_url(header), jwt::base64_url(claims));
        let key = aws_lc_rs::hmac::Key::new(aws_lc_rs::hmac::HMAC_SHA256, b"a shared secret");
        let tag = aws_lc_rs::hmac::sign(&key, message.as_bytes());
        format!("{message}.{}", jwt::base64_url(tag))
    };
    let header = r#"{"alg":"HS256","typ":"JWT"}"#;
    let whole = signed(header, r#"{"username":"ann","revision":3}"#);
    assert_eq!(jwt.verify(&whole), Some(("ann".to_owned(), 3)), "a token without `exp` never expires");
    for claims in [
        r#"{"revision":3}"#,
        r#"{"username":"ann"}"#,
        r#"{"username":7,"revision":3}"#,
        r#"{"username":"ann","revision":3,"exp":1}"#,
        r#"{"username":"ann","revision":3,"nbf":99999999999}"#,
        "[]",
        "",
    ] {
        assert_eq!(jwt.verify(&signed(header, claims)), None, "{claims}");
    }
    let claims = r#"{"username":"root","revision":3}"#;
    assert_eq!(jwt.verify(&signed(r#"{"alg":"none"}"#, claims)), None);
    assert_eq!(jwt.verify(&signed(r#"{"alg":"HS512"}"#, claims)), None);
    for text in ["", ".", "..", "a.b.c", &whole[1..], &whole[..whole.len() - 2], "\u{e9}.\u{e9}.\u{e9}"] {
        assert_eq!(jwt.verify(text), None, "{text}");
    }
    std::fs::write(&secret, "another secret").unwrap();
    jwt.reload();
    assert_eq!(jwt.verify(&whole), None, "a new key invalidates old tokens");
    std::fs::remove_file(&secret).unwrap();
    jwt.reload();
    assert!(jwt.sign("ann", 1).is_ok(), "a missing file keeps the old key");
}

#[test]
fn simple_tokens_expire_and_can_be_revoked() {
    let made = prefix().unwrap().0;
    assert!(made.len() == 16 && made.bytes().all(|letter| letter.is_ascii_alphabetic()), "{made}");
    let tokens = SimpleTokens::new(Duration::from_secs(60));
    tokens.add("ann", Secret("abc.7".to_owned()), 3);
    assert!(matches!(tokens.find("abc.7"), Lookup::Caller(caller) if caller == Caller::user("ann", 3)));
    assert!(matches!(tokens.find("abc.8"), Lookup::NotAppliedYet), "its entry may not be applied yet");
    for unknown in ["abc.6", "abd.7", "abc", "abc.x", ""] {
        assert!(matches!(tokens.find(unknown), Lookup::Invalid), "{unknown}");
    }
    tokens.revoke("bob");
    assert!(matches!(tokens.find("abc.7"), Lookup::Caller(_)));
    tokens.revoke("ann");
    assert!(matches!(tokens.find("abc.7"), Lookup::Invalid));
    let short = SimpleTokens::new(Duration::from_nanos(1));
    short.add("ann", Secret("abc.7".to_owned()), 3);
    let deadline = std::time::Instant::now() + Duration::from_secs(10);
    while matches!(short.find("abc.7"), Lookup::Caller(_)) {
        assert!(std::time::Instant::now() < deadline, "the token did not expire");
        std::thread::yield_now();
    }
}

#[test]
fn an_empty_or_cut_key_file_fails_a_start_and_changes_no_running_member() {
    let dir = tempfile::tempdir().unwrap();
    key_pair(dir.path(), "a", &rcgen::PKCS_ED25519);
    let [private, public] = ["a.key", "a.pub"].map(|name| dir.path().join(name));
    let open = || Jwt::open(options("EdDSA", Some(private.clone()), Some(public.clone())));
    let (jwt, whole) = (open().unwrap(), std::fs::read_to_string(&private).unwrap());
    for (text, reason) in [(String::new(), "is empty"), (format!("{whole}{}", &whole[..40]), "is cut off")] {
        std::fs::write(&private, text).unwrap();
        assert!(open().unwrap_err().to_string().contains(reason), "{reason}");
        jwt.reload();
        assert!(jwt.verify(&jwt.sign("ann", 7).unwrap().0).is_some());
    }
}
