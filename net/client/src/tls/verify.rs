//! Verifies the remote side's certificate: chain, dates, usage, revocation and allowed names. The same rules
//! apply to clients and servers.
//!
//! `path` verifies the chain. As in etcd, revocation lists are not verified, and apply to every certificate that was
//! sent. Unlike in etcd, a list whose issuer is in the bundle applies only to that issuer's certificates.
//!
//! All connections share the verifiers, so details of a single handshake are stored in the task-local
//! [`DETAILS`].

use std::cell::RefCell;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::verify_tls13_signature_with_raw_key;
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use webpki::RawPublicKeyEntity;

use super::certificate::Certificate;
use super::files::{Revocations, TrustStore, revocations, system_trust_store, trust_store};
use super::profile::{Role, check_key_size};
use super::reject::{Fault, Kind, Rejection, wrong_host};
use super::reload::Reloaded;
use super::{TlsError, TlsOptions, path};

tokio::task_local! {
    /// The details of the current task's handshake.
    static DETAILS: RefCell<Details>;
}

/// Details that the verifiers record during a handshake, for error messages and the client's identity.
#[derive(Debug, Default)]
pub(super) struct Details {
    pub(super) certificate: Option<Arc<Certificate>>,
    pub(super) fault: Option<Fault>,
    pub(super) server_name: String,
}

impl Details {
    /// Builds the rejection for a handshake that failed with `error`.
    pub(super) fn reject(self, prefix: &str, error: &std::io::Error) -> Rejection {
        let reason = match &self.fault {
            Some(fault) if matches!(fault, Fault::Revoked { .. } | Fault::NotAllowed(_)) => fault.to_string(),
            Some(fault) => format!("{prefix}{fault}"),
            None => super::reject::reason(error),
        };
        let kind = if self.fault.is_some() { Kind::Refused } else { Kind::of(error) };
        let (certificate, server_name) = (self.certificate, self.server_name);
        Rejection { certificate, server_name, reason, silent: false, kind }
    }
}

/// Runs a handshake, and returns its result with the recorded details.
pub(super) async fn with_details<T>(handshake: impl Future<Output = T>) -> (T, Details) {
    DETAILS
        .scope(RefCell::default(), async {
            let result = handshake.await;
            (result, DETAILS.with(|details| details.take()))
        })
        .await
}

pub(super) fn record(what: impl FnOnce(&mut Details)) {
    // Outside a handshake there is nowhere to record the details.
    let _ = DETAILS.try_with(|details| what(&mut details.borrow_mut()));
}

/// The rules that the remote side's certificate must satisfy.
#[derive(Debug)]
pub(super) struct Policy {
    role: Role,
    trust_store: Arc<Reloaded<TrustStore>>,
    revocations: Option<Arc<Reloaded<Revocations>>>,
    allowed_common_names: Vec<String>,
    allowed_hostnames: Vec<String>,
}

impl Policy {
    pub(super) fn open(role: Role, options: &TlsOptions) -> Result<Arc<Self>, TlsError> {
        let trust_store = match options.trusted_ca_file.clone() {
            Some(path) => Reloaded::open(vec![path.clone()], move || trust_store(&path))?,
            None => Reloaded::open(Vec::new(), || Ok(system_trust_store()))?,
        };
        let cas = trust_store.clone();
        let revocations = match options.crl_file.clone() {
            Some(path) => {
                Some(Reloaded::open(vec![path.clone()], move || revocations(&path, &cas.current()))?)
            }
            None => None,
        };
        Ok(Arc::new(Self {
            role,
            trust_store,
            revocations,
            allowed_common_names: options.allowed_common_names.clone(),
            allowed_hostnames: options.allowed_hostnames.clone(),
        }))
    }

    /// Reloads files that have changed.
    pub(super) async fn refresh(&self) {
        self.trust_store.refresh().await;
        if let Some(revocations) = &self.revocations {
            revocations.refresh().await;
        }
    }

    /// Returns the trusted CA certificates.
    pub(super) fn cas(&self) -> Vec<Certificate> {
        self.trust_store.current().trusted.iter().map(|(_, ca)| ca.clone()).collect()
    }

