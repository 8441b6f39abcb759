//! A shadow's access to the client ports of etcd's members.
//!
//! Invariant: the password goes only to a URL that has reported the IDs of the cluster and of the member.

use cairn_client::dial::Dialer;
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

/// Checks that a voter of `cluster` would send a snapshot. Returns the first member's problem as the error.
pub(crate) async fn check_access(config: &Config, cluster: &Cluster) -> Result<(), String> {
    let mut first = None;
    for member in cluster.voters() {
        match async { client::check_root(&connect(config, cluster.id(), member).await?).await }.await {
            Ok(()) => return Ok(()),
            Err(why) => first = first.or(Some(problem(member.id, &why).text)),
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
        trusted_ca_file,
        ..Default::default()
    };
    let uses_tls = tls != TlsOptions::default();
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
    let url = checked.await.map_err(|why| format!("its client URL is not usable: {why}"))?;
    let pool = Pool::advertised(dialer, cluster, url);
    Ok(match login {
        Some((name, password)) => pool.logged_in(name, password),
        None => pool,
    })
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
