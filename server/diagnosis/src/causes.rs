//! Explains the error messages that members and `cairnctl` observe.
//!
//! A finding for `root` quotes the message itself, so a message without a row loses only the advice. Most of these messages
//! are those of Go and of etcd, which do not change. Other users get a [`fixed`] reason in place of the message.

use cairn_core::error::Error;

/// The name of the cause that a stopped pod or container also shows.
pub(crate) const UNRESOLVED: &str = "a host name does not resolve";
/// The parts of messages that name nobody, and that need no advice of their own.
const PLAIN: [&str; 6] = [
    "cluster ID mismatch",
    "Connection refused",
    "Connection reset",
    "No route to host",
    "Network is unreachable",
    "timed out",
];
/// This prefix shows which side has rejected a certificate.
const OWN_REJECTION: &str = "x509: ";

/// What a message means, and what repairs it.
#[derive(Debug)]
pub(crate) struct Cause {
    /// The message contains one of these texts.
    texts: &'static [&'static str],
    pub(crate) name: &'static str,
    pub(crate) advice: &'static str,
    /// Whether correct clients also get the message.
    pub(crate) is_ordinary: bool,
}

const fn cause(texts: &'static [&'static str], name: &'static str, advice: &'static str) -> Cause {
    Cause { texts, name, advice, is_ordinary: false }
}

const fn ordinary(texts: &'static [&'static str], name: &'static str, advice: &'static str) -> Cause {
    Cause { texts, name, advice, is_ordinary: true }
}

/// The causes of failed connections. The two ends may have different messages, so the more precise rows come first.
pub(crate) const OF_CONNECTIONS: &[Cause] = &[
    cause(
        &["has expired or is not yet valid", "tls: expired certificate"],
        "a certificate has expired, or a clock is wrong",
        "Compare the certificate's dates with the clocks of both hosts. Renew the certificate, or correct the clock.",
    ),
    cause(
        &["incompatible key usage", "tls: unsupported certificate"],
        "a certificate lacks a key usage",
        "Issue the certificate again. A server needs the usage serverAuth, a client clientAuth, and a peer both.",
    ),
    cause(
        &[
            "certificate is valid for",
            "any IP SANs",
            "legacy Common Name",
            "not valid for any names",
            "does not match any of",
        ],
        "a certificate lacks the host's name or address",
        "Issue the certificate again with that name or address among its subject alternative names, or use one that it has.",
    ),
    cause(
        &["unknown authority", "unknown certificate authority"],
        "a certificate is from a CA that the other side does not trust",
        "Give the other side that CA, in a client's --cacert, in --trusted-ca-file or in --peer-trusted-ca-file. Or issue \
         the certificate from the trusted CA.",
    ),
    cause(&["revoked"], "a certificate is revoked", "Issue a new certificate, or stop its holder."),
    cause(
        &["didn't provide a certificate", "tls: certificate required"],
        "a client certificate is missing",
        "The port requires a certificate. Give the caller one, as with --cert and --key, or --peer-cert-file for a member.",
    ),
    cause(
        &["certificate authentication failed"],
        "a certificate's name is not allowed",
        "Compare the certificate with --peer-cert-allowed-cn, --peer-cert-allowed-hostname and \
         --client-cert-allowed-hostname.",
    ),
    cause(
        &[
            "does not look like a TLS handshake",
            "TLS handshake on a port without TLS",
            "the port expects TLS",
        ],
        "one side uses TLS and the other does not",
        "Use the same scheme, http or https, in the caller's URL and in the member's listen URL.",
    ),
    cause(
        &[
            "unsupported versions",
            "protocol version not supported",
            "no cipher suite",
            "tls: handshake failure",
        ],
        "the two sides share no TLS version or cipher suite",
        "Compare --tls-min-version, --tls-max-version and --cipher-suites with the other side's settings.",
    ),
    cause(
        &["x509: ", "tls: bad certificate", "tls: unknown certificate"],
        "one side rejects the other's certificate",
        "Check the certificate's names, dates and CA, and that no client uses the peer port, usually 2380. The log of the \
         rejecting side has the details.",
    ),
    cause(
        &["failed to lookup address", "the look-up of"],
        UNRESOLVED,
        "Correct the DNS record, the resolver of the calling host, or the name in the URL. The name of a stopped pod may \
         not resolve either.",
    ),
    cause(
        &["member ID mismatch"],
        "another member answers at the URL",
        "Compare the peer URLs in the member list with the hosts. A host may have the address or the data directory of \
         another member.",
    ),
    cause(
        &["a peer runs etcd", "peer protocol mismatch"],
        "the members run incompatible programs",
        "Run the same program on all members. etcd and Cairn share a cluster only during a conversion.",
    ),
    cause(
        &["unknown service cairn.peer"],
        "the peer URL leads to a client port",
        "Correct the URL with cairnctl member update. The usual peer port is 2380.",
    ),
    cause(
        &["client's call on the peer port"],
        "a client uses the peer port",
        "Give the client the member's client URL. The usual client port is 2379.",
    ),
    cause(
        &["too many pings"],
        "a client sends keepalive pings too often",
        "Make the client ping less often and only during calls, or lower --grpc-keepalive-min-time.",
    ),
    cause(
        &["open files"],
        "the limit on open files is reached",
        "Find the client that holds the connections, with cairnctl top resources, or raise the limit and restart the member.",
    ),
];

