//! JSON web tokens (RFC 7519), with every signing method that etcd's `--auth-token` supports.
//!
//! The claims are `username`, `revision` (the auth revision at which the password was checked) and `exp`. A
//! member that has only the public key verifies tokens but cannot issue them. The key files are reloaded when
//! they change.
//!
//! Invariant: a token is accepted only if it has all required claims (etcd PR 15676) and its header names the
//! configured method. This rejects `none`, and a public key used as an HMAC secret.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::{PoisonError, RwLock};
use std::time::{Duration, SystemTime};

use aws_lc_rs::hmac;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{
    self, EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair, KeyPair, RsaEncoding, RsaKeyPair,
    UnparsedPublicKey, VerificationAlgorithm,
};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use cairn_client::tls::{Pem, PemError};
use cairn_core::api::Secret;
use cairn_core::error::Error;
use serde::{Deserialize, Serialize};

/// The size of the cache of verified tokens. Checking a signature takes longer than a get.
const VERIFIED_MAX: usize = 4096;

/// Why the options or the keys are unusable. The messages begin as etcd's do.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum JwtError {
    #[error("auth: invalid auth options")]
    Options,
    #[error("auth: missing key data")]
    NoKey,
    #[error("auth: missing key data: {} is empty", .0.display())]
    EmptyFile(PathBuf),
    #[error("auth: the {0} key in {file} cannot be read", file = .1.display())]
    Unreadable(&'static str, PathBuf),
    #[error("auth: the {0} key in {file} cannot be read: {2}", file = .1.display())]
    Malformed(&'static str, PathBuf, PemError),
    #[error("auth: public and private keys don't match")]
    Mismatch,
}

/// The options of `--auth-token=jwt,...`.
#[derive(Clone, Debug)]
pub struct JwtOptions {
    /// `sign-method`, e.g. `RS256`.
    pub method: String,
    /// `pub-key`: the public key file.
    pub public_key: Option<PathBuf>,
    /// `priv-key`: the private key file.
    pub private_key: Option<PathBuf>,
    /// `ttl`: the lifetime of a token.
    pub ttl: Duration,
}

/// A signing method.
#[derive(Clone, Copy)]
enum Method {
    Hmac(hmac::Algorithm),
    Rsa(&'static dyn RsaEncoding, &'static dyn VerificationAlgorithm),
    Ecdsa(&'static EcdsaSigningAlgorithm, &'static dyn VerificationAlgorithm),
    Ed25519,
}

impl Method {
    fn named(name: &str) -> Option<Self> {
        Some(match name {
            "HS256" => Self::Hmac(hmac::HMAC_SHA256),
            "HS384" => Self::Hmac(hmac::HMAC_SHA384),
            "HS512" => Self::Hmac(hmac::HMAC_SHA512),
            "RS256" => Self::Rsa(&signature::RSA_PKCS1_SHA256, &signature::RSA_PKCS1_2048_8192_SHA256),
            "RS384" => Self::Rsa(&signature::RSA_PKCS1_SHA384, &signature::RSA_PKCS1_2048_8192_SHA384),
            "RS512" => Self::Rsa(&signature::RSA_PKCS1_SHA512, &signature::RSA_PKCS1_2048_8192_SHA512),
            "PS256" => Self::Rsa(&signature::RSA_PSS_SHA256, &signature::RSA_PSS_2048_8192_SHA256),
            "PS384" => Self::Rsa(&signature::RSA_PSS_SHA384, &signature::RSA_PSS_2048_8192_SHA384),
            "PS512" => Self::Rsa(&signature::RSA_PSS_SHA512, &signature::RSA_PSS_2048_8192_SHA512),
            "ES256" => {
                Self::Ecdsa(&signature::ECDSA_P256_SHA256_FIXED_SIGNING, &signature::ECDSA_P256_SHA256_FIXED)
            }
            "ES384" => {
                Self::Ecdsa(&signature::ECDSA_P384_SHA384_FIXED_SIGNING, &signature::ECDSA_P384_SHA384_FIXED)
            }
            "ES512" => {
                Self::Ecdsa(&signature::ECDSA_P521_SHA512_FIXED_SIGNING, &signature::ECDSA_P521_SHA512_FIXED)
            }
            "EdDSA" => Self::Ed25519,
            _ => return None,
        })
    }
}

/// A signing key.
enum Signer {
    Hmac(hmac::Key),
    Rsa(RsaKeyPair, &'static dyn RsaEncoding),
    Ecdsa(EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
}

impl Signer {
    fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        let random = SystemRandom::new();
        match self {
            Self::Hmac(key) => Some(hmac::sign(key, message).as_ref().to_vec()),
            Self::Rsa(key, encoding) => {
                let mut signature = vec![0; key.public_modulus_len()];
                key.sign(*encoding, &random, message, &mut signature).ok()?;
                Some(signature)
            }
            Self::Ecdsa(key) => key.sign(&random, message).ok().map(|signature| signature.as_ref().to_vec()),
            Self::Ed25519(key) => Some(key.sign(message).as_ref().to_vec()),
        }
    }
}

enum Verifier {
    Hmac(hmac::Key),
    Public(UnparsedPublicKey<Vec<u8>>),
}

impl Verifier {
    fn verify(&self, message: &[u8], signature: &[u8]) -> bool {
        match self {
            Self::Hmac(key) => hmac::verify(key, message, signature).is_ok(),
            Self::Public(key) => key.verify(message, signature).is_ok(),
        }
    }
}

/// The keys loaded from the files.
struct Keys {
    signer: Option<Signer>,
    verifier: Verifier,
    files: Vec<Vec<u8>>,
    /// The number of reloads.
    generation: u64,
    /// Tokens whose signature has been verified, with their claims.
    verified: HashMap<Secret, Claims>,
}

#[derive(Serialize, Deserialize)]
struct Header {
    alg: String,
    typ: Option<String>,
}

/// The fields are in the order in which Go writes them.
#[derive(Clone, Serialize, Deserialize)]
struct Claims {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    exp: Option<f64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    nbf: Option<f64>,
    revision: f64,
    username: String,
}

impl Claims {
    fn are_valid_at(&self, now: f64) -> bool {
        self.exp.is_none_or(|exp| now < exp) && self.nbf.is_none_or(|nbf| nbf <= now)
    }
}

/// Issues and verifies JSON web tokens.
pub struct Jwt {
    options: JwtOptions,
    method: Method,
    keys: RwLock<Keys>,
}

impl std::fmt::Debug for Jwt {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Jwt").field("options", &self.options).finish_non_exhaustive()
    }
}

impl Jwt {
    /// Loads the keys.
    ///
    /// # Errors
    /// An option or a key is missing or invalid. The message is etcd's.
    pub fn open(options: JwtOptions) -> Result<Self, JwtError> {
        let method = Method::named(&options.method).ok_or(JwtError::Options)?;
        let keys = read_keys(method, &options, read_files(&options)?)?;
        Ok(Self { options, method, keys: RwLock::new(keys) })
    }

    pub(super) fn reload(&self) {
        // A file may be missing or half written while it is being replaced. The old keys then stay in use.
        let Ok(files) = read_files(&self.options) else { return };
        if self.keys.read().unwrap_or_else(PoisonError::into_inner).files == files {
            return;
        }
        match read_keys(self.method, &self.options, files) {
            Ok(keys) => {
                let mut current = self.keys.write().unwrap_or_else(PoisonError::into_inner);
                *current = Keys { generation: current.generation + 1, ..keys };
                drop(current);
                tracing::info!("reloaded the JWT keys");
            }
            Err(error) => tracing::warn!(%error, "the changed JWT keys are invalid; keeping the old keys"),
        }
    }

    /// Returns the user and the auth revision of a valid token.
    pub fn verify(&self, token: &str) -> Option<(String, u64)> {
        let now = unix_now();
        let name = Secret(token.to_owned());
        let keys = self.keys.read().unwrap_or_else(PoisonError::into_inner);
        let known = keys.verified.get(&name).cloned();
        let is_new = known.is_none();
        let claims = match known {
            Some(claims) => claims,
            None => read_token(token, &self.options.method, &keys.verifier)?,
        };
        let generation = keys.generation;
        drop(keys);
        if !claims.are_valid_at(now) {
            return None;
        }
        let identity = (claims.username.clone(), claims.revision as u64);
        if is_new {
            self.cache(name, claims, generation);
        }
        Some(identity)
    }

    fn cache(&self, token: Secret, claims: Claims, generation: u64) {
        let mut keys = self.keys.write().unwrap_or_else(PoisonError::into_inner);
        if keys.generation != generation {
            return;
        }
        if keys.verified.len() >= VERIFIED_MAX {
            keys.verified.clear();
        }
        keys.verified.insert(token, claims);
    }

    pub(super) fn sign(&self, user: &str, revision: u64) -> Result<Secret, Error> {
        let keys = self.keys.read().unwrap_or_else(PoisonError::into_inner);
        let verify_only = "auth: token signing attempted with verify-only key";
        let signer = keys.signer.as_ref().ok_or_else(|| Error::Other(verify_only.to_owned()))?;
        let header = Header { alg: self.options.method.clone(), typ: Some("JWT".to_owned()) };
        let exp = Some((unix_now() + self.options.ttl.as_secs_f64()).floor());
        let claims = Claims { exp, nbf: None, revision: revision as f64, username: user.to_owned() };
        let part = |json: serde_json::Result<Vec<u8>>| {
            json.map(base64_url).map_err(|error| Error::Other(error.to_string()))
        };
        let message =
            format!("{}.{}", part(serde_json::to_vec(&header))?, part(serde_json::to_vec(&claims))?);
        let signature = signer.sign(message.as_bytes());
        let signature = signature.ok_or_else(|| Error::Other("auth: a token cannot be signed".to_owned()))?;
        Ok(Secret(format!("{message}.{}", base64_url(signature))))
    }
}

pub(super) fn base64_url(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

fn unix_now() -> f64 {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).map_or(0.0, |since| since.as_secs_f64())
}

/// Returns the claims of a token if its signature is valid.
fn read_token(token: &str, method: &str, verifier: &Verifier) -> Option<Claims> {
    let (message, signature) = token.rsplit_once('.')?;
    let (header, claims) = message.split_once('.')?;
    let header: Header = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(header).ok()?).ok()?;
    if header.alg != method || !verifier.verify(message.as_bytes(), &URL_SAFE_NO_PAD.decode(signature).ok()?)
    {
        return None;
    }
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(claims).ok()?).ok()
}

