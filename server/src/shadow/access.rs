//! A shadow's access to the client ports of etcd's members.
//!
//! Invariant: the password goes only to a URL that has reported the IDs of the cluster and of the member, and never
//! over TLS without a verified certificate.

use cairn_client::dial::{Dialer, Target};
use cairn_client::tls::{Connector, TlsOptions};
use cairn_client::{Pool, advertised};
use cairn_core::api::Member;
use cairn_core::types::{ClusterId, MemberId};
use cairn_rafthttp::client;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;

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

/// Checks that one of the `voters` would send a snapshot. Returns a lasting problem if there is one, or else the first.
pub(crate) async fn check_access(
    config: &Config,
    cluster: ClusterId,
    voters: &[&Member],
) -> Result<(), Problem> {
    let attempt = async |member: &Member| client::check_root(&connect(config, cluster, member).await?).await;
    let mut attempts: FuturesUnordered<_> = voters
        .iter()
        .map(async |member| attempt(member).await.map_err(|why| problem(member.id, &why)))
        .collect();
    let mut first = None;
    while let Some(result) = attempts.next().await {
        match result {
            Err(problem) if !problem.is_lasting => first = first.or(Some(problem)),
            result => return result,
        }
    }
    first.map_or(Ok(()), Err)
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
            "member {member:x}: {why}; authentication is enabled, so {LOGIN_FLAG} must name a user with the role root, and its password. \
             With --config-file, only the key shadow-login-file in that file counts"
        ))
    } else {
        Problem::transient(format!("member {member:x}: {why}"))
    }
}

/// Returns the first success, or the last error.
pub(super) async fn try_urls<'a, T, F>(urls: &'a [String], query: impl Fn(&'a str) -> F) -> Result<T, String>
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
