//! Verifies the remote side's certificate: chain, dates, usage, revocation and allowed names. The same rules
//! apply to clients and servers.
//!
//! `webpki` builds the paths. Three rules come from Go, because etcd's users rely on them:
//! - An expired CA validates no certificate.
//! - A certificate that is itself in the CA bundle needs no chain.
//! - A revocation list whose issuer is not in the bundle applies to all certificates.
//!
//! All connections share the verifiers, so details of a single handshake are stored in the task-local
//! [`DETAILS`].

use std::cell::RefCell;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use webpki::{EndEntityCert, ExtendedKeyUsageValidator, KeyPurposeIdIter, KeyUsage};

use super::certificate::{ANY_USAGE, CLIENT_AUTH, Certificate, SERVER_AUTH};
use super::files::{Revocations, TrustStore, revocations, system_trust_store, trust_store};
use super::issued::is_issued_by;
use super::reject::{Fault, Rejection};
use super::reload::Reloaded;
use super::{TlsError, TlsOptions};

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
        let (certificate, server_name) = (self.certificate, self.server_name);
        Rejection { certificate, server_name, reason, silent: false }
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

/// The role of the remote side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Client,
    Server,
}

impl Role {
    fn usage(self) -> &'static str {
        if self == Self::Client { CLIENT_AUTH } else { SERVER_AUTH }
    }
}

impl ExtendedKeyUsageValidator for Role {
    fn validate(&self, purposes: KeyPurposeIdIter<'_, '_>) -> Result<(), webpki::Error> {
        let mut present = Vec::new();
        for purpose in purposes {
            present.push(purpose?.to_decoded_oid());
        }
        let text = |oid: &Vec<usize>| oid.iter().map(ToString::to_string).collect::<Vec<_>>().join(".");
        if present.is_empty() || present.iter().map(text).any(|oid| oid == ANY_USAGE || oid == self.usage()) {
            return Ok(());
        }
        let required = if *self == Self::Client { KeyUsage::client_auth() } else { KeyUsage::server_auth() };
        let context = webpki::RequiredEkuNotFoundContext { required, present };
        Err(webpki::Error::RequiredEkuNotFoundContext(context))
    }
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
        let revocations = match options.crl_file.clone() {
            Some(path) => Some(Reloaded::open(vec![path.clone()], move || revocations(&path))?),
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
        self.trust_store.current().certificates.clone()
    }

