//! `--dry-run-successor`: checks that this member can succeed the running member with the same peer URLs in a conversion.
//!
//! That *predecessor* leaves the cluster before its successor can start, and the cluster tolerates fewer failures until
//! the successor is verified. Whatever would prevent the start or the verification must therefore fail here. The data
//! directory's contents do not matter, because the conversion moves them away.

use std::io::ErrorKind;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use cairn_client::dial::Dialer;
use cairn_client::http1::{Request, SendError, send_once};
use cairn_client::peers::fetch_members;
use cairn_client::tls::{Connector, TlsOptions};
use cairn_core::api::Member;
use cairn_core::url::has_url;
use cairn_datadir::data_dir::DataDir;
use cairn_datadir::peer_urls::same_urls;
use cairn_datadir::takeover::check_shadow_space;
use cairn_net::listener::{Listener, SocketOptions};
use cairn_rafthttp::peer;
use futures::future::join_all;
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::preflight::{Report, Verdict};
use crate::config::{Comparison, Config, Tls, Url, join_urls};
use crate::shadow::{database_bytes, try_urls};

const TIMEOUT: Duration = Duration::from_secs(10);
const PAGE_BYTES_MAX: usize = 1 << 20;
/// The preface of an HTTP/2 client, with empty settings.
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// How a TLS port treats a client without a certificate. Among several ports, the last variant decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Anonymous {
    /// Nothing listens, so no client can lose its access.
    Down,
    Unknown,
    Rejected,
    Served,
}

pub(super) async fn check(report: &mut Report, config: &Config, comparison: Comparison) {
    let dir = config.dir();
    report.running = true;
    if config.wal_dir.is_some() {
        report.check_directory("WAL directory", dir.wal());
    }
    let Some(dialer) = report.check_host(config, &dir).map(|security| security.dialer) else { return };
    check_certificate(report, "peer", &config.peer_tls, &config.initial_advertise_peer_urls);
    check_certificate(report, "client", &config.client_tls, &config.advertise_client_urls);
    check_listeners(report, "client", &config.listen_client_urls, &config.advertise_client_urls);
    if config.force_new_cluster {
        report.add(Verdict::Failed, "--force-new-cluster would take effect at the member's next restart");
    }
    check_http_ports(report, config).await;
    if let Err(error) = check_cluster(report, config, &dir, &dialer, comparison).await {
        report.add(Verdict::Failed, error);
    }
}

async fn check_cluster(
    report: &mut Report,
    config: &Config,
    dir: &DataDir,
    dialer: &Dialer,
    comparison: Comparison,
) -> Result<(), String> {
    let (initial, local) = super::configured_cluster(config)?;
    let urls: Vec<String> = initial.members().flat_map(|member| member.peer_urls.clone()).collect();
    let listed = fetch_members(dialer, &urls, TIMEOUT).await;
    let (cluster, members) = listed.map_err(|error| format!("{error}: {}", error.reasons.join("; ")))?;
    let predecessor = members.iter().find(|member| same_urls(&member.peer_urls, &local.peer_urls).is_ok());
    let predecessor =
        predecessor.ok_or_else(|| format!("no member has the peer URLs {}", local.peer_urls.join(",")))?;
    report.add(Verdict::Passed, format!("this member would succeed member {:x}", predecessor.id));
    let own_urls: Vec<Url> = local.peer_urls.iter().filter_map(|url| Url::parse(url).ok()).collect();
    check_listeners(report, "peer", &config.listen_peer_urls, &own_urls);
    for other in members.iter().filter(|member| member.id != predecessor.id) {
        check_distinct(report, config, predecessor, other);
    }
    if config.client_tls.options.demands_certificate() {
        check_anonymous_clients(report, config, predecessor).await;
    }

    // The order of the replacements is open, so any other voter may be the only one left to compare with.
    let mut file_bytes = 0;
    for member in members.iter().filter(|member| !member.is_learner && member.id != predecessor.id) {
        let release = try_urls(&member.peer_urls, |url| peer::release(dialer, url)).await;
        let release = release.map_err(|why| format!("the peer port of member {:x}: {why}", member.id))?;
        release.check()?;
        match database_bytes(config, cluster, member).await {
            Ok(bytes) => {
                report.add(Verdict::Passed, format!("member {:x} would send its snapshots", member.id));
                file_bytes = file_bytes.max(bytes);
            }
            Err(why) => report.add(
                if comparison == Comparison::Full { Verdict::Failed } else { Verdict::Warning },
                format!("the new member could not compare its whole state: {why}"),
            ),
        }
    }
    if let Some(quota) = config.quota_backend_bytes.filter(|quota| *quota < file_bytes) {
        report.add(
            Verdict::Failed,
            format!("--quota-backend-bytes is {quota}, but the cluster's database has {file_bytes} bytes"),
        );
    }
    report.check("there is space for the database and its snapshots", check_shadow_space(dir, file_bytes));
    let peer_urls: Vec<_> = members.iter().map(|member| member.peer_urls.clone()).collect();
    report.check_paths(dialer, &peer_urls).await;
    Ok(())
}