    fn check(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<Arc<Certificate>, Fault> {
        let certificate = Certificate::parse(leaf).ok_or(Fault::Malformed)?;
        let certificate = Arc::new(certificate);
        record(|details| details.certificate = Some(certificate.clone()));
        let trust_store = self.trust_store.current();
        path::verify(leaf, chain, &trust_store, self.role, i64::try_from(now.as_secs()).unwrap_or(i64::MAX))?;
        if let Some(revocations) = &self.revocations {
            let revocations = revocations.current();
            check_revoked(&certificate, &trust_store, &revocations)?;
            for issuer in chain.iter().filter_map(Certificate::parse) {
                check_revoked(&issuer, &trust_store, &revocations)?;
            }
        }
        self.check_allowed(&certificate).map(|()| certificate)
    }

    fn check_allowed(&self, certificate: &Certificate) -> Result<(), Fault> {
        let (names, hosts) = (&self.allowed_common_names, &self.allowed_hostnames);
        let allowed = (names.is_empty() || names.contains(&certificate.common_name))
            && (hosts.is_empty() || hosts.iter().any(|host| certificate.is_valid_for(host)));
        if allowed {
            return Ok(());
        }
        let expected = if names.is_empty() { hosts } else { names };
        Err(Fault::NotAllowed(format!(
            "client certificate authentication failed: the certificate has none of the names {expected:?}"
        )))
    }
}

fn check_revoked(
    certificate: &Certificate,
    trust_store: &TrustStore,
    revocations: &Revocations,
) -> Result<(), Fault> {
    let is_known = |issuer: &Vec<u8>| trust_store.trusted.iter().any(|(_, ca)| ca.subject_der == *issuer);
    let revoked = revocations.lists.iter().any(|(issuer, serials)| {
        serials.contains(&certificate.serial) && (*issuer == certificate.issuer || !is_known(issuer))
    });
    if revoked { Err(Fault::Revoked { serial: certificate.serial.clone() }) } else { Ok(()) }
}

/// Records a fault for the log and converts it to a rustls error.
fn report<T>(result: Result<T, Fault>) -> Result<T, Error> {
    result.map_err(|fault| {
        let alert = fault.alert();
        record(|details| details.fault = Some(fault));
        alert
    })
}

/// Returns the key that must have signed the handshake. rustls cannot extract it from a certificate of version 1.
fn public_key(der: &CertificateDer<'_>) -> Result<SubjectPublicKeyInfoDer<'static>, Error> {
    let certificate = report(Certificate::parse(der).ok_or(Fault::Malformed))?;
    report(check_key_size(certificate.rsa_bits))?;
    Ok(certificate.public_key.into())
}

/// Verifies a TLS 1.2 handshake signature, whose scheme does not determine the key's curve.
fn verify_tls12_signature_with_raw_key(
    message: &[u8],
    key: &SubjectPublicKeyInfoDer<'_>,
    signature: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let key = RawPublicKeyEntity::try_from(key).map_err(|_| CertificateError::BadEncoding)?;
    let schemes = super::suites::provider().signature_verification_algorithms.mapping.iter();
    let mut algorithms = schemes.filter(|(scheme, _)| *scheme == signature.scheme).flat_map(|(_, all)| *all);
    match algorithms.any(|algorithm| key.verify_signature(*algorithm, message, signature.signature()).is_ok())
    {
        true => Ok(HandshakeSignatureValid::assertion()),
        false => Err(CertificateError::BadSignature.into()),
    }
}

/// The handshake signature methods that both rustls verifier traits require.
macro_rules! signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            cert: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls12_signature_with_raw_key(message, &public_key(cert)?, signature)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            cert: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let algorithms = super::suites::provider().signature_verification_algorithms;
            verify_tls13_signature_with_raw_key(message, &public_key(cert)?, signature, &algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            super::suites::provider().signature_verification_algorithms.supported_schemes()
        }
    };
}

/// Verifies the client certificate of one handshake.
#[derive(Debug)]
pub(super) struct ClientVerifier {
    policy: Arc<Policy>,
    /// The bundle at the start of the handshake, whose names the server sends.
    trust_store: Arc<TrustStore>,
}

impl ClientVerifier {
    pub(super) fn new(policy: Arc<Policy>) -> Self {
        Self { trust_store: policy.trust_store.current(), policy }
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.trust_store.hints
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        report(self.policy.check(leaf, chain, now)).map(|_| ClientCertVerified::assertion())
    }

    signatures!();
}

/// Verifies server certificates. Without a policy, accepts any certificate.
#[derive(Debug)]
pub(super) struct ServerVerifier(pub(super) Option<Arc<Policy>>);

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(policy) = &self.0 else { return Ok(ServerCertVerified::assertion()) };
        let host = server_name.to_str();
        let checked = policy.check(leaf, chain, now).and_then(|certificate| {
            if certificate.is_valid_for(&host) { Ok(()) } else { Err(wrong_host(&certificate, &host)) }
        });
        report(checked).map(|()| ServerCertVerified::assertion())
    }

    signatures!();
}