/// The causes of failed requests.
pub(crate) const OF_REQUESTS: &[Cause] = &[
    cause(
        &["request is too large"],
        "a request is too large",
        "Make the client store smaller values, or restart the members with a larger --max-request-bytes.",
    ),
    cause(
        &["too many operations in txn"],
        "a transaction has too many operations",
        "Make the client split its transactions, or restart the members with a larger --max-txn-ops.",
    ),
    cause(
        &["authentication failed"],
        "a user name or a password is wrong",
        "Correct the client's credentials. The member's log names the user.",
    ),
    cause(
        &["user name is empty"],
        "a client does not log in",
        "Authentication is enabled. Give the client a user and a password, or a certificate that names a user.",
    ),
    ordinary(
        &["invalid auth token", "revision of auth store is old"],
        "a token is expired or invalid",
        "The client must log in again. If it does, check that all members have the same --auth-token keys and the same time.",
    ),
    // `endpoint health` succeeds with this error.
    ordinary(
        &["permission denied"],
        "a user lacks a permission",
        "Compare the client's keys with the roles of its user. The audit log names both.",
    ),
    ordinary(
        &["has been compacted"],
        "a client asks for a compacted revision",
        "The client must read its keys again, and continue at their revision. If it cannot keep up, compact later.",
    ),
    ordinary(
        &["lease not found"],
        "a client uses a lease that has ended",
        "The client must grant a new lease, and write its keys again. If its leases keep expiring, give them a longer TTL.",
    ),
    cause(
        &["is a future revision"],
        "a client asks for a revision that the cluster has not reached",
        "The client has seen other data, as before a restore. Restart the client.",
    ),
    cause(
        &["the JSON API has no such path", "the JSON document is invalid"],
        "a client sends a wrong path or document to the JSON gateway",
        "Correct the client. It gets status 404 for a wrong path, and status 400 with the mistake for a wrong document.",
    ),
    cause(
        &["does not serve the API"],
        "a client uses an API that the member does not serve",
        "Start the members with --enable-v2 for the path /v2/, or with --enable-grpc-gateway for /v3/. Or move the client to gRPC.",
    ),
];

/// Returns the first of the `causes` that explains any of the messages, which may be [`fixed`] reasons.
pub(crate) fn find(causes: &'static [Cause], messages: &[&str]) -> Option<&'static Cause> {
    let explains = |cause: &Cause, message: &str| {
        message.ends_with(cause.name) || cause.texts.iter().any(|text| message.contains(text))
    };
    causes.iter().find(|cause| messages.iter().any(|message| explains(cause, message)))
}

/// Returns a reason that has the same cause as `message`, and only words from this program. It is empty for an unknown message.
pub(crate) fn fixed(causes: &'static [Cause], message: &str) -> String {
    if !matches!(Error::from_message(message), Error::Other(_)) {
        return message.to_owned();
    }
    match find(causes, &[message]) {
        Some(cause) if message.contains(OWN_REJECTION) => format!("{OWN_REJECTION}{}", cause.name),
        Some(cause) => cause.name.to_owned(),
        None => PLAIN.into_iter().find(|text| message.contains(text)).unwrap_or_default().to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fixed_reason_has_the_cause_of_its_message_and_none_of_its_details() {
        for causes in [OF_CONNECTIONS, OF_REQUESTS] {
            let name = |message: &str| find(causes, &[message]).map(|cause| cause.name);
            for text in causes.iter().flat_map(|cause| cause.texts).chain(&PLAIN).chain(&["unknown"]) {
                for message in [format!("10.1.1.1: {text} payroll"), format!("x509: {text} payroll")] {
                    let fixed = fixed(causes, &message);
                    assert_eq!(name(&fixed), name(&message), "{message}");
                    assert!(!fixed.contains("10.1") && !fixed.contains("payroll"), "{fixed}");
                }
            }
        }
    }
}
