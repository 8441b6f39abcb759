//! The route (cluster, sender and receiver) that every peer call carries in its metadata.
//!
//! Invariant: a call with an accepted route comes from a member of our cluster that has not been removed. It
//! is addressed to this member, not to an earlier member at the same address (etcd PR 17813).

use std::collections::BTreeSet;

use cairn_client::observed;
use cairn_client::peers::NATIVE_STATE;
use cairn_core::feature::Feature;
use cairn_core::identity::HistoryId;
use cairn_core::protocol;
use cairn_core::types::{ClusterId, MemberId};
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Code, Request, Status};

use super::{PeerConfig, PeerEvents, REMOVED_TEXT};
use crate::fair::Source;

const CLUSTER: &str = "x-etcd-cluster-id";
const FROM: &str = "x-server-from";
const TO: &str = "x-raft-to";
/// The member that is asked to pass a snapshot or a call on to its recipient.
const VIA: &str = "x-cairn-via";
/// The sender's peer URLs. Optional; used by a receiver that does not know the sender yet.
const PEER_URLS: &str = "x-peerurls";
const PROTOCOL: &str = "x-cairn-peer-protocol";
/// The format of the route. Every release demands this value.
const PROTOCOL_VERSION: u64 = 1;
/// The features that the sender supports.
const FEATURES: &str = "x-cairn-features";
/// The [`protocol::ANNOUNCEMENT`] of a message stream's sender, or of its receiver.
const ANNOUNCEMENT: &str = "x-cairn-capabilities";
/// [`PeerConfig::created_at`] and [`PeerConfig::undone_at`].
const CREATED_AT: &str = "x-cairn-created-at";
const UNDONE_AT: &str = "x-cairn-undone-at";
/// Present if the sender [is stranded](PeerEvents::is_stranded).
const STRANDED: &str = "x-cairn-stranded";
/// The history of a message stream's sender, or of a member that refuses a stranger.
const HISTORY: &str = "x-cairn-history";
/// Present in such a refusal if clients have stored data in that history.
pub(super) const HAS_DATA: &str = "x-cairn-has-data";
/// The other cluster that the recipient's flags would found after a wipe.
const CLUSTER_OF_FLAGS: &str = "x-cairn-cluster-of-flags";
/// A peer of 0.5.0 lends connections only if a message stream's response has this field.
const CAN_BORROW: &str = "x-cairn-can-borrow";
/// Present if a message stream runs on a borrowed connection.
pub(super) const BORROWED: &str = "x-cairn-borrowed";
/// The start of the error for a sender from another cluster.
const CLUSTER_MISMATCH: &str = "cluster ID mismatch";

/// Wraps `body` in a request with the route from this member to `to`.
pub(super) fn routed<T>(config: &PeerConfig, to: MemberId, body: T) -> Request<T> {
    let mut request = Request::new(body);
    let fields = [
        (CLUSTER, format!("{:x}", config.cluster_id)),
        (FROM, format!("{:x}", config.member_id)),
        (TO, format!("{to:x}")),
        (PROTOCOL, PROTOCOL_VERSION.to_string()),
        (FEATURES, Feature::announce(&config.features)),
        (CREATED_AT, config.created_at.to_string()),
        (UNDONE_AT, config.undone_at.to_string()),
    ];
    for (name, text) in fields {
        let value = MetadataValue::try_from(text).expect("digits and names are valid in metadata");
        request.metadata_mut().insert(name, value);
    }
    request
}

/// Like [`routed`], for a request that is sent to the relay `via` if there is one.
pub(super) fn routed_via<T>(config: &PeerConfig, to: MemberId, via: Option<MemberId>, body: T) -> Request<T> {
    let mut request = routed(config, to, body);
    if let Some(via) = via {
        let value = MetadataValue::try_from(format!("{via:x}")).expect("digits are valid in metadata");
        request.metadata_mut().insert(VIA, value);
    }
    request
}

/// Wraps `body` in the request that a relay passes on. It has the original route, and cannot be relayed again.
pub(super) fn relayed<T>(original: &MetadataMap, body: T) -> Request<T> {
    let mut request = Request::new(body);
    for name in [CLUSTER, FROM, TO, PROTOCOL, CREATED_AT, UNDONE_AT] {
        if let Some(value) = original.get(name) {
            request.metadata_mut().insert(name, value.clone());
        }
    }
    request
}

/// Adds the sender's peer URLs, if they are valid metadata.
pub(super) fn add_urls<T>(request: &mut Request<T>, urls: &[String]) {
    if let Ok(value) = MetadataValue::try_from(urls.join(","))
        && !urls.is_empty()
    {
        request.metadata_mut().insert(PEER_URLS, value);
    }
}

/// Marks the sender as stranded.
pub(super) fn add_stranded(metadata: &mut MetadataMap) {
    metadata.insert(STRANDED, MetadataValue::from_static("true"));
}

/// Adds this member's history, if it has a name.
pub(super) fn add_history(metadata: &mut MetadataMap, history: Option<HistoryId>) {
    add_id(metadata, HISTORY, history.map(|history| history.0));
}

