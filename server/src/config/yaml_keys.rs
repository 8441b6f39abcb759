//! Maps flags to keys of the configuration file, following the configuration structs of etcd 3.4 to 3.7.
//!
//! A key is a dot-separated path from the top of the file. Most keys equal the flag's name.

use super::table::{Flag, Status};

/// Flags whose key differs from their name.
const MOVED: &[(&str, &str)] = &[
    ("cert-file", "client-transport-security.cert-file"),
    ("key-file", "client-transport-security.key-file"),
    ("client-cert-file", "client-transport-security.client-cert-file"),
    ("client-key-file", "client-transport-security.client-key-file"),
    ("client-cert-auth", "client-transport-security.client-cert-auth"),
    ("trusted-ca-file", "client-transport-security.trusted-ca-file"),
    ("auto-tls", "client-transport-security.auto-tls"),
    ("client-crl-file", "client-transport-security.client-crl-file"),
    ("client-cert-allowed-cn", "client-transport-security.allowed-cn"),
    ("client-cert-allowed-hostname", "client-transport-security.allowed-hostname"),
    ("peer-cert-file", "peer-transport-security.cert-file"),
    ("peer-key-file", "peer-transport-security.key-file"),
    ("peer-client-cert-file", "peer-transport-security.client-cert-file"),
    ("peer-client-key-file", "peer-transport-security.client-key-file"),
    ("peer-client-cert-auth", "peer-transport-security.client-cert-auth"),
    ("peer-trusted-ca-file", "peer-transport-security.trusted-ca-file"),
    ("peer-auto-tls", "peer-transport-security.auto-tls"),
    ("peer-crl-file", "peer-transport-security.crl-file"),
    ("peer-cert-allowed-cn", "peer-transport-security.allowed-cn"),
    ("peer-cert-allowed-hostname", "peer-transport-security.allowed-hostname"),
    ("peer-skip-client-san-verification", "peer-transport-security.skip-client-san-verification"),
    ("socket-reuse-port", "socket-options.reuse-port"),
    ("socket-reuse-address", "socket-options.reuse-address"),
];

/// Alternative keys for flags.
const ADDITIONAL: &[(&str, &str)] = &[
    ("discovery-token", "discovery-config.token"),
    ("discovery-endpoints", "discovery-config.client.endpoints"),
    ("discovery-request-timeout", "discovery-config.client.request-timeout"),
    ("discovery-dial-timeout", "discovery-config.client.dial-timeout"),
    ("discovery-keepalive-time", "discovery-config.client.keepalive-time"),
    ("discovery-keepalive-timeout", "discovery-config.client.keepalive-timeout"),
    ("discovery-cert", "discovery-config.client.secure.cert"),
    ("discovery-key", "discovery-config.client.secure.key"),
    ("discovery-cacert", "discovery-config.client.secure.cacert"),
    ("discovery-insecure-transport", "discovery-config.client.secure.insecure-transport"),
    ("discovery-insecure-skip-tls-verify", "discovery-config.client.secure.insecure-skip-tls-verify"),
    ("discovery-user", "discovery-config.client.auth.username"),
    ("discovery-password", "discovery-config.client.auth.password"),
    ("experimental-snapshot-catchup-entries", "experimental-snapshot-catch-up-entries"),
    // etcd reads fields without a JSON tag by their Go names. Its file has no other key for a CRL.
    ("client-crl-file", "ClientTLSInfo.CRLFile"),
    ("client-cert-allowed-cn", "ClientTLSInfo.AllowedCN"),
    ("client-cert-allowed-hostname", "ClientTLSInfo.AllowedHostname"),
    ("peer-crl-file", "PeerTLSInfo.CRLFile"),
    ("peer-cert-allowed-cn", "PeerTLSInfo.AllowedCN"),
    ("peer-cert-allowed-hostname", "PeerTLSInfo.AllowedHostname"),
    ("peer-skip-client-san-verification", "PeerTLSInfo.SkipClientSANVerify"),
    ("snapshot-catchup-entries", "SnapshotCatchUpEntries"),
];

/// Keys of etcd that have no flag and no effect.
pub(super) const IGNORED: &[&str] = &[
    "client-transport-security.skip-client-san-verification",
    "discovery-config.client.auth.token",
    "discovery-config.client.max-recv-bytes",
    "discovery-config.client.max-request-bytes",
    "discovery-config.client.secure.server-name",
    "grpc-additional-server-options",
];

/// Returns the keys that set a flag. If a file has several, the last in this order wins.
pub(super) fn keys(flag: &'static Flag) -> impl Iterator<Item = &'static str> {
    let key = move |(name, key): &(&str, &'static str)| (*name == flag.name).then_some(*key);
    let main = MOVED.iter().find_map(key).unwrap_or(flag.name);
    let has_key = flag.status != Status::Legacy && !matches!(flag.name, "config-file" | "version");
    has_key.then_some(main).into_iter().chain(ADDITIONAL.iter().filter_map(key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_belongs_to_a_flag() {
        for (name, key) in MOVED.iter().chain(ADDITIONAL) {
            assert!(super::super::table::find(name).is_some(), "{key}");
        }
    }
}
