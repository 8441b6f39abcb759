//! The table of all flags.
//!
//! Parsing, environment variables, YAML keys, the help text and `docs/configuration.md` all derive from it.
//! `Values` panics if code reads a flag whose status is not [`Status::Works`], so no flag in use can be listed as ignored.
//!
//! A flag that Cairn does not implement is [`Status::Refused`] if starting without its effect would be worse than
//! not starting.

use cairn_core::go::{parse_duration, quote};

use super::syntax::{NumberError, parse_bool, parse_int, parse_uint};
use super::{gates, urls};

/// As in etcd, this flag matters only beside `--enable-v2`.
pub(super) const V2_ON_V3: &str = "experimental-enable-v2v3";

/// The grammar of a flag's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// True or false. Turning it off requires `=false`.
    Bool,
    /// Unsigned, 64 bits.
    Uint,
    /// Unsigned, 32 bits. etcd words its parse errors differently.
    Uint32,
    /// Signed, 64 bits. Error messages call it `int`.
    Int,
    /// Signed, 64 bits.
    Int64,
    /// A Go duration.
    Duration,
    /// Any string. Validation decides what is allowed.
    Str,
    /// Comma-separated strings; a sequence in YAML.
    StrList,
    /// Comma-separated names; in YAML also a sequence, whose names may contain commas.
    Names,
    /// One of these words.
    Enum(&'static [&'static str]),
    /// Several of these words, comma separated.
    Enums(&'static [&'static str]),
    /// A list of URLs.
    Urls,
    /// A list of URLs or `*`.
    Origins,
    /// Feature gates.
    Gates,
    /// A flag of etcd 0.x, whose optional value is ignored.
    Ignored,
}