/// Adds [`PeerEvents::cluster_of_flags`] for the recipient.
pub(super) fn add_cluster_of_flags(metadata: &mut MetadataMap, cluster: Option<ClusterId>) {
    add_id(metadata, CLUSTER_OF_FLAGS, cluster);
}

fn add_id(metadata: &mut MetadataMap, name: &'static str, id: Option<u64>) {
    if let Some(id) = id {
        metadata
            .insert(name, MetadataValue::try_from(format!("{id:x}")).expect("digits are valid in metadata"));
    }
}

/// Returns the history of the member that wrote the metadata.
pub(super) fn history(metadata: &MetadataMap) -> Option<HistoryId> {
    number(metadata, HISTORY, 16).ok().map(HistoryId)
}

/// Returns the sender's peer URLs, omitting any without a scheme and a host.
pub(super) fn urls(metadata: &MetadataMap) -> Vec<String> {
    let text = metadata.get(PEER_URLS).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let is_complete = |url: &&str| {
        url.parse::<http::Uri>().is_ok_and(|url| url.scheme().is_some() && url.authority().is_some())
    };
    text.split(',').filter(is_complete).map(str::to_owned).collect()
}

/// Checks the route of a request for this member, and returns the sender.
pub(super) fn check(
    config: &PeerConfig,
    events: &dyn PeerEvents,
    metadata: &MetadataMap,
) -> Result<MemberId, Status> {
    check_hop(config, events, metadata, TO)
}

/// If this member is asked to relay the request, checks the route up to here and returns the recipient.
pub(super) fn check_relay(
    config: &PeerConfig,
    events: &dyn PeerEvents,
    metadata: &MetadataMap,
) -> Result<Option<MemberId>, Status> {
    if !metadata.contains_key(VIA) {
        return Ok(None);
    }
    check_hop(config, events, metadata, VIA)?;
    number(metadata, TO, 16).map(|to| Some(MemberId(to)))
}

fn number(metadata: &MetadataMap, name: &str, radix: u32) -> Result<u64, Status> {
    metadata
        .get(name)
        .and_then(|value| value.to_str().ok())
        .and_then(|text| u64::from_str_radix(text, radix).ok())
        .ok_or_else(|| Status::failed_precondition(format!("missing or malformed {name}")))
}

/// Checks the route from the sender to this member, which the field `receiver` must name. Returns the sender.
fn check_hop(
    config: &PeerConfig,
    events: &dyn PeerEvents,
    metadata: &MetadataMap,
    receiver: &str,
) -> Result<MemberId, Status> {
    let field = |name: &str, radix| number(metadata, name, radix);
    let protocol = field(PROTOCOL, 10)?;
    if protocol != PROTOCOL_VERSION {
        return Err(Status::failed_precondition(format!(
            "peer protocol mismatch: remote speaks {protocol}, local speaks {PROTOCOL_VERSION}"
        )));
    }
    let cluster = field(CLUSTER, 16)?;
    let (history, is_stranded) = (history(metadata), metadata.contains_key(STRANDED));
    if cluster != config.cluster_id {
        // A restore has changed the cluster's ID, but not this member's flags. Any other cluster must not stop this member.
        if field(CLUSTER_OF_FLAGS, 16).is_ok_and(|expected| expected == config.cluster_id) {
            events.refuses_stranger(MemberId(field(FROM, 16)?), history, is_stranded);
        }
        tracing::warn!(
            target: observed::OTHER_CLUSTER,
            {
                "local-member-id" = format!("{:x}", config.member_id),
                "local-member-cluster-id" = format!("{:x}", config.cluster_id),
                "remote-peer-cluster-id" = format!("{cluster:x}"),
                "remote-addr" = Source::current().and_then(|source| source.address()).map(|ip| ip.to_string()),
            },
            "request cluster ID mismatch"
        );
        return Err(Status::failed_precondition(format!(
            "{CLUSTER_MISMATCH}: remote {cluster:x}, local {:x}",
            config.cluster_id
        )));
    }
    let (from, to) = (MemberId(field(FROM, 16)?), MemberId(field(receiver, 16)?));
    // The recipient does not matter: the peers may have replaced this member since it lost its data.
    let is_stranger = ![MemberId::NONE, config.member_id].contains(&from)
        && events.refuses_stranger(from, history, is_stranded);
    // Nor does it matter for a removed sender, which must learn of its removal even if all its peers were replaced.
    // A removal holds only in the history that has it. A forced start removes the members of the history that it leaves.
    let other = history.filter(|history| events.history().is_some_and(|own| own != *history));
    let is_removed = events.is_removed(from) && other.is_none_or(|other| events.descends_from(other));
    if to != config.member_id && !is_removed && other.is_none() {
        // Start scripts discard this member's data when they find this line, so a removed or foreign sender must not
        // cause it.
        tracing::warn!(
            "local-member-id" = format!("{:x}", config.member_id),
            "remote-peer-id-header" = format!("{to:x}"),
            "remote-peer-id-from" = format!("{from:x}"),
            "cluster-id" = format!("{cluster:x}"),
            "ignored streaming request; ID mismatch"
        );
        return Err(Status::failed_precondition(format!(
            "member ID mismatch: message for {to:x}, local {:x}",
            config.member_id
        )));
    }
    if from.is_none() || from == config.member_id {
        return Err(Status::failed_precondition(format!("member ID {from:x} is not a valid sender ID")));
    }
    // After an undo, etcd reuses the terms and indexes of the discarded entries, so Raft cannot detect the conflict.
    if let (Ok(created_at), Ok(undone_at)) = (field(CREATED_AT, 10), field(UNDONE_AT, 10)) {
        if created_at < config.undone_at {
            return Err(missed_undo(from, to));
        }
        if config.created_at < undone_at {
            return Err(missed_undo(to, from));
        }
    }
    if is_removed {
        return Err(removed());
    }
    if other.is_some() {
        let own = config.member_id;
        let text =
            format!("member {own:x} has another history of this cluster, and does not know member {from:x}");
        return Err(stranger(events, text));
    }
    if is_stranger {
        let text = format!(
            "member {to:x} is the only voter of its cluster and does not know member {from:x}: it may have been wiped \
             or restored"
        );
        return Err(stranger(events, text));
    }
    Ok(from)
}

