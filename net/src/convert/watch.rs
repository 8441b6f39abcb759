//! Conversions of watch messages.

use cairn_client::proto::{etcdserverpb as pb, mvccpb};
use cairn_core::api::{WatchCreateRequest, WatchFilter, WatchResponse};
use cairn_core::types::{Event, EventKind};
use mvccpb::event::EventType;

use super::key_value;
use pb::watch_create_request::FilterType;

/// Converts a request to create a watcher. As in etcd, unknown filters are ignored.
pub fn watch_create_request(wire: pb::WatchCreateRequest) -> WatchCreateRequest {
    let filters = wire
        .filters
        .iter()
        .filter_map(|filter| match FilterType::try_from(*filter) {
            Ok(FilterType::Noput) => Some(WatchFilter::NoPut),
            Ok(FilterType::Nodelete) => Some(WatchFilter::NoDelete),
            Err(_) => None,
        })
        .collect();
    WatchCreateRequest {
        key: wire.key,
        range_end: wire.range_end,
        start_revision: wire.start_revision,
        progress_notify: wire.progress_notify,
        filters,
        prev_kv: wire.prev_kv,
        watch_id: wire.watch_id,
        fragment: wire.fragment,
    }
}

/// Converts an event to its protobuf message.
pub fn event(event: Event) -> mvccpb::Event {
    let kind = match event.kind {
        EventKind::Put => EventType::Put,
        EventKind::Delete => EventType::Delete,
    };
    mvccpb::Event {
        r#type: kind.into(),
        kv: Some(key_value(event.kv)),
        prev_kv: event.prev_kv.map(key_value),
    }
}

/// Converts a watch response to protobuf, without the header, watch ID and events, which are encoded
/// separately.
pub fn watch_response_flags(response: &WatchResponse) -> pb::WatchResponse {
    pb::WatchResponse {
        created: response.created,
        canceled: response.canceled,
        compact_revision: response.compact_revision,
        cancel_reason: response.cancel_reason.clone(),
        fragment: response.fragment,
        ..pb::WatchResponse::default()
    }
}
