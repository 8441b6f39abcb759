//! Keys and signatures of every kind. No verdict depends on a key's value, so keys need no seed.

use std::sync::{Arc, LazyLock};

use aws_lc_rs::digest::{self, Digest};
use aws_lc_rs::encoding::AsDer as _;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::rsa::KeySize;
use aws_lc_rs::signature::{
    self, EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair, KeyPair as _, PqdsaKeyPair, RsaEncoding,
    RsaKeyPair,
};

use super::der::{element, oid, sequence};

/// The hash function of a signature. A key that cannot use it signs with its default.
#[derive(Clone, Copy, Debug)]
pub(super) enum Hash {
    Sha1,
    Sha224,
    Sha256,
    Sha384,
    Sha512,
    Pss,
}

pub(super) enum Key {
    /// The digest algorithm is the curve's default.
    Ecdsa(EcdsaKeyPair, &'static digest::Algorithm),
    Ed25519(Ed25519KeyPair),
    Rsa(RsaKeyPair),
    MlDsa(PqdsaKeyPair),
}

impl Key {
    pub(super) fn p256() -> Arc<Self> {
        Self::ecdsa(&signature::ECDSA_P256_SHA256_ASN1_SIGNING, &digest::SHA256)
    }

    pub(super) fn ecdsa(
        curve: &'static EcdsaSigningAlgorithm,
        hash: &'static digest::Algorithm,
    ) -> Arc<Self> {
        Arc::new(Self::Ecdsa(EcdsaKeyPair::generate(curve).unwrap(), hash))
    }

    pub(super) fn ed25519() -> Arc<Self> {
        Arc::new(Self::Ed25519(Ed25519KeyPair::generate().unwrap()))
    }

    pub(super) fn ml_dsa() -> Arc<Self> {
        Arc::new(Self::MlDsa(PqdsaKeyPair::generate(&signature::ML_DSA_44_SIGNING).unwrap()))
    }

    /// Returns one of two shared keys, because RSA keys take long to generate.
    pub(super) fn rsa(index: usize) -> Arc<Self> {
        static KEYS: LazyLock<[Arc<Key>; 2]> = LazyLock::new(|| {
            [(); 2].map(|()| Arc::new(Key::Rsa(RsaKeyPair::generate(KeySize::Rsa2048).unwrap())))
        });
        KEYS[index % 2].clone()
    }

    pub(super) fn public_der(&self) -> Vec<u8> {
        let der = match self {
            Self::Ecdsa(key, _) => key.public_key().as_der(),
            Self::Ed25519(key) => key.public_key().as_der(),
            Self::Rsa(key) => key.public_key().as_der(),
            Self::MlDsa(key) => key.public_key().as_der(),
        };
        der.unwrap().as_ref().to_vec()
    }

    pub(super) fn pkcs8(&self) -> Vec<u8> {
        match self {
            Self::Ecdsa(key, _) => key.to_pkcs8v1().unwrap().as_ref().to_vec(),
            Self::Ed25519(key) => key.to_pkcs8v1().unwrap().as_ref().to_vec(),
            Self::Rsa(key) => key.as_der().unwrap().as_ref().to_vec(),
            Self::MlDsa(key) => key.to_pkcs8v1().unwrap().as_ref().to_vec(),
        }
    }

    /// Returns the algorithm identifier of this key's signatures.
    pub(super) fn algorithm(&self, hash: Hash) -> Vec<u8> {
        let with_null = |id| sequence(&[oid(id), element(5, &[])]);
        match (self, hash) {
            (Self::Ecdsa(..), Hash::Sha1) => sequence(&[oid("1.2.840.10045.4.1")]),
            (Self::Ecdsa(..), Hash::Sha224) => sequence(&[oid("1.2.840.10045.4.3.1")]),
            (Self::Ecdsa(..), Hash::Sha384) => sequence(&[oid("1.2.840.10045.4.3.3")]),
            (Self::Ecdsa(..), Hash::Sha512) => sequence(&[oid("1.2.840.10045.4.3.4")]),
            (Self::Ecdsa(..), _) => sequence(&[oid("1.2.840.10045.4.3.2")]),
            (Self::Ed25519(_), _) => sequence(&[oid("1.3.101.112")]),
            (Self::MlDsa(_), _) => sequence(&[oid("2.16.840.1.101.3.4.3.17")]),
            (Self::Rsa(_), Hash::Sha384) => with_null("1.2.840.113549.1.1.12"),
            (Self::Rsa(_), Hash::Sha512) => with_null("1.2.840.113549.1.1.13"),
            (Self::Rsa(_), Hash::Pss) => {
                let sha256 = with_null("2.16.840.1.101.3.4.2.1");
                let mask = sequence(&[oid("1.2.840.113549.1.1.8"), sha256.clone()]);
                let parameters = [element(0xa0, &sha256), element(0xa1, &mask), element(0xa2, &[2, 1, 32])];
                sequence(&[oid("1.2.840.113549.1.1.10"), sequence(&parameters)])
            }
            (Self::Rsa(_), _) => with_null("1.2.840.113549.1.1.11"),
        }
    }

    pub(super) fn sign(&self, hash: Hash, message: &[u8]) -> Vec<u8> {
        match self {
            Self::Ecdsa(key, default) => {
                let algorithm = match hash {
                    Hash::Sha1 => &digest::SHA1_FOR_LEGACY_USE_ONLY,
                    Hash::Sha224 => &digest::SHA224,
                    Hash::Sha256 | Hash::Pss => &digest::SHA256,
                    Hash::Sha384 => &digest::SHA384,
                    Hash::Sha512 => &digest::SHA512,
                };
                // ECDSA signs the digest's leftmost bytes as a number, so any digest can pass for the default.
                let (digest, len) = (digest::digest(algorithm, message), default.output_len());
                let padded = [&vec![0; len.saturating_sub(digest.as_ref().len())], digest.as_ref()].concat();
                let digest = Digest::import_less_safe(&padded[..len], default).unwrap();
                key.sign_digest(&digest).unwrap().as_ref().to_vec()
            }
            Self::Ed25519(key) => key.sign(message).as_ref().to_vec(),
            Self::Rsa(key) => {
                let padding: &dyn RsaEncoding = match hash {
                    Hash::Sha384 => &signature::RSA_PKCS1_SHA384,
                    Hash::Sha512 => &signature::RSA_PKCS1_SHA512,
                    Hash::Pss => &signature::RSA_PSS_SHA256,
                    _ => &signature::RSA_PKCS1_SHA256,
                };
                let mut signed = vec![0; key.public_modulus_len()];
                key.sign(padding, &SystemRandom::new(), message, &mut signed).unwrap();
                signed
            }
            Self::MlDsa(key) => {
                let mut signed = vec![0; key.algorithm().signature_len()];
                key.sign(message, &mut signed).unwrap();
                signed
            }
        }
    }
}