/// The effect of setting a flag.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Status {
    /// The flag takes effect.
    Works,
    /// The flag is accepted, and a warning gives this reason why it has no effect.
    NoOp(&'static str),
    /// Any value but the default prevents the start, with this reason.
    Refused(&'static str),
    /// An old spelling of another flag.
    Alias(&'static str),
    /// An old spelling of a feature gate.
    GateAlias(&'static str),
    /// A flag of etcd 0.x, accepted with etcd's warning.
    Legacy,
}

/// One flag.
#[derive(Debug)]
pub struct Flag {
    /// The flag's heading in the help text.
    pub section: &'static str,
    /// The name without dashes.
    pub name: &'static str,
    /// The default value, in flag syntax.
    pub default: &'static str,
    /// The grammar of its value.
    pub kind: Kind,
    /// The first etcd release with this flag (`3.4` means 3.4.23 or older), or `cairn` if etcd lacks it.
    pub since: &'static str,
    /// The flag's effect in Cairn.
    pub status: Status,
    /// One sentence of help.
    pub help: &'static str,
}

impl Kind {
    /// Returns whether the flag may be given without a value.
    pub fn value_is_optional(self) -> bool {
        matches!(self, Kind::Bool | Kind::Ignored)
    }

    /// Checks a value in flag syntax. The error is the part of etcd's message that follows the flag's name.
    pub fn check(self, value: &str) -> Result<(), String> {
        let parse_error = || "parse error".to_owned();
        let number = |why: NumberError| match why {
            NumberError::Syntax => "parse error".to_owned(),
            NumberError::Range => "value out of range".to_owned(),
        };
        match self {
            Kind::Bool => parse_bool(value).map(drop).ok_or_else(parse_error),
            Kind::Uint => parse_uint(value, 64).map(drop).map_err(number),
            Kind::Uint32 => parse_uint(value, 32).map(drop).map_err(|why| {
                let why = match why {
                    NumberError::Syntax => "invalid syntax",
                    NumberError::Range => "value out of range",
                };
                format!("strconv.ParseUint: parsing {}: {why}", quote(value))
            }),
            Kind::Int | Kind::Int64 => parse_int(value).map(drop).map_err(number),
            Kind::Duration => parse_duration(value).map(drop).map_err(|_| parse_error()),
            Kind::Enum(words) if words.contains(&value) => Ok(()),
            Kind::Enum(_) => Err("invalid value".to_owned()),
            Kind::Enums(words) => match value.split(',').find(|word| !words.contains(word)) {
                Some(word) => Err(format!("invalid value {}", quote(word))),
                None => Ok(()),
            },
            Kind::Urls => urls::parse_list(value).map(drop),
            Kind::Origins if value == "*" => Ok(()),
            Kind::Origins => urls::parse_list(value).map(drop),
            Kind::Gates => gates::parse(value).map(drop),
            Kind::Str | Kind::StrList | Kind::Names | Kind::Ignored => Ok(()),
        }
    }
}

impl Flag {
    /// Returns the default as the documentation shows it.
    pub fn shown_default(&self) -> &'static str {
        if self.name == "data-dir" { "${name}.etcd" } else { self.default }
    }

    /// Returns the environment variable that sets this flag.
    pub fn env(&self) -> String {
        format!("ETCD_{}", self.name.to_ascii_uppercase().replace('-', "_"))
    }
}

/// Looks up a flag by name.
pub fn find(name: &str) -> Option<&'static Flag> {
    FLAGS.iter().find(|flag| flag.name == name)
}

const fn flag(
    section: &'static str,
    name: &'static str,
    default: &'static str,
    kind: Kind,
    since: &'static str,
    status: Status,
    help: &'static str,
) -> Flag {
    Flag { section, name, default, kind, since, status, help }
}

use Kind::*;
use Status::*;

/// Every flag, in the order of the help text.
#[rustfmt::skip]
pub static FLAGS: &[Flag] = &[
    // Member
    flag("Member", "name", "default", Str, "3.4", Works, "Name of this member; it must appear in --initial-cluster."),
    flag("Member", "data-dir", "", Str, "3.4", Works, "Directory of this member's data; '${name}.etcd' when empty."),
    flag("Member", "wal-dir", "", Str, "3.4", Works, "Separate directory for the write-ahead log."),
    flag("Member", "snapshot-count", "10000", Uint, "3.4", Works, "The log is trimmed when it exceeds --snapshot-catchup-entries by this many entries."),
    flag("Member", "snapshot-catchup-entries", "5000", Uint, "3.6", Works, "Applied log entries to keep, so that slow followers can catch up without a snapshot; 0 means 5000."),
    flag("Member", "heartbeat-interval", "100", Uint, "3.4", Works, "Milliseconds between the leader's heartbeats."),
    flag("Member", "election-timeout", "1000", Uint, "3.4", Works, "Milliseconds without a leader before an election; at least five heartbeats."),
    flag("Member", "initial-election-tick-advance", "true", Bool, "3.4", Works, "Shorten the first election after a start."),
    flag("Member", "listen-peer-urls", "http://localhost:2380", Urls, "3.4", Works, "URLs to listen on for other members."),
    flag("Member", "listen-client-urls", "http://localhost:2379", Urls, "3.4", Works, "URLs to listen on for clients."),
    flag("Member", "listen-client-http-urls", "", Urls, "3.4.29", Works, "URLs for HTTP only; --listen-client-urls then serve gRPC only."),
    flag("Member", "max-snapshots", "5", Uint, "3.4", NoOp("there are no snapshot files to keep"), "Snapshot files to keep; 0 keeps all."),
    flag("Member", "max-wals", "5", Uint, "3.4", NoOp("log files are recycled once no restart needs them"), "Write-ahead log files to keep; 0 keeps all."),
    flag("Member", "quota-backend-bytes", "0", Int64, "3.4", Works, "Database size at which writes are rejected; 0 means 2 GiB, and a negative value no limit."),
    flag("Member", "backend-bbolt-freelist-type", "map", Str, "3.5", NoOp("the backend has no bbolt freelist"), "Freelist type of the backend."),
    flag("Member", "backend-batch-interval", "0s", Duration, "3.4", NoOp("the backend commits in large batches, off the request path"), "Maximum time before the backend commits; 0 means 100ms."),
    flag("Member", "backend-batch-limit", "0", Int, "3.4", NoOp("the backend commits in large batches, off the request path"), "Maximum operations before the backend commits; 0 means 10000."),
    flag("Member", "max-txn-ops", "128", Uint, "3.4", Works, "Maximum number of operations in a transaction."),
    flag("Member", "max-request-bytes", "1572864", Uint, "3.4", Works, "Maximum size of a client request in bytes; values above 62914560 are lowered to that."),
    flag("Member", "backend-cache-bytes", "33554432", Uint, "cairn", Works, "Memory for recently read blocks of the database, besides the kernel's page cache; from 1 MiB to 64 GiB."),
    flag("Member", "response-buffer-bytes", "67108864", Uint, "cairn", Works, "Memory for large responses that clients have not read yet; further large reads wait."),
    flag("Member", "client-requests-per-second-per-user", "0", Uint, "cairn", Works, "Maximum requests per second from one user; 0 means no limit."),
    flag("Member", "client-requests-per-second-per-address", "0", Uint, "cairn", Works, "Maximum requests per second from one address; 0 means no limit."),
    flag("Member", "max-concurrent-streams", "4294967295", Uint32, "3.4.45", Works, "Maximum concurrent streams per client connection; 0 means no limit."),
    flag("Member", "grpc-keepalive-min-time", "5s", Duration, "3.4", Works, "Minimum time that a client must wait between pings."),
    flag("Member", "grpc-keepalive-interval", "2h", Duration, "3.4", Works, "Interval between the server's pings; 0 disables them."),
    flag("Member", "grpc-keepalive-timeout", "20s", Duration, "3.4", Works, "Time to wait for the response to a ping before closing the connection; 0 disables pings."),
    flag("Member", "socket-reuse-port", "false", Bool, "3.5", Works, "Set SO_REUSEPORT on listeners."),
    flag("Member", "socket-reuse-address", "false", Bool, "3.5", Works, "Set SO_REUSEADDR on listeners; as in etcd, it is set regardless of this flag."),
    flag("Member", "enable-grpc-gateway", "true", Bool, "3.4", Works, "Serve the JSON gateway."),
    flag("Member", "enable-ui", "true", Bool, "cairn", Works, "Serve the status page at /ui; it needs the JSON gateway."),
    flag("Member", "ui-writable", "false", Bool, "cairn", Works, "Let the status page change keys."),
    flag("Member", "raft-read-timeout", "5s", Duration, "3.5", NoOp("peer connections have their own timeouts"), "Read timeout of a peer connection."),
    flag("Member", "raft-write-timeout", "5s", Duration, "3.5", NoOp("peer connections have their own timeouts"), "Write timeout of a peer connection."),
    flag("Member", "memory-mlock", "false", Bool, "3.6", NoOp("pages are not locked in memory"), "Lock the backend's pages in memory."),
    flag("Member", "max-learners", "1", Int, "3.6", Works, "Maximum number of learners in the cluster; must be the same on all members."),
    // Clustering
    flag("Clustering", "initial-advertise-peer-urls", "http://localhost:2380", Urls, "3.4", Works, "URLs at which other members reach this member."),
    flag("Clustering", "initial-cluster", "default=http://localhost:2380", Str, "3.4", Works, "Initial members as name=url, comma separated."),
    flag("Clustering", "initial-cluster-state", "new", Enum(&["new", "existing"]), "3.4", Works, "'new' to start a cluster, 'existing' to join one."),
    flag("Clustering", "initial-cluster-allow-missing", "false", Bool, "cairn", Works, "Found a new cluster with a majority of the initial members. Lost volumes can then become an empty cluster."),
    flag("Clustering", "initial-cluster-token", "etcd-cluster", Str, "3.4", Works, "Token that makes this cluster's IDs unique."),
    flag("Clustering", "advertise-client-urls", "http://localhost:2379", Urls, "3.4", Works, "URLs at which clients reach this member."),
    flag("Clustering", "discovery", "", Str, "3.4", Works, "v2 discovery URL."),
    flag("Clustering", "discovery-fallback", "proxy", Enum(&["exit", "proxy"]), "3.4", Works, "Whether to exit or become a proxy when v2 discovery finds the cluster full."),
    flag("Clustering", "discovery-proxy", "", Str, "3.4", Works, "HTTP proxy for v2 discovery, as http://[user:password@]host:port."),
    flag("Clustering", "discovery-srv", "", Str, "3.4", Works, "DNS domain whose SRV records list the members."),
    flag("Clustering", "discovery-srv-name", "", Str, "3.4", Works, "Suffix of the SRV service name."),
    flag("Clustering", "discovery-token", "", Str, "3.6", Works, "The new cluster's token in the v3 discovery service."),
    flag("Clustering", "discovery-endpoints", "", StrList, "3.6", Works, "Endpoints of the v3 discovery service."),
    flag("Clustering", "discovery-dial-timeout", "2s", Duration, "3.6", Works, "Dial timeout for the v3 discovery service."),
    flag("Clustering", "discovery-request-timeout", "5s", Duration, "3.6", Works, "Request timeout for the v3 discovery service."),
    flag("Clustering", "discovery-keepalive-time", "2s", Duration, "3.6", Works, "Keepalive interval for the v3 discovery service; at least ten seconds are used."),
    flag("Clustering", "discovery-keepalive-timeout", "6s", Duration, "3.6", Works, "Keepalive timeout for the v3 discovery service."),
    flag("Clustering", "discovery-insecure-transport", "true", Bool, "3.6", Works, "Connect without TLS to v3 discovery endpoints that have no scheme."),
    flag("Clustering", "discovery-insecure-skip-tls-verify", "false", Bool, "3.6", Works, "Do not verify the certificate of the v3 discovery service."),
    flag("Clustering", "discovery-cert", "", Str, "3.6", Works, "Client certificate for the v3 discovery service."),
    flag("Clustering", "discovery-key", "", Str, "3.6", Works, "Client key for the v3 discovery service."),
    flag("Clustering", "discovery-cacert", "", Str, "3.6", Works, "CA for the v3 discovery service."),
    flag("Clustering", "discovery-user", "", Str, "3.6", Works, "User of the v3 discovery service, as name or name:password."),
    flag("Clustering", "discovery-password", "", Str, "3.6", Works, "Password for --discovery-user."),
    flag("Clustering", "strict-reconfig-check", "true", Bool, "3.4", Works, "Refuse membership changes that would lose quorum."),
    flag("Clustering", "pre-vote", "true", Bool, "3.4", Works, "Check that an election can be won before starting it."),
    flag("Clustering", "auto-compaction-mode", "periodic", Str, "3.4", Works, "How to interpret --auto-compaction-retention: 'periodic' or 'revision'."),
    flag("Clustering", "auto-compaction-retention", "0", Str, "3.4", Works, "Hours, a duration or a number of revisions to keep; 0 disables compaction."),
    flag("Clustering", "v2-deprecation", "write-only", Enums(&["not-yet", "write-only", "write-only-skip-check", "write-only-drop-data", "gone"]), "3.5", NoOp("the v2 store is always kept"), "Phase of the v2 store's removal."),
    flag("Clustering", "enable-v2", "false", Bool, "3.4", Works, "Serve the keys of the v2 API."),
    flag("Clustering", "auto-defrag", "false", Bool, "cairn", Works, "Defragment when half of the database is free, one member at a time, and clear NOSPACE below the quota."),
    flag("Clustering", "auto-promote", "false", Bool, "cairn", Works, "Promote learners as soon as they have caught up."),
    flag("Clustering", "shadow-check-interval", "10s", Duration, "cairn", Works, "Shortest interval between a shadow's comparisons with etcd."),
    flag("Clustering", "takeover-whole-cluster", "false", Bool, "cairn", Works, "Confirm that etcd is stopped on all members. A start on etcd's data then leaves etcd's formats at once."),
    flag("Clustering", "shadow-login-file", "", Str, "cairn", Works, "File with USER:PASSWORD, with which a shadow reads etcd's data."),
    flag("Clustering", "next-cluster-version-compatible", "false", Bool, "3.4.45", NoOp("a release opens any data whose features it knows"), "Accept data of the next version."),
    // Backups
    flag("Backups", "archive-url", "", Str, "cairn", Works, "Location of the continuous archive: s3://BUCKET/PREFIX or file:///PATH."),
    flag("Backups", "archive-key-file", "", Str, "cairn", Works, "File with the keys of the archive, one per line; the first key encrypts."),
    flag("Backups", "archive-unencrypted", "false", Bool, "cairn", Works, "Archive without encryption, instead of --archive-key-file."),
    flag("Backups", "archive-credentials", "", Str, "cairn", Works, "Source of the S3 credentials: env, file:PATH, web-identity, container or instance-metadata."),
    flag("Backups", "archive-ca-file", "", Str, "cairn", Works, "CAs of the S3 server, instead of the system's CAs."),
    flag("Backups", "archive-retention", "168h0m0s", Duration, "cairn", Works, "How far back the archive can restore."),
    flag("Backups", "archive-base-interval", "24h0m0s", Duration, "cairn", Works, "Time between two full copies in the archive."),
    flag("Backups", "backup-dir", "", Str, "cairn", Works, "Directory for scheduled backups; the leader writes them."),
    flag("Backups", "backup-schedule", "24h", Str, "cairn", Works, "Interval such as 6h, or time of day in UTC such as 02:30."),
    flag("Backups", "backup-keep", "7", Uint, "cairn", Works, "Number of backups to keep."),
    flag("Backups", "backup-command", "", Str, "cairn", Works, "Shell command to run after each backup, with the backup's path in CAIRN_BACKUP."),
    // DNS
    flag("DNS", "listen-dns-urls", "", StrList, "cairn", Works, "URLs to listen on for DNS queries, such as udp://0.0.0.0:53,tcp://0.0.0.0:53."),
    flag("DNS", "dns-domain", "", StrList, "cairn", Works, "Domains whose DNS records are stored in keys."),
    flag("DNS", "dns-prefix", "/skydns", Str, "cairn", Works, "Prefix of the keys with DNS records."),
    flag("DNS", "dns-forward", "", StrList, "cairn", Works, "Upstream name servers for all other domains."),
    flag("DNS", "dns-user", "", Str, "cairn", Works, "Credentials with which a proxy reads the records, as name:password; a member needs none."),
    // Security
    flag("Security", "cert-file", "", Str, "3.4", Works, "Certificate for client connections."),
    flag("Security", "key-file", "", Str, "3.4", Works, "Key for client connections."),
    flag("Security", "client-cert-file", "", Str, "3.5", Works, "Certificate that a shadow or the v2 proxy presents to client ports, instead of --cert-file."),
    flag("Security", "client-key-file", "", Str, "3.5", Works, "Key for --client-cert-file."),
    flag("Security", "client-cert-auth", "false", Bool, "3.4", Works, "Require a certificate from clients."),
    flag("Security", "client-crl-file", "", Str, "3.4", Works, "Revocation list for client certificates."),
    flag("Security", "client-cert-allowed-cn", "", Names, "cairn", Works, "Common names that are allowed in client certificates."),
    flag("Security", "client-cert-allowed-hostname", "", Names, "3.4", Works, "Host names that are allowed in client certificates."),
    flag("Security", "trusted-ca-file", "", Str, "3.4", Works, "CA for client certificates."),
    flag("Security", "auto-tls", "false", Bool, "3.4", Works, "Generate a self-signed certificate for the client port."),
    flag("Security", "peer-cert-file", "", Str, "3.4", Works, "Certificate for peer connections."),
    flag("Security", "peer-key-file", "", Str, "3.4", Works, "Key for peer connections."),
    flag("Security", "peer-client-cert-file", "", Str, "3.5", Works, "Certificate used when dialing peers."),
    flag("Security", "peer-client-key-file", "", Str, "3.5", Works, "Key used when dialing peers."),
    flag("Security", "peer-client-cert-auth", "false", Bool, "3.4", Works, "Require a certificate from peers."),
    flag("Security", "peer-trusted-ca-file", "", Str, "3.4", Works, "CA for peer certificates."),
    flag("Security", "peer-auto-tls", "false", Bool, "3.4", Works, "Generate a self-signed certificate for the peer port."),
    flag("Security", "peer-crl-file", "", Str, "3.4", Works, "Revocation list for peer certificates."),
    flag("Security", "peer-cert-allowed-cn", "", Names, "3.4", Works, "Common names that are allowed in peer certificates."),
    flag("Security", "peer-cert-allowed-hostname", "", Names, "3.4", Works, "Host names that are allowed in peer certificates."),
    flag("Security", "peer-skip-client-san-verification", "false", Bool, "3.6", Works, "Do not check a peer's certificate against its address."),
    flag("Security", "self-signed-cert-validity", "1", Uint, "3.5", Works, "Validity of a self-signed certificate, in years."),
    flag("Security", "cipher-suites", "", StrList, "3.4", Works, "TLS cipher suites."),
    flag("Security", "tls-min-version", "TLS1.2", Str, "3.4.29", Works, "Lowest TLS version."),
    flag("Security", "tls-max-version", "", Str, "3.4.29", Works, "Highest TLS version."),
    flag("Security", "cors", "", Origins, "3.4", Works, "Other origins whose pages may call from a browser; * allows all."),
    flag("Security", "host-whitelist", "", Str, "3.4", Works, "Host names that are allowed in HTTP requests without TLS; * allows all. If empty, only browsers must use an address or an advertised name."),
    // Auth
    flag("Auth", "auth-token", "simple", Str, "3.4", Works, "Kind of auth token: 'simple', or 'jwt,sign-method=M,pub-key=F,priv-key=F,ttl=D'."),
    flag("Auth", "bcrypt-cost", "10", Uint, "3.4", Works, "Cost of a password hash, 4 to 31."),
    flag("Auth", "auth-token-ttl", "300", Uint, "3.4", Works, "Seconds that a simple token stays valid after its last use; 0 means 300."),
    flag("Auth", "audit-log", "", Str, "cairn", Works, "File that gets a JSON line for each write and each rejected request."),
    // Monitoring
    flag("Monitoring", "enable-pprof", "false", Bool, "3.4", Works, "Serve CPU and heap profiles under /debug/pprof/."),
    flag("Monitoring", "metrics", "basic", Str, "3.4", Works, "Level of detail: 'basic', or 'extensive' to add histograms of gRPC latency."),
    flag("Monitoring", "listen-metrics-urls", "", Urls, "3.4", Works, "Additional URLs that serve metrics and health checks."),
    flag("Monitoring", "enable-distributed-tracing", "false", Bool, "3.6", Works, "Send traces over OTLP."),
    flag("Monitoring", "distributed-tracing-address", "localhost:4317", Str, "3.6", Works, "Address of the trace collector."),
    flag("Monitoring", "distributed-tracing-service-name", "etcd", Str, "3.6", Works, "Service name in traces."),
    flag("Monitoring", "distributed-tracing-instance-id", "", Str, "3.6", Works, "Instance name in traces."),
    flag("Monitoring", "distributed-tracing-sampling-rate", "0", Int, "3.6", Works, "Calls to trace per million, in addition to those that clients mark as sampled."),
    flag("Monitoring", "warning-apply-duration", "100ms", Duration, "3.6", Works, "Log a warning when applying a request takes longer than this."),
    flag("Monitoring", "warning-unary-request-duration", "300ms", Duration, "3.6", Works, "Log a warning when a unary request takes longer than this."),
    // Logging
    flag("Logging", "logger", "zap", Str, "3.4", Works, "'zap' is the only logger; 'capnslog' selects it too, with a warning."),
    flag("Logging", "log-outputs", "default", StrList, "3.4", Works, "stderr, stdout, default, systemd/journal, or file paths, comma separated."),
    flag("Logging", "log-level", "info", Str, "3.4", Works, "debug, info, warn, error, panic or fatal."),
    flag("Logging", "log-format", "json", Str, "3.6", Works, "'json' or 'console'."),
    flag("Logging", "enable-log-rotation", "false", Bool, "3.5", Works, "Rotate the log file."),
    flag("Logging", "log-rotation-config-json", "{\"maxsize\": 100, \"maxage\": 0, \"maxbackups\": 0, \"localtime\": false, \"compress\": false}", Str, "3.5", Works, "Rotation limits: maxsize in MB, maxage in days, maxbackups in files; compress selects gzip."),
    // Data checks and background work
    flag("Data checks and background work", "corrupt-check-time", "0s", Duration, "3.6", Works, "Interval between comparisons of the members' hashes; 0 disables them."),
    flag("Data checks and background work", "compact-hash-check-time", "1m", Duration, "3.6", Works, "Interval between comparisons of compaction hashes."),
    flag("Data checks and background work", "scrub-interval", "1h", Duration, "cairn", Works, "Interval between background verifications of the database's checksums; 0 disables them."),
    flag("Data checks and background work", "compaction-batch-limit", "1000", Int, "3.6", Works, "Maximum revisions to remove in one compaction batch; 0 means 1000."),
    flag("Data checks and background work", "compaction-sleep-interval", "10ms", Duration, "3.6", Works, "Pause between compaction batches; 0 means 10ms."),
    flag("Data checks and background work", "watch-progress-notify-interval", "10m", Duration, "3.6", Works, "Interval between progress notifications on an idle watch."),
    flag("Data checks and background work", "downgrade-check-time", "5s", Duration, "3.6", NoOp("the end of a downgrade is detected without polling"), "Interval between checks of a downgrade's status."),
    flag("Data checks and background work", "bootstrap-defrag-threshold-megabytes", "0", Uint, "3.6", Works, "Free megabytes that cause a defragmentation at start; 0 disables it."),
    flag("Data checks and background work", "feature-gates", "", Gates, "3.6", Works, "Feature gates as Name=true or Name=false, comma separated; the flag can be repeated."),
    // Unsafe
    flag("Unsafe", "force-new-cluster", "false", Bool, "3.4", Works, "Keep the data and remove all other members. Writes that only they have are lost."),
    flag("Unsafe", "unsafe-no-fsync", "false", Bool, "3.4", Works, "Disable fsync. A crash can lose acknowledged writes."),
    // Other
    flag("Other", "dry-run", "false", Bool, "cairn", Works, "Report whether a start would succeed, and exit. Writes nothing."),
    flag("Other", "config-file", "", Str, "3.4", Works, "YAML file; when given, other flags and variables are ignored."),
    flag("Other", "version", "false", Bool, "3.4", Works, "Print versions and exit."),
    // Deprecated
    flag("Deprecated", "log-output", "", StrList, "3.4", Alias("log-outputs"), ""),
    flag("Deprecated", "debug", "false", Bool, "3.4", Works, "Use --log-level=debug."),
    flag("Deprecated", "log-package-levels", "", Str, "3.4", NoOp("per-package levels were removed with capnslog"), ""),
    flag("Deprecated", "proxy", "off", Enum(&["off", "readonly", "on"]), "3.4", Works, "v2 proxy mode."),
    flag("Deprecated", "proxy-failure-wait", "5000", Uint, "3.4", Works, "Milliseconds for which the v2 proxy avoids a failed endpoint."),
    flag("Deprecated", "proxy-refresh-interval", "30000", Uint, "3.4", Works, "Milliseconds between the v2 proxy's refreshes of the member list."),
    flag("Deprecated", "proxy-dial-timeout", "1000", Uint, "3.4", Works, "Dial timeout of the v2 proxy, in milliseconds."),
    flag("Deprecated", "proxy-write-timeout", "5000", Uint, "3.4", NoOp("the proxy has no write timeout"), ""),
    flag("Deprecated", "proxy-read-timeout", "0", Uint, "3.4", Works, "Response timeout of the v2 proxy, in milliseconds; 0 disables it."),
    flag("Deprecated", "experimental-enable-v2v3", "", Str, "3.4", Refused("the v2 API has its own store, see --enable-v2"), "Serve the v2 API from the v3 store. Ignored without --enable-v2."),
    flag("Deprecated", "experimental-backend-bbolt-freelist-type", "array", Str, "3.4", Alias("backend-bbolt-freelist-type"), ""),
    flag("Deprecated", "experimental-peer-skip-client-san-verification", "false", Bool, "3.4", Alias("peer-skip-client-san-verification"), ""),
    flag("Deprecated", "experimental-corrupt-check-time", "0s", Duration, "3.4", Alias("corrupt-check-time"), ""),
    flag("Deprecated", "experimental-compaction-batch-limit", "1000", Int, "3.4", Alias("compaction-batch-limit"), ""),
    flag("Deprecated", "experimental-watch-progress-notify-interval", "10m", Duration, "3.4", Alias("watch-progress-notify-interval"), ""),
    flag("Deprecated", "experimental-warning-apply-duration", "100ms", Duration, "3.4", Alias("warning-apply-duration"), ""),
    flag("Deprecated", "experimental-enable-distributed-tracing", "false", Bool, "3.5", Alias("enable-distributed-tracing"), ""),
    flag("Deprecated", "experimental-distributed-tracing-address", "localhost:4317", Str, "3.5", Alias("distributed-tracing-address"), ""),
    flag("Deprecated", "experimental-distributed-tracing-service-name", "etcd", Str, "3.5", Alias("distributed-tracing-service-name"), ""),
    flag("Deprecated", "experimental-distributed-tracing-instance-id", "", Str, "3.5", Alias("distributed-tracing-instance-id"), ""),
    flag("Deprecated", "experimental-distributed-tracing-sampling-rate", "0", Int, "3.5", Alias("distributed-tracing-sampling-rate"), ""),
    flag("Deprecated", "experimental-downgrade-check-time", "5s", Duration, "3.5", Alias("downgrade-check-time"), ""),
    flag("Deprecated", "experimental-memory-mlock", "false", Bool, "3.5", Alias("memory-mlock"), ""),
    flag("Deprecated", "experimental-bootstrap-defrag-threshold-megabytes", "0", Uint, "3.5", Alias("bootstrap-defrag-threshold-megabytes"), ""),
    flag("Deprecated", "experimental-compact-hash-check-time", "1m", Duration, "3.5", Alias("compact-hash-check-time"), ""),
    flag("Deprecated", "experimental-compaction-sleep-interval", "10ms", Duration, "3.5", Alias("compaction-sleep-interval"), ""),
    flag("Deprecated", "experimental-snapshot-catchup-entries", "5000", Uint, "3.5", Alias("snapshot-catchup-entries"), ""),
    flag("Deprecated", "experimental-warning-unary-request-duration", "300ms", Duration, "3.6", Alias("warning-unary-request-duration"), ""),
    flag("Deprecated", "experimental-initial-corrupt-check", "false", Bool, "3.4", GateAlias("InitialCorruptCheck"), ""),
    flag("Deprecated", "experimental-enable-lease-checkpoint", "false", Bool, "3.4", GateAlias("LeaseCheckpoint"), ""),
    flag("Deprecated", "experimental-enable-lease-checkpoint-persist", "false", Bool, "3.4.45", GateAlias("LeaseCheckpointPersist"), ""),
    flag("Deprecated", "experimental-txn-mode-write-with-shared-buffer", "true", Bool, "3.5", GateAlias("TxnModeWriteWithSharedBuffer"), ""),
    flag("Deprecated", "experimental-compact-hash-check-enabled", "false", Bool, "3.5", GateAlias("CompactHashCheck"), ""),
    flag("Deprecated", "experimental-stop-grpc-service-on-defrag", "false", Bool, "3.5", GateAlias("StopGRPCServiceOnDefrag"), ""),
    flag("Deprecated", "experimental-set-member-localaddr", "false", Bool, "3.6", GateAlias("SetMemberLocalAddr"), ""),
    flag("Deprecated", "cluster-active-size", "", Ignored, "3.4", Legacy, ""),
    flag("Deprecated", "cluster-remove-delay", "", Ignored, "3.4", Legacy, ""),
    flag("Deprecated", "cluster-sync-interval", "", Ignored, "3.4", Legacy, ""),
    flag("Deprecated", "config", "", Ignored, "3.4", Legacy, ""),
    flag("Deprecated", "force", "", Ignored, "3.4", Legacy, ""),
    flag("Deprecated", "max-result-buffer", "", Ignored, "3.4", Legacy, ""),
    flag("Deprecated", "max-retry-attempts", "", Ignored, "3.4", Legacy, ""),
    flag("Deprecated", "peer-heartbeat-interval", "", Ignored, "3.4", Legacy, ""),
    flag("Deprecated", "peer-election-timeout", "", Ignored, "3.4", Legacy, ""),
    flag("Deprecated", "retry-interval", "", Ignored, "3.4", Legacy, ""),
    flag("Deprecated", "snapshot", "", Ignored, "3.4", Legacy, ""),
    flag("Deprecated", "v", "", Ignored, "3.4", Legacy, ""),
    flag("Deprecated", "vv", "", Ignored, "3.4", Legacy, ""),
    flag("Deprecated", "test.coverprofile", "", Ignored, "3.4", Legacy, ""),
    flag("Deprecated", "test.outputdir", "", Ignored, "3.4", Legacy, ""),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_is_consistent() {
        for (at, flag) in FLAGS.iter().enumerate() {
            assert!(FLAGS[at + 1..].iter().all(|other| other.name != flag.name), "{} twice", flag.name);
            assert_eq!(flag.kind.check(flag.default), Ok(()), "default of {}", flag.name);
            match flag.status {
                Alias(target) => assert_eq!(find(target).expect(target).kind, flag.kind, "{}", flag.name),
                GateAlias(gate) => assert_eq!(gates::parse(&format!("{gate}=true")).map(|g| g.len()), Ok(1)),
                Legacy => assert_eq!(flag.kind, Ignored),
                _ => {}
            }
        }
    }

    #[test]
    fn names_map_to_environment() {
        assert_eq!(find("peer-cert-file").expect("known").env(), "ETCD_PEER_CERT_FILE");
    }

    #[test]
    fn enumerations_use_etcd_text() {
        assert_eq!(find("proxy").expect("known").kind.check("x"), Err("invalid value".to_owned()));
        assert_eq!(
            find("max-concurrent-streams").expect("known").kind.check("-1"),
            Err("strconv.ParseUint: parsing \"-1\": invalid syntax".to_owned())
        );
    }
}
