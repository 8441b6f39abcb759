//! Sets up client authentication on a measured server: certificates before the server starts, and users
//! afterwards.
//!
//! The certificates are stored in the server's temporary directory. The user may access
//! only the load's keys, so that each request goes through a realistic permission check.

use std::fmt;
use std::path::Path;

use cairn_client::proto::authpb::Permission;
use cairn_client::proto::authpb::permission::Type;
use cairn_client::proto::etcdserverpb::auth_client::AuthClient;
use cairn_client::proto::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthUserAddRequest,
    AuthUserGrantRoleRequest,
};
use cairn_core::types::prefix_end;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, SignatureAlgorithm,
};
use tonic::Status;

use crate::access::AccessOptions;
use crate::connection::{READY, connect};
use crate::error::BenchError;
use crate::options::LoadOptions;

/// The name and password of the user that runs the loads.
pub(crate) const USER: (&str, &str) = ("bench", "bench-password");

/// That user may access the keys with this prefix, and those of the generator.
pub(crate) const PERMITTED_PREFIX: &str = "/registry/";

/// The algorithm of a private key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyType {
    /// ECDSA with P-256.
    Ecdsa,
    /// RSA with 2,048 bits.
    Rsa,
}

impl KeyType {
    pub(crate) fn algorithm(self) -> &'static SignatureAlgorithm {
        match self {
            Self::Ecdsa => &rcgen::PKCS_ECDSA_P256_SHA256,
            Self::Rsa => &rcgen::PKCS_RSA_SHA256,
        }
    }

    pub(crate) fn jwt_method(self) -> &'static str {
        match self {
            Self::Ecdsa => "ES256",
            Self::Rsa => "RS256",
        }
    }
}

/// How a server authenticates its clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Security {
    /// Plain text without authentication.
    #[default]
    Open,
    /// Plain text without authentication, with the v2 API enabled.
    OpenWithV2,
    /// TLS with client certificates, whose keys use ECDSA.
    Certificates,
    /// TLS with certificates for the clients and between the members.
    ClientAndPeerCertificates(KeyType),
    /// Plain text with a user that may access the load's keys.
    Users,
    /// Like `Certificates`, and the client's certificate names that user.
    CertificateUsers,
}

impl fmt::Display for Security {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Open => "plain text",
            Self::OpenWithV2 => "plain text, with the v2 API",
            Self::Certificates => "TLS with ECDSA for clients",
            Self::ClientAndPeerCertificates(KeyType::Ecdsa) => "TLS with ECDSA",
            Self::ClientAndPeerCertificates(KeyType::Rsa) => "TLS with RSA",
            Self::Users => "plain text, with a user's password",
            Self::CertificateUsers => "TLS with ECDSA for clients, with a user's certificate",
        })
    }
}

/// Creates a CA, a server certificate and a client certificate in `directory`. Returns the server's flags and
/// the client's options.
///
/// # Errors
/// A file cannot be written.
pub(crate) fn create_certificates(
    directory: &Path,
    key_type: KeyType,
) -> Result<(Vec<String>, AccessOptions), BenchError> {
    let failed = |error: rcgen::Error| BenchError::Failed(format!("creating a certificate: {error}"));
    let write = |name: &str, text: String| {
        let path = directory.join(name);
        std::fs::write(&path, text).map_err(BenchError::io(format!("writing {}", path.display())))?;
        Ok::<_, BenchError>(path)
    };
    let mut ca_params = CertificateParams::new(Vec::new()).map_err(failed)?;
    ca_params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    ca_params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let key = KeyPair::generate_for(key_type.algorithm()).map_err(failed)?;
    let ca = write("ca.pem", ca_params.self_signed(&key).map_err(failed)?.pem())?;
    let issuer = Issuer::new(ca_params, key);
    let mut pairs = Vec::new();
    for name in ["server", "client"] {
        let mut params = CertificateParams::new(vec!["127.0.0.1".to_owned()]).map_err(failed)?;
        params.distinguished_name.push(DnType::CommonName, USER.0);
        // etcd's JSON gateway uses the server's certificate as its client certificate.
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let key = KeyPair::generate_for(key_type.algorithm()).map_err(failed)?;
        let signed = params.signed_by(&key, &issuer).map_err(failed)?;
        let cert = write(&format!("{name}.pem"), signed.pem())?;
        pairs.push((cert, write(&format!("{name}-key.pem"), key.serialize_pem())?));
    }
    let flags = vec![
        "--client-cert-auth=true".to_owned(),
        format!("--trusted-ca-file={}", ca.display()),
        format!("--cert-file={}", pairs[0].0.display()),
        format!("--key-file={}", pairs[0].1.display()),
    ];
    let (cert, key) = pairs.swap_remove(1);
    Ok((flags, AccessOptions { cacert: Some(ca), cert: Some(cert), key: Some(key), user: None }))
}

/// Creates the users on a new server and enables authentication.
///
/// # Errors
/// The server rejects a request.
pub(crate) async fn enable_auth(endpoint: &str, access: &AccessOptions) -> Result<(), BenchError> {
    let mut client = AuthClient::new(connect(endpoint, &access.open(endpoint).await?).await?);
    let mut steps = async || -> Result<(), Status> {
        for (name, role) in [("root", "root"), (USER.0, USER.0)] {
            let (name, role) = (name.to_owned(), role.to_owned());
            let user =
                AuthUserAddRequest { name: name.clone(), password: USER.1.to_owned(), ..Default::default() };
            client.user_add(user).await?;
            client.role_add(AuthRoleAddRequest { name: role.clone() }).await?;
            client.user_grant_role(AuthUserGrantRoleRequest { user: name, role }).await?;
        }
        let prefixes = [LoadOptions::default().prefix, PERMITTED_PREFIX.to_owned()];
        let ranges = prefixes.map(|prefix| (prefix_end(prefix.as_bytes()), prefix));
        for (range_end, key) in ranges.into_iter().chain([(Vec::new(), READY.to_owned())]) {
            let perm = Permission {
                perm_type: Type::Readwrite.into(),
                key: key.into(),
                range_end: range_end.into(),
            };
            let name = USER.0.to_owned();
            let grant = AuthRoleGrantPermissionRequest { name, perm: Some(perm) };
            client.role_grant_permission(grant).await?;
        }
        client.auth_enable(AuthEnableRequest {}).await.map(drop)
    };
    steps().await.map_err(BenchError::prepare("creating the users"))
}
