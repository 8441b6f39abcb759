//! Certificates of every kind, made on the spot.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams,
    SerialNumber, SignatureAlgorithm,
};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// What a certificate is to say.
#[derive(Clone, Debug)]
pub(crate) struct Wanted {
    pub(crate) common_name: String,
    pub(crate) hosts: Vec<String>,
    pub(crate) usages: Vec<ExtendedKeyUsagePurpose>,
    /// Days from now.
    pub(crate) from: i32,
    /// Days from now.
    pub(crate) until: i32,
    pub(crate) serial: u64,
    pub(crate) algorithm: &'static SignatureAlgorithm,
    pub(crate) is_authority: bool,
}

impl Wanted {
    /// A certificate for clients and servers on this machine, valid for a month.
    pub(crate) fn new(common_name: &str) -> Self {
        Self {
            common_name: common_name.to_owned(),
            hosts: vec!["127.0.0.1".to_owned()],
            usages: vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth],
            from: -1,
            until: 30,
            serial: 7,
            algorithm: &rcgen::PKCS_ECDSA_P256_SHA256,
            is_authority: false,
        }
    }

    fn params(&self) -> CertificateParams {
        let mut params = CertificateParams::new(self.hosts.clone()).expect("the names are valid");
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, "cairn tests");
        params.distinguished_name.push(DnType::CommonName, self.common_name.as_str());
        params.extended_key_usages = self.usages.clone();
        params.serial_number = Some(SerialNumber::from(self.serial));
        let day = |days: i32| match u32::try_from(days) {
            Ok(days) => SystemTime::now() + DAY * days,
            Err(_) => SystemTime::now() - DAY * days.unsigned_abs(),
        };
        (params.not_before, params.not_after) = (day(self.from).into(), day(self.until).into());
        if self.is_authority {
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
            params.extended_key_usages.clear();
        }
        params
    }
}

/// A certificate and its key on disk.
#[derive(Clone, Debug)]
pub(crate) struct Files {
    pub(crate) cert: PathBuf,
    pub(crate) key: PathBuf,
}

/// Signs certificates.
pub(crate) struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pub(crate) pem: String,
}

impl Authority {
    /// One that signed itself.
    pub(crate) fn new(name: &str) -> Self {
        Self::made(&Wanted { is_authority: true, hosts: Vec::new(), ..Wanted::new(name) }, None)
    }

    /// One for any wish, signed by `parent` or by itself.
    pub(crate) fn made(wanted: &Wanted, parent: Option<&Authority>) -> Self {
        let key = KeyPair::generate_for(wanted.algorithm).expect("a key is made");
        let params = wanted.params();
        let made = match parent {
            Some(parent) => params.signed_by(&key, &parent.issuer),
            None => params.self_signed(&key),
        };
        Self { pem: made.expect("a certificate is made").pem(), issuer: Issuer::new(params, key) }
    }

    /// Writes `NAME.pem` and `NAME-key.pem`, as cfssl names them. `chain` follows the certificate.
    pub(crate) fn issue(&self, folder: &Path, name: &str, wanted: &Wanted, chain: &str) -> Files {
        let key = if wanted.algorithm == &rcgen::PKCS_RSA_SHA256 {
            KeyPair::generate_rsa_for(wanted.algorithm, rcgen::RsaKeySize::_2048)
        } else {
            KeyPair::generate_for(wanted.algorithm)
        };
        let key = key.expect("a key is made");
        let made = wanted.params().signed_by(&key, &self.issuer).expect("a certificate is made");
        let files =
            Files { cert: folder.join(format!("{name}.pem")), key: folder.join(format!("{name}-key.pem")) };
        write(&files.cert, &format!("{}{chain}", made.pem()));
        write(&files.key, &key.serialize_pem());
        files
    }

    /// Writes its own certificate and key, as if it were a client.
    pub(crate) fn write_own(&self, folder: &Path, name: &str) -> Files {
        let files =
            Files { cert: folder.join(format!("{name}.pem")), key: folder.join(format!("{name}-key.pem")) };
        write(&files.cert, &self.pem);
        write(&files.key, &self.issuer.key().serialize_pem());
        files
    }

    /// A revocation list with these serial numbers.
    pub(crate) fn revoke(&self, serials: &[u64]) -> String {
        let now = SystemTime::now();
        let revoked = serials.iter().map(|serial| RevokedCertParams {
            serial_number: SerialNumber::from(*serial),
            revocation_time: now.into(),
            reason_code: None,
            invalidity_date: None,
        });
        let list = CertificateRevocationListParams {
            this_update: now.into(),
            next_update: (now + DAY).into(),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: revoked.collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        list.signed_by(&self.issuer).expect("a list is made").pem().expect("a list has a text")
    }
}

/// Replaces a file in one step, as tools that rotate certificates do.
pub(crate) fn write(path: &Path, text: &str) {
    let new = path.with_extension("new");
    std::fs::write(&new, text).expect("the temporary folder is writable");
    std::fs::rename(&new, path).expect("the temporary folder is writable");
}