/// Returns the error for a sender that has no place in this member's history.
fn stranger(events: &dyn PeerEvents, text: String) -> Status {
    let mut refusal = Status::failed_precondition(text);
    add_history(refusal.metadata_mut(), events.history());
    if events.has_data() {
        refusal.metadata_mut().insert(HAS_DATA, MetadataValue::from_static("true"));
    }
    refusal
}

/// Logs etcd's line if `peer` has refused this member because it belongs to another cluster. Start scripts wait
/// for the exact `error` field.
pub(super) fn log_refusal(config: &PeerConfig, peer: MemberId, status: &Status) {
    if status.code() == Code::FailedPrecondition && status.message().starts_with(CLUSTER_MISMATCH) {
        tracing::warn!(
            "remote-peer-id" = format!("{peer:x}"),
            "local-member-id" = format!("{:x}", config.member_id),
            "local-member-cluster-id" = format!("{:x}", config.cluster_id),
            error = CLUSTER_MISMATCH,
            "request sent was ignored by remote peer due to cluster ID mismatch"
        );
    }
}

fn missed_undo(stale: MemberId, undone: MemberId) -> Status {
    Status::failed_precondition(format!(
        "member {stale:x} missed the takeover undo on member {undone:x}, so their histories differ: replace the \
         members that are in the minority"
    ))
}

/// Adds [`PeerEvents::has_native_state`] to the request that opens a message stream.
pub(super) fn add_state(metadata: &mut MetadataMap, is_native: bool) {
    metadata.insert(NATIVE_STATE, MetadataValue::from_static(if is_native { "true" } else { "false" }));
}

/// Rejects the message stream of a member that applies etcd's entries by other rules than this member.
pub(super) fn check_state(
    events: &dyn PeerEvents,
    from: MemberId,
    metadata: &MetadataMap,
) -> Result<(), Status> {
    const REASON: &str = "one member was taken over with a transition, and the other without";
    const ADVICE: &str = "on the members of the minority, run cairnctl revert if they are in a conversion, or else cairnctl takeover undo. Then start them without --takeover-whole-cluster while the others run; or replace them";
    if !events.is_in_transition() || metadata.get(NATIVE_STATE).is_none_or(|value| value != "true") {
        return Ok(());
    }
    crate::refusals::connection("peer", &format!("member {from:x}: {REASON}: {ADVICE}"), None);
    Err(Status::failed_precondition(format!("{REASON}: {ADVICE}")))
}

/// Returns the features that the sender supports.
pub(super) fn features(metadata: &MetadataMap) -> BTreeSet<Feature> {
    let announced = metadata.get(FEATURES).and_then(|value| value.to_str().ok());
    announced.map(Feature::announced).unwrap_or_default()
}

/// Adds this member's protocol to the request or the response that opens a message stream.
pub(super) fn add_protocol(metadata: &mut MetadataMap) {
    metadata.insert(ANNOUNCEMENT, MetadataValue::from_static(protocol::ANNOUNCEMENT));
    metadata.insert(CAN_BORROW, MetadataValue::from_static("true"));
}

/// Checks the protocol of the member at the other end of a message stream.
pub(super) fn check_protocol(peer: MemberId, metadata: &MetadataMap) -> Result<(), Status> {
    let announced = metadata.get(ANNOUNCEMENT).and_then(|value| value.to_str().ok());
    protocol::check(announced.unwrap_or_default()).map_err(|error| {
        crate::refusals::connection("peer", &format!("member {peer:x}: {error}"), None);
        Status::failed_precondition(error.to_string())
    })
}

/// Returns the error for a removed member.
pub(super) fn removed() -> Status {
    Status::permission_denied(REMOVED_TEXT)
}

/// Returns whether `status` is the error for a removed member.
pub(super) fn is_removed_error(status: &Status) -> bool {
    status.code() == Code::PermissionDenied && status.message() == REMOVED_TEXT
}