/// Reads the private and the public key file. A file that is not configured reads as empty.
fn read_files(options: &JwtOptions) -> Result<Vec<Vec<u8>>, JwtError> {
    let read = |file: &Option<PathBuf>| match file {
        Some(file) => match std::fs::read(file) {
            // A file that is being rewritten must not pass for a key that is not configured.
            Ok(bytes) if bytes.is_empty() => Err(JwtError::EmptyFile(file.clone())),
            read => read.map_err(|error| {
                tracing::error!(file = %file.display(), %error, "problem loading JWT options");
                JwtError::Options
            }),
        },
        None => Ok(Vec::new()),
    };
    Ok(vec![read(&options.private_key)?, read(&options.public_key)?])
}

fn read_keys(method: Method, options: &JwtOptions, files: Vec<Vec<u8>>) -> Result<Keys, JwtError> {
    let (private, public) = (&files[0], &files[1]);
    let file = |what| {
        if what == "private" { &options.private_key } else { &options.public_key }.clone().unwrap_or_default()
    };
    let rejected = |what| JwtError::Unreadable(what, file(what));
    let parse = |what, pem| Pem::parse(pem).map_err(|error| JwtError::Malformed(what, file(what), error));
    let signer = match method {
        Method::Hmac(algorithm) if !private.is_empty() => {
            Some(Signer::Hmac(hmac::Key::new(algorithm, private)))
        }
        Method::Hmac(_) => return Err(JwtError::NoKey),
        _ if private.is_empty() => None,
        _ => Some(read_private(method, parse("private", private)?).ok_or_else(|| rejected("private"))?),
    };
    let algorithm: &'static dyn VerificationAlgorithm = match method {
        Method::Rsa(_, algorithm) | Method::Ecdsa(_, algorithm) => algorithm,
        Method::Ed25519 | Method::Hmac(_) => &signature::ED25519,
    };
    let own = match &signer {
        Some(Signer::Hmac(key)) => Some(Verifier::Hmac(key.clone())),
        Some(Signer::Rsa(key, _)) => {
            Some(key.public_key().as_ref().to_vec()).map(|key| verifier(algorithm, key))
        }
        Some(Signer::Ecdsa(key)) => {
            Some(key.public_key().as_ref().to_vec()).map(|key| verifier(algorithm, key))
        }
        Some(Signer::Ed25519(key)) => {
            Some(key.public_key().as_ref().to_vec()).map(|key| verifier(algorithm, key))
        }
        None => None,
    };
    let given = match method {
        Method::Hmac(_) => None,
        _ if public.is_empty() => None,
        _ => Some(verifier(
            algorithm,
            read_public(parse("public", public)?).ok_or_else(|| rejected("public"))?,
        )),
    };
    if let (Some(signer), Some(given)) = (&signer, &given) {
        let probe = b"the two keys are one pair";
        if !signer.sign(probe).is_some_and(|signature| given.verify(probe, &signature)) {
            return Err(JwtError::Mismatch);
        }
    }
    let verifier = given.or(own).ok_or(JwtError::NoKey)?;
    Ok(Keys { signer, verifier, files, generation: 0, verified: HashMap::new() })
}

