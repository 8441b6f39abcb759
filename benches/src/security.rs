//! Sets up client authentication on a measured server: certificates before the server starts, and users
//! afterwards.
//!
//! The certificates use ECDSA P-256 and are stored in the server's temporary directory. The user may access
//! only the load's keys, so that each request goes through a realistic permission check.

use std::path::Path;

use cairn_client::proto::authpb::Permission;
use cairn_client::proto::authpb::permission::Type;
use cairn_client::proto::etcdserverpb::auth_client::AuthClient;
use cairn_client::proto::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthUserAddRequest,
    AuthUserGrantRoleRequest,
};
use cairn_core::types::prefix_end;
use cairn_harness::grpc;
use rcgen::{
    BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
};
use tonic::Status;

use crate::access::AccessOptions;
use crate::connection::READY;
use crate::error::BenchError;
use crate::options::LoadOptions;

/// The name and password of the user that runs the loads.
pub(crate) const USER: (&str, &str) = ("bench", "bench-password");

/// How a server authenticates its clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Security {
    /// Plain text without authentication.
    #[default]
    Open,
    /// Plain text without authentication, with the v2 API enabled.
    OpenWithV2,
    /// TLS with client certificates.
    Certificates,
    /// The same between the members too.
    ClientAndPeerCertificates,
    /// Plain text with a user that may access the load's keys.
    Users,
}

/// Creates a CA, a server certificate and a client certificate in `directory`. Returns the server's flags and
/// the client's options.
///
/// # Errors
/// A file cannot be written.
pub(crate) fn create_certificates(directory: &Path) -> Result<(Vec<String>, AccessOptions), BenchError> {
    let failed = |error: rcgen::Error| BenchError::Failed(format!("creating a certificate: {error}"));
    let write = |name: &str, text: String| {
        let path = directory.join(name);
        std::fs::write(&path, text).map_err(BenchError::io(format!("writing {}", path.display())))?;
        Ok::<_, BenchError>(path)
    };
    let mut ca_params = CertificateParams::new(Vec::new()).map_err(failed)?;
    ca_params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    ca_params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let key = KeyPair::generate().map_err(failed)?;
    let ca = write("ca.pem", ca_params.self_signed(&key).map_err(failed)?.pem())?;
    let issuer = Issuer::new(ca_params, key);
    let mut pairs = Vec::new();
    for name in ["server", "client"] {
        let mut params = CertificateParams::new(vec!["127.0.0.1".to_owned()]).map_err(failed)?;
        // etcd's JSON gateway uses the server's certificate as its client certificate.
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let key = KeyPair::generate().map_err(failed)?;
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
pub(crate) async fn enable_auth(endpoint: &str) -> Result<AccessOptions, BenchError> {
    let mut client = AuthClient::new(grpc::connect(endpoint).await?);
    let mut steps = async || -> Result<(), Status> {
        for (name, role) in [("root", "root"), (USER.0, USER.0)] {
            let (name, role) = (name.to_owned(), role.to_owned());
            let user =
                AuthUserAddRequest { name: name.clone(), password: USER.1.to_owned(), ..Default::default() };
            client.user_add(user).await?;
            client.role_add(AuthRoleAddRequest { name: role.clone() }).await?;
            client.user_grant_role(AuthUserGrantRoleRequest { user: name, role }).await?;
        }
        let keys = LoadOptions::default().prefix;
        let end = prefix_end(keys.as_bytes());
        for (key, range_end) in [(keys, end), (READY.to_owned(), Vec::new())] {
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
    steps().await.map_err(BenchError::prepare("creating the users"))?;
    Ok(AccessOptions { user: Some(format!("{}:{}", USER.0, USER.1)), ..AccessOptions::default() })
}