    fn check(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Fault> {
        let certificate = Certificate::parse(leaf).ok_or(Fault::Malformed)?;
        let certificate = Arc::new(certificate);
        record(|details| details.certificate = Some(certificate.clone()));
        let trust_store = self.trust_store.current();
        self.check_chain(leaf, chain, &certificate, &trust_store, now)?;
        if let Some(revocations) = &self.revocations {
            let revocations = revocations.current();
            check_revoked(&certificate, &trust_store, &revocations)?;
            for issuer in chain.iter().filter_map(Certificate::parse) {
                check_revoked(&issuer, &trust_store, &revocations)?;
            }
        }
        self.check_allowed(&certificate)
    }

    fn check_chain(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        certificate: &Certificate,
        trust_store: &TrustStore,
        now: UnixTime,
    ) -> Result<(), Fault> {
        let seconds = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        if trust_store.listed.contains(leaf) {
            return check_listed(certificate, self.role, seconds);
        }
        let parsed = EndEntityCert::try_from(leaf).map_err(|error| fault(&error))?;
        let in_time = |path: &webpki::VerifiedPath<'_>| {
            let at = trust_store.anchors.iter().position(|anchor| std::ptr::eq(anchor, path.anchor()));
            match at.map(|at| &trust_store.certificates[at]) {
                Some(ca) if seconds > ca.not_after => Err(webpki::Error::CertExpired {
                    time: now,
                    not_after: UnixTime::since_unix_epoch(std::time::Duration::from_secs(
                        u64::try_from(ca.not_after).unwrap_or_default(),
                    )),
                }),
                _ => Ok(()),
            }
        };
        let algorithms = super::suites::provider().signature_verification_algorithms.all;
        let verified = parsed.verify_for_usage(
            algorithms,
            &trust_store.anchors,
            chain,
            now,
            self.role,
            None,
            Some(&in_time),
        );
        match verified {
            Ok(_) => Ok(()),
            Err(webpki::Error::CaUsedAsEndEntity) => {
                if trust_store.listed.iter().any(|ca| is_issued_by(leaf, ca, seconds)) {
                    return check_listed(certificate, self.role, seconds);
                }
                Err(Fault::UnknownIssuer)
            }
            Err(error) => Err(fault(&error)),
        }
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

/// Checks the dates and usage of a certificate that needs no chain: it is in the bundle, or its signature was
/// already verified.
fn check_listed(certificate: &Certificate, role: Role, now: i64) -> Result<(), Fault> {
    if now > certificate.not_after {
        return Err(Fault::Expired { now, not_after: certificate.not_after });
    }
    if now < certificate.not_before {
        return Err(Fault::NotYetValid { now, not_before: certificate.not_before });
    }
    let usages = &certificate.usages;
    if usages.is_empty() || usages.iter().any(|usage| usage == ANY_USAGE || usage == role.usage()) {
        return Ok(());
    }
    Err(Fault::WrongUsage)
}

fn check_revoked(
    certificate: &Certificate,
    trust_store: &TrustStore,
    revocations: &Revocations,
) -> Result<(), Fault> {
    let is_known = |issuer: &Vec<u8>| trust_store.certificates.iter().any(|ca| ca.subject_der == *issuer);
    let revoked = revocations.lists.iter().any(|(issuer, serials)| {
        serials.contains(&certificate.serial) && (*issuer == certificate.issuer || !is_known(issuer))
    });
    if revoked { Err(Fault::Revoked { serial: certificate.serial.clone() }) } else { Ok(()) }
}

fn fault(error: &webpki::Error) -> Fault {
    use webpki::Error as E;
    let seconds = |time: &UnixTime| i64::try_from(time.as_secs()).unwrap_or(i64::MAX);
    match error {
        E::CertExpired { time, not_after } => {
            Fault::Expired { now: seconds(time), not_after: seconds(not_after) }
        }
        E::CertNotValidYet { time, not_before } => {
            Fault::NotYetValid { now: seconds(time), not_before: seconds(not_before) }
        }
        E::RequiredEkuNotFoundContext(_) | E::EmptyEkuExtension => Fault::WrongUsage,
        E::UnknownIssuer | E::InvalidSignatureForPublicKey | E::CaUsedAsEndEntity => Fault::UnknownIssuer,
        E::BadDer | E::BadDerTime | E::MalformedExtensions | E::TrailingData(_) => Fault::Malformed,
        other => Fault::Other(format!("x509: {other:?}")),
    }
}

/// Records a fault for the log and converts it to a rustls error.
fn report(result: Result<(), Fault>) -> Result<(), Error> {
    result.map_err(|fault| {
        let alert = fault.alert();
        record(|details| details.fault = Some(fault));
        alert
    })
}

/// Returns Go's message for a certificate that is not valid for a host.
pub(super) fn wrong_host(certificate: &Certificate, host: &str) -> Fault {
    let addresses: Vec<String> = certificate.ip_addresses.iter().map(ToString::to_string).collect();
    Fault::WrongHost(if host.parse::<std::net::IpAddr>().is_ok() {
        if addresses.is_empty() {
            format!("x509: cannot validate certificate for {host} because it doesn't contain any IP SANs")
        } else {
            format!("x509: certificate is valid for {}, not {host}", addresses.join(", "))
        }
    } else if certificate.dns_names.is_empty() {
        format!("x509: certificate is not valid for any names, but wanted to match {host}")
    } else {
        format!("x509: certificate is valid for {}, not {host}", certificate.dns_names.join(", "))
    })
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
            let algorithms = super::suites::provider().signature_verification_algorithms;
            verify_tls12_signature(message, cert, signature, &algorithms)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            cert: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let algorithms = super::suites::provider().signature_verification_algorithms;
            verify_tls13_signature(message, cert, signature, &algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            super::suites::provider().signature_verification_algorithms.supported_schemes()
        }
    };
}

/// Verifies client certificates.
#[derive(Debug)]
pub(super) struct ClientVerifier(pub(super) Arc<Policy>);

impl ClientCertVerifier for ClientVerifier {
    /// Sends no CA hints. A client whose certificate matches no hint would send no certificate, and the log
    /// could not report what is wrong with it.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        report(self.0.check(leaf, chain, now)).map(|()| ClientCertVerified::assertion())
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
        let checked = policy.check(leaf, chain, now).and_then(|()| {
            let parsed = EndEntityCert::try_from(leaf).map_err(|error| fault(&error))?;
            parsed.verify_is_valid_for_subject_name(server_name).map_err(|_| {
                let certificate = Certificate::parse(leaf);
                certificate.map_or(Fault::Malformed, |parsed| wrong_host(&parsed, &server_name.to_str()))
            })
        });
        report(checked).map(|()| ServerCertVerified::assertion())
    }

    signatures!();
}