fn verifier(algorithm: &'static dyn VerificationAlgorithm, key: Vec<u8>) -> Verifier {
    Verifier::Public(UnparsedPublicKey::new(algorithm, key))
}

fn read_private(method: Method, pem: Pem) -> Option<Signer> {
    let (label, der) = pem.blocks.into_iter().find(|(label, _)| label.ends_with("PRIVATE KEY"))?;
    Some(match method {
        Method::Rsa(encoding, _) if label == "RSA PRIVATE KEY" => {
            Signer::Rsa(RsaKeyPair::from_der(&der).ok()?, encoding)
        }
        Method::Rsa(encoding, _) => Signer::Rsa(RsaKeyPair::from_pkcs8(&der).ok()?, encoding),
        Method::Ecdsa(algorithm, _) if label == "EC PRIVATE KEY" => {
            Signer::Ecdsa(EcdsaKeyPair::from_private_key_der(algorithm, &der).ok()?)
        }
        Method::Ecdsa(algorithm, _) => Signer::Ecdsa(EcdsaKeyPair::from_pkcs8(algorithm, &der).ok()?),
        Method::Ed25519 => Signer::Ed25519(Ed25519KeyPair::from_pkcs8_maybe_unchecked(&der).ok()?),
        Method::Hmac(_) => return None,
    })
}

/// Extracts the public key from a key file or a certificate.
fn read_public(pem: Pem) -> Option<Vec<u8>> {
    let (label, der) =
        pem.blocks.into_iter().find(|(label, _)| label.ends_with("PUBLIC KEY") || label == "CERTIFICATE")?;
    if label != "CERTIFICATE" {
        return Some(der);
    }
    let (_, certificate) = x509_parser::parse_x509_certificate(&der).ok()?;
    Some(certificate.public_key().raw.to_vec())
}
