//! Generates CAs, certificates and revocation lists for tests.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams,
    SerialNumber, SignatureAlgorithm,
};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// The contents of a certificate.
#[derive(Clone, Debug)]
pub struct Spec {
    /// The subject's common name.
    pub common_name: String,
    /// The subject alternative names.
    pub hosts: Vec<String>,
    /// The extended key usages.
    pub usages: Vec<ExtendedKeyUsagePurpose>,
    /// The start of the validity period, in days from now.
    pub from: i32,
    /// The end of the validity period, in days from now.
    pub until: i32,
    /// The serial number.
    pub serial: u64,
    /// The key's algorithm.
    pub algorithm: &'static SignatureAlgorithm,
    /// Whether the certificate may sign others.
    pub is_ca: bool,
    /// Whether the certificate identifies its issuer's key, as Python demands of a server.
    pub has_authority_key_id: bool,
}

impl Spec {
    /// Describes a client and server certificate for 127.0.0.1 that is valid for a month.
    pub fn new(common_name: &str) -> Self {
        Self {
            common_name: common_name.to_owned(),
            hosts: vec!["127.0.0.1".to_owned()],
            usages: vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth],
            from: -1,
            until: 30,
            serial: 7,
            algorithm: &rcgen::PKCS_ECDSA_P256_SHA256,
            is_ca: false,
            has_authority_key_id: false,
        }
    }

    fn params(&self) -> CertificateParams {
        let mut params = CertificateParams::new(self.hosts.clone()).expect("the names are valid");
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, "cairn tests");
        params.distinguished_name.push(DnType::CommonName, self.common_name.as_str());
        params.extended_key_usages = self.usages.clone();
        params.use_authority_key_identifier_extension = self.has_authority_key_id;
        params.serial_number = Some(SerialNumber::from(self.serial));
        let day = |days: i32| match u32::try_from(days) {
            Ok(days) => SystemTime::now() + DAY * days,
            Err(_) => SystemTime::now() - DAY * days.unsigned_abs(),
        };
        (params.not_before, params.not_after) = (day(self.from).into(), day(self.until).into());
        if self.is_ca {
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
            params.extended_key_usages.clear();
        }
        params
    }
}

/// The paths of a certificate and its key.
#[derive(Clone, Debug)]
pub struct Files {
    /// The certificate.
    pub cert: PathBuf,
    /// The private key.
    pub key: PathBuf,
}

/// A certificate authority.
pub struct Ca {
    issuer: Issuer<'static, KeyPair>,
    /// The CA's own certificate.
    pub pem: String,
}

impl Ca {
    /// Creates a self-signed root CA.
    pub fn new(name: &str) -> Self {
        Self::from_spec(&Spec { is_ca: true, hosts: Vec::new(), ..Spec::new(name) }, None)
    }

    /// Creates an issuer from any description, signed by `parent` or by itself.
    pub fn from_spec(spec: &Spec, parent: Option<&Ca>) -> Self {
        let key = KeyPair::generate_for(spec.algorithm).expect("a key can be generated");
        let params = spec.params();
        let certificate = match parent {
            Some(parent) => params.signed_by(&key, &parent.issuer),
            None => params.self_signed(&key),
        };
        Self {
            pem: certificate.expect("the certificate can be signed").pem(),
            issuer: Issuer::new(params, key),
        }
    }

    /// Writes `NAME.pem` and `NAME-key.pem`, as cfssl names them. `chain` is appended to the certificate.
    pub fn issue(&self, directory: &Path, name: &str, spec: &Spec, chain: &str) -> Files {
        let key = KeyPair::generate_for(spec.algorithm).expect("a key can be generated");
        let certificate = spec.params().signed_by(&key, &self.issuer).expect("the certificate can be signed");
        let files = Files {
            cert: directory.join(format!("{name}.pem")),
            key: directory.join(format!("{name}-key.pem")),
        };
        replace_file(&files.cert, &format!("{}{chain}", certificate.pem()));
        replace_file(&files.key, &key.serialize_pem());
        files
    }

    /// Writes the CA's own certificate and key, for use as a client certificate.
    pub fn write_own(&self, directory: &Path, name: &str) -> Files {
        let files = Files {
            cert: directory.join(format!("{name}.pem")),
            key: directory.join(format!("{name}-key.pem")),
        };
        replace_file(&files.cert, &self.pem);
        replace_file(&files.key, &self.issuer.key().serialize_pem());
        files
    }

    /// Returns a revocation list with these serial numbers.
    pub fn revoke(&self, serials: &[u64]) -> String {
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
        list.signed_by(&self.issuer).expect("the list can be signed").pem().expect("the list can be encoded")
    }
}

/// Replaces a file atomically, as certificate rotation tools do.
pub fn replace_file(path: &Path, text: &str) {
    let new = path.with_extension("new");
    std::fs::write(&new, text).expect("the temporary directory is writable");
    std::fs::rename(&new, path).expect("the temporary directory is writable");
}
