//! A shadow's access to the client ports of etcd's members.
//!
//! Invariant: the password goes only to a URL that has reported the IDs of the cluster and of the member, and never
//! over TLS without a verified certificate.

use std::time::Duration;

use cairn_client::dial::{Dialer, Target};
use cairn_client::tls::{Connector, TlsOptions};
use cairn_client::{Pool, advertised};
use cairn_core::api::Member;
use cairn_core::cluster::Cluster;
use cairn_core::types::{ClusterId, MemberId};
use cairn_rafthttp::client;

use crate::config::{Config, read_login};
use crate::metrics::Problem;

const LOGIN_FLAG: &str = "--shadow-login-file";
/// The texts by which etcd's releases refuse a caller.
const REFUSALS: [&str; 5] = [
    "user name is empty",
    "permission denied",
    "user name not found",
    "user not found",
    "authentication failed",
];
/// How often a check is attempted, and the pause between two attempts. An election can interrupt one.
const ATTEMPTS: u32 = 3;
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Checks that a voter of `cluster` would send a snapshot. Returns the first member's problem as the error.
pub(crate) async fn check_access(config: &Config, cluster: &Cluster) -> Result<(), String> {
    let mut first = None;
    for member in cluster.voters() {
        match connect_as_root(config, cluster.id(), member).await {
            Ok(_) => return Ok(()),
            Err(why) => first = first.or(Some(problem(member.id, &why).text)),
        }
    }
    first.map_or(Ok(()), Err)
}

/// Returns the size of the snapshot that `member` would send.
pub(crate) async fn database_bytes(
    config: &Config,
    cluster: ClusterId,
    member: &Member,
) -> Result<u64, String> {
    let attempt =
        async || client::progress(&connect_as_root(config, cluster, member).await?, member.id).await;
    let mut result = attempt().await;
    for _ in 1..ATTEMPTS {
        if result.is_err() {
            tokio::time::sleep(RETRY_DELAY).await;
            result = attempt().await;
        }
    }
    result.map(|progress| progress.database_bytes).map_err(|why| problem(member.id, &why).text)
}

async fn connect_as_root(config: &Config, cluster: ClusterId, member: &Member) -> Result<Pool, String> {
    let pool = connect(config, cluster, member).await?;
    client::check_root(&pool).await?;
    Ok(pool)
}

/// Returns a client of one member. The files are read each time, so that an operator can replace them.
pub(super) async fn connect(config: &Config, cluster: ClusterId, member: &Member) -> Result<Pool, String> {
    let TlsOptions { cert_file, key_file, client_cert_file, client_key_file, trusted_ca_file, .. } =
        config.client_tls.options.clone();
    let tls = TlsOptions {
        cert_file,
        key_file,
        client_cert_file,
        client_key_file,
        // No CA has signed the certificates that members with this flag generate. The IDs are public, so they cannot
        // replace a certificate for a login.
        skip_verification: config.client_tls.auto
            && trusted_ca_file.is_none()
            && config.shadow_login_file.is_none(),
        trusted_ca_file,
        ..Default::default()
    };
    let uses_tls = config.client_tls.auto || tls != TlsOptions::default();
    let dialer: Dialer = if uses_tls {
        Connector::open(&tls).map_err(|error| error.to_string())?.into()
    } else {
        Dialer::default()
    };
    let login = config.shadow_login_file.as_deref().map(read_login).transpose()?;
    let urls = advertised::keep_tls(&member.client_urls, uses_tls);
    let checked = try_urls(&urls, |url| {
        let checked = advertised::check_member_at(&dialer, url, cluster, member.id);
        async move { checked.await.map(|()| url.to_owned()) }
    });
    let url = checked
        .await
        .map_err(|why| format!("its client URL is not usable: {why}{}", advice(config, &tls, &urls)))?;
    let pool = Pool::advertised(dialer, cluster, url);
    Ok(match login {
        Some((name, password)) => pool.logged_in(name, password),
        None => pool,
    })
}

/// Returns the usual remedy for a failed handshake. The status is public, so the text names no file.
fn advice(config: &Config, tls: &TlsOptions, urls: &[String]) -> &'static str {
    if tls.skip_verification || !urls.iter().any(|url| Target::parse(url).is_ok_and(|target| target.is_tls()))
    {
        ""
    } else if tls.trusted_ca_file.is_some() {
        "; if that member runs, check that --client-cert-file, or else --cert-file, has a certificate with the usage clientAuth"
    } else if config.client_tls.auto {
        "; a login needs a verified certificate, so join the members' generated certificates in one file, and name it in the variable SSL_CERT_FILE"
    } else {
        "; if that member has a certificate of a private CA, name the CA's file in the variable SSL_CERT_FILE"
    }
}

/// Describes a failed request to a member, with the remedy if the shadow lacks a login.
pub(super) fn problem(member: MemberId, why: &str) -> Problem {
    if why.starts_with(LOGIN_FLAG) {
        Problem::lasting(why)
    } else if REFUSALS.iter().any(|text| why.contains(text)) {
        Problem::lasting(format!(
            "member {member:x}: {why}; authentication is enabled, so {LOGIN_FLAG} must name a user with the role root, and its password"
        ))
    } else {
        Problem::transient(format!("member {member:x}: {why}"))
    }
}

/// Returns the first success, or the last error.
pub(crate) async fn try_urls<'a, T, F>(urls: &'a [String], query: impl Fn(&'a str) -> F) -> Result<T, String>
where
    F: Future<Output = Result<T, String>>,
{
    let mut result = Err("it has no URL".to_owned());
    for url in urls {
        result = query(url).await;
        if result.is_ok() {
            break;
        }
    }
    result
}