/// Checks that connections to the `advertised` URLs would reach this member.
fn check_listeners(report: &mut Report, side: &str, listeners: &[Url], advertised: &[Url]) {
    let serves = |listener: &Url, url: &Url| {
        if listener.is_unix() || url.is_unix() {
            true
        } else if listener.port_number() == url.port_number() {
            listener.is_tls() == url.is_tls()
        } else {
            // Behind a port mapping, the predecessor occupies the right port.
            Listener::bind(&listener.to_string(), &SocketOptions::default()).is_err()
        }
    };
    if !advertised.iter().any(|url| listeners.iter().any(|listener| serves(listener, url))) {
        let advertised = join_urls(advertised);
        report.add(
            Verdict::Failed,
            format!("--listen-{side}-urls lacks the scheme and the port of {advertised}"),
        );
    }
}

/// Checks that this member has no address of `other`, unless the predecessor has it too.
fn check_distinct(report: &mut Report, config: &Config, predecessor: &Member, other: &Member) {
    // The name selects the predecessor in the initial cluster, so a wrong name shows in the advertised URLs.
    if config.initial_advertise_peer_urls.iter().any(|url| has_url(&other.peer_urls, &url.to_string())) {
        let text = format!(
            "--name selects member {:x}, but the peer URLs are those of {:x}",
            predecessor.id, other.id
        );
        report.add(Verdict::Failed, text);
    }
    for url in config.listen_peer_urls.iter().chain(&config.listen_client_urls).map(Url::to_string) {
        let has = |member: &Member| has_url(&member.peer_urls, &url) || has_url(&member.client_urls, &url);
        if has(other) && !has(predecessor) {
            report.add(Verdict::Failed, format!("member {:x} listens at {url}", other.id));
        }
    }
}

/// Checks what others will demand of the certificate that this member serves at the `advertised` URLs.
fn check_certificate(report: &mut Report, side: &str, tls: &Tls, advertised: &[Url]) {
    let hosts: Vec<&str> =
        advertised.iter().filter(|url| url.is_tls() && !url.is_unix()).map(|url| url.host.as_str()).collect();
    let served = TlsOptions {
        cert_file: tls.options.cert_file.clone(),
        key_file: tls.options.key_file.clone(),
        skip_verification: true,
        ..TlsOptions::default()
    };
    let certificate = Connector::open(&served).ok().and_then(|connector| connector.certificate());
    let Some(certificate) = certificate.filter(|_| !hosts.is_empty()) else { return };
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let now = i64::try_from(now).unwrap_or(i64::MAX);
    let name = format!("the {side} certificate {}", certificate.subject);
    let list = hosts.join(" or ");
    let result = if !(certificate.not_before..=certificate.not_after).contains(&now) {
        Err(format!("{name} has expired, or is not valid yet"))
    } else if !hosts.iter().any(|host| certificate.is_valid_for(host)) {
        Err(format!("{name} is not valid for {list}"))
    } else {
        Ok(())
    };
    report.check(format!("{name} is valid for {list}"), result);
}

