//! The key browser's endpoints: groups of keys with counts and sizes, and the history of a key.
//!
//! Keys are base64-encoded, as in the gateway. A request reads from a view that is pinned after the caller's
//! permission was checked. The work is bounded, and runs on a blocking thread for one request at a time.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Extension, State};
use axum::response::Response;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use cairn_core::error::Error;
use cairn_core::mvcc::{GroupsRequest, StoreView};
use cairn_core::types::{Revision, prefix_end};
use cairn_net::admit::ClientHandle;
use cairn_net::http_response::{JSON, error, json_error, not_found, respond};
use http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::Ui;
use crate::views::StoreViews;

/// The maximum number of groups in a response.
const GROUPS_MAX: usize = 200;
/// The maximum number of keys scanned for a response. A million keys take about 100 ms.
const ROWS_MAX: usize = 5_000_000;
/// The maximum number of changes in a response.
const CHANGES_MAX: usize = 50;

#[derive(Deserialize)]
pub(super) struct GroupsQuery {
    #[serde(default)]
    prefix: Encoded,
    #[serde(default)]
    delimiter: Encoded,
    #[serde(default)]
    from: Encoded,
}

#[derive(Deserialize)]
pub(super) struct ChangesQuery {
    key: Encoded,
    /// The revision to start from, as `main.sub`.
    from: Option<String>,
}

/// Bytes that are serialized as base64.
#[derive(Clone, Default, Deserialize, Serialize)]
#[serde(try_from = "String", into = "String")]
struct Encoded(Bytes);

impl TryFrom<String> for Encoded {
    type Error = base64::DecodeError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        STANDARD.decode(text).map(|bytes| Self(bytes.into()))
    }
}

impl From<Encoded> for String {
    fn from(Encoded(bytes): Encoded) -> Self {
        STANDARD.encode(bytes)
    }
}

pub(super) async fn groups(
    State(ui): State<Arc<Ui>>,
    Extension(client): Extension<ClientHandle>,
    Json(query): Json<GroupsQuery>,
) -> Response {
    // The API rejects an empty key, so the range of all keys starts at the zero byte.
    let key = if query.prefix.0.is_empty() { Bytes::from_static(&[0]) } else { query.prefix.0.clone() };
    let range_end = prefix_end(&query.prefix.0);
    let request = GroupsRequest {
        prefix: query.prefix.0,
        delimiter: query.delimiter.0,
        from: query.from.0,
        groups_max: GROUPS_MAX,
        rows_max: ROWS_MAX,
    };
    ui.browse(&client, &key, &range_end, move |views, view| {
        let found = views.groups(view, &request)?;
        let groups = found.groups.into_iter().map(|group| {
            json!({
                "name": Encoded(group.name), "modified": group.modified, "keys": group.keys,
                "bytes": group.bytes, "complete": group.complete,
            })
        });
        let groups: Vec<Value> = groups.collect();
        Ok(json!({ "groups": groups, "next": found.next.map(Encoded), "revision": view.revision() }))
    })
    .await
}

pub(super) async fn changes(
    State(ui): State<Arc<Ui>>,
    Extension(client): Extension<ClientHandle>,
    Json(query): Json<ChangesQuery>,
) -> Response {
    let key = query.key.0;
    let from = query.from.and_then(|text| {
        let (main, sub) = text.split_once('.')?;
        Some(Revision::new(main.parse().ok()?, sub.parse().ok()?))
    });
    ui.browse(&client, &key.clone(), &[], move |views, view| {
        let (changes, next) = views.key_changes(view, &key, from, CHANGES_MAX)?;
        let changes = changes.into_iter().map(|change| {
            json!({
                "revision": change.revision.main, "version": change.version, "bytes": change.bytes,
                "lease": change.lease.to_string(), "deleted": change.deleted,
            })
        });
        let changes: Vec<Value> = changes.collect();
        let next = next.map(|revision| format!("{}.{}", revision.main, revision.sub));
        Ok(json!({ "changes": changes, "next": next, "compacted": view.compact_revision() }))
    })
    .await
}

impl Ui {
    /// Runs `read` on a current view and responds with its result, if the caller may read the range.
    async fn browse(
        &self,
        client: &ClientHandle,
        key: &[u8],
        range_end: &[u8],
        read: impl FnOnce(&StoreViews, &StoreView) -> Result<Value, Error> + Send + 'static,
    ) -> Response {
        let Ok(permit) = self.scan.clone().acquire_owned().await else { return not_found().await };
        let view = match client.current_view_for(key.to_vec().into(), range_end.to_vec().into()).await {
            Ok(view) => view,
            Err(error) => return json_error(error),
        };
        let views = self.views.clone();
        // The scan continues even if the client disconnects, so it must own the permit.
        let work = move || {
            let _permit = permit;
            read(&views, &view)
        };
        match tokio::task::spawn_blocking(work).await {
            Ok(Ok(found)) => respond(StatusCode::OK, JSON, found.to_string()),
            Ok(Err(failure)) => error(StatusCode::SERVICE_UNAVAILABLE, &failure.to_string()),
            Err(_) => error(StatusCode::SERVICE_UNAVAILABLE, "the member is stopping"),
        }
    }
}
