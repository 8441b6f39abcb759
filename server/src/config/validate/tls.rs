//! Validates the TLS flags without opening any file. An `https` listener without a certificate is an error.

use cairn_client::tls::{TlsError, TlsOptions, Version};

use super::super::urls::Url;
use super::super::values::Values;
use super::super::{ConfigError, Notice, Tls};
use crate::log::LogLevel;

/// The TLS options for client and peer connections.
pub(super) struct Sides {
    pub(super) client: Tls,
    pub(super) peer: Tls,
}

/// Reads and checks the options.
pub(super) fn options(values: &Values, notices: &mut Vec<Notice>) -> Result<Sides, ConfigError> {
    let peer = side(values, "peer-", notices)?;
    let client = side(values, "", notices)?;
    check_listeners(values, &client, &peer)?;
    for (name, label, auth_flag, side) in [
        ("listen-peer-urls", "peer-url", "--peer-client-cert-auth", &peer),
        ("listen-client-urls", "client-url", "--client-cert-auth", &client),
        ("listen-client-http-urls", "client-url", "--client-cert-auth", &client),
    ] {
        for url in values.urls(name).iter().filter(|url| !url.is_tls()) {
            let url = url.to_string();
            let mut warn = |text: String| notices.push(Notice::new(LogLevel::Warn, text, &[(label, &url)]));
            if side.options.has_certificate() {
                warn(
                    "scheme is HTTP while key and cert files are present; ignoring key and cert files"
                        .to_owned(),
                );
            }
            if side.options.client_cert_auth {
                warn(format!(
                    "scheme is HTTP while {auth_flag} is enabled; ignoring client cert auth for this URL"
                ));
            }
        }
    }
    Ok(Sides { client, peer })
}

/// Reads the client or peer flags, whose names start with `prefix`.
fn side(values: &Values, prefix: &str, notices: &mut Vec<Notice>) -> Result<Tls, ConfigError> {
    let text = |name: &str| values.str(&format!("{prefix}{name}"));
    let file = |name: &str| Some(text(name)).filter(|path| !path.is_empty()).map(Into::into);
    let is_peer = !prefix.is_empty();
    let who = if is_peer { "peer" } else { "client" };
    let allowed_cn = format!("{who}-cert-allowed-cn");
    let version =
        |name: &str| Version::parse(values.str(name)).map_err(|error| config_error(values, name, error));
    let options = TlsOptions {
        refuse_common_name: false,
        cert_file: file("cert-file"),
        key_file: file("key-file"),
        client_cert_file: file("client-cert-file"),
        client_key_file: file("client-key-file"),
        trusted_ca_file: file("trusted-ca-file"),
        crl_file: file(if is_peer { "crl-file" } else { "client-crl-file" }),
        client_cert_auth: values.bool(&format!("{prefix}client-cert-auth")),
        allowed_common_names: values.names(&allowed_cn),
        allowed_hostnames: values.names(&format!("{who}-cert-allowed-hostname")),
        skip_verification: false,
        version_min: version("tls-min-version")?.unwrap_or_default(),
        version_max: version("tls-max-version")?,
        cipher_suites: values.names("cipher-suites"),
    };
    let about = if options.allowed_common_names.is_empty() { "cipher-suites" } else { &allowed_cn };
    let warnings = options.check().map_err(|error| config_error(values, about, error))?;
    if is_peer {
        notices.extend(warnings.into_iter().map(Notice::warn));
    }
    let mut auto = values.bool(&format!("{prefix}auto-tls"));
    if auto && options.has_certificate() {
        notices.push(Notice::warn(format!("ignoring {who} auto TLS since certs given")));
        auto = false;
    }
    // The peer certificate is also used for dialing. The client certificate is needed only for an `https`
    // listener.
    let urls = ["listen-client-urls", "listen-client-http-urls", "listen-metrics-urls"];
    let needed = is_peer || urls.iter().any(|name| values.urls(name).iter().any(Url::is_tls));
    if needed && options.cert_file.is_some() != options.key_file.is_some() {
        let error = TlsError(format!(
            "KeyFile and CertFile must both be present[key: {}, cert: {}]",
            text("key-file"),
            text("cert-file")
        ));
        let given = if options.cert_file.is_some() { "cert-file" } else { "key-file" };
        return Err(config_error(values, &format!("{prefix}{given}"), error));
    }
    Ok(Tls {
        options,
        auto,
        check_address: !(is_peer && values.bool("peer-skip-client-san-verification")),
        self_signed_years: values.uint("self-signed-cert-validity"),
    })
}

/// Checks that every `https` listener has a certificate, either given or generated.
fn check_listeners(values: &Values, client: &Tls, peer: &Tls) -> Result<(), ConfigError> {
    for name in ["listen-peer-urls", "listen-client-urls", "listen-client-http-urls", "listen-metrics-urls"] {
        let side = if name == "listen-peer-urls" { peer } else { client };
        if side.auto || side.options.has_certificate() {
            continue;
        }
        let Some(url) = values.urls(name).into_iter().find(Url::is_tls) else { continue };
        let text = match name {
            "listen-peer-urls" | "listen-metrics-urls" => {
                format!(
                    "cannot listen on TLS for {}: KeyFile and CertFile are not presented",
                    url.host_port()
                )
            }
            _ => format!(
                "TLS key/cert (--cert-file, --key-file) must be provided for client url {url} with HTTPS scheme"
            ),
        };
        let error = config_error(values, name, TlsError(text));
        return Err(match name {
            // The first line is the message of etcd 3.4, and the note is that of later releases.
            "listen-metrics-urls" => error.note(
                "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url",
            ),
            _ => error,
        });
    }
    Ok(())
}

fn config_error(values: &Values, name: &str, error: TlsError) -> ConfigError {
    values.bare_error(name, error.0)
}