/// Checks the plain ports for HTTP. The predecessor need not have them, and `cairnctl` does not know them.
async fn check_http_ports(report: &mut Report, config: &Config) {
    let urls = config.listen_client_http_urls.iter().chain(&config.listen_metrics_urls);
    for url in urls.filter(|url| url.scheme == "http") {
        match fetch_json(url, "/health").await {
            Err(error) if error.is_dial_failure => {}
            Ok(health) if health["health"].is_string() => {
                let keys = fetch_json(url, "/v2/keys").await.unwrap_or_default();
                if keys["node"]["nodes"].as_array().is_some_and(|nodes| !nodes.is_empty()) {
                    report.add(Verdict::Failed, "the cluster has keys of the v2 API");
                }
            }
            _ => report
                .add(Verdict::Failed, format!("another program than the running member listens at {url}")),
        }
    }
}

/// Returns null if the page is not JSON.
async fn fetch_json(url: &Url, path: &str) -> Result<Value, SendError> {
    let dialer = Dialer::default();
    let request = Request::new("GET", &format!("http://{}{path}", url.host_port()));
    let fetch = async {
        let body = send_once(&dialer, &request).await?.read(PAGE_BYTES_MAX).await;
        Ok(serde_json::from_slice(&body.unwrap_or_default()).unwrap_or_default())
    };
    tokio::time::timeout(TIMEOUT, fetch).await.unwrap_or_else(|_| Err(SendError::timed_out()))
}

/// Checks that the predecessor demands certificates too. The lack of a response proves nothing.
async fn check_anonymous_clients(report: &mut Report, config: &Config, predecessor: &Member) {
    // A host cannot always reach its own advertised address.
    let listeners = config.listen_client_urls.iter().map(Url::to_string);
    let urls: Vec<_> = predecessor.client_urls.iter().cloned().chain(listeners).collect();
    let attempts = urls.iter().filter(|url| url.starts_with("https:")).map(|url| try_anonymous(url, TIMEOUT));
    match join_all(attempts).await.into_iter().max() {
        Some(Anonymous::Served) => report.add(
            Verdict::Failed,
            "--trusted-ca-file or --client-cert-auth would lock out the clients without a certificate, which the \
             running member serves",
        ),
        Some(Anonymous::Unknown) => report.add(
            Verdict::Failed,
            "cannot tell whether the running member serves clients without a certificate, because its client port does \
             not respond; repeat the check",
        ),
        Some(Anonymous::Down | Anonymous::Rejected) | None => {}
    }
}

/// Connects without a certificate, and sends no secret.
async fn try_anonymous(url: &str, limit: Duration) -> Anonymous {
    let options = TlsOptions { skip_verification: true, ..TlsOptions::default() };
    let Ok(dialer) = Connector::open(&options).map(Dialer::from) else { return Anonymous::Unknown };
    let Ok(uri) = url.parse() else { return Anonymous::Unknown };
    if !dialer.look_up(url).await {
        return Anonymous::Unknown;
    }
    // In TLS 1.3, the rejection follows the client's part of the handshake.
    let exchange = async {
        let mut stream = dialer.http2(&uri).await?;
        stream.write_all(HTTP2_PREFACE).await?;
        stream.flush().await?;
        stream.read_u8().await
    };
    let Ok(result) = tokio::time::timeout(limit, exchange).await else { return Anonymous::Unknown };
    match result.map_err(|error| error.kind()) {
        Ok(_) => Anonymous::Served,
        Err(ErrorKind::ConnectionRefused) => Anonymous::Down,
        // A failed handshake or an alert, or the end of the connection that may overtake the alert.
        Err(ErrorKind::Other | ErrorKind::InvalidData) => Anonymous::Rejected,
        Err(ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe) => {
            Anonymous::Rejected
        }
        Err(_) => Anonymous::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_silent_port_does_not_count_as_one_that_demands_certificates() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("https://{}", silent.local_addr().unwrap());
        assert_eq!(try_anonymous(&url, Duration::from_millis(50)).await, Anonymous::Unknown);
    }
}
