//! An S3 server with one bucket in memory, for the members' continuous archive.
//!
//! It serves only what the archive uses: PUT with `If-None-Match: *`, GET, DELETE and ListObjectsV2. It checks no signature.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use axum::Router;
use axum::extract::{DefaultBodyLimit, Path, Query, State};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use axum::serve::ListenerExt as _;
use bytes::Bytes;
use cairn_guest::BUCKET;
use chrono::{DateTime, SecondsFormat, Utc};
use http::header::{ETAG, IF_NONE_MATCH};
use http::{HeaderMap, StatusCode};
use serde::Deserialize;
use tokio::net::TcpListener;

/// S3 may end a page before its limit of 1,000 entries. A short run needs several pages of this size.
const PAGE_ENTRIES: usize = 50;

#[derive(Clone, Default)]
struct Bucket(Arc<Mutex<BTreeMap<String, Object>>>);

struct Object {
    data: Bytes,
    created: DateTime<Utc>,
}

/// The parameters of a listing.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Listing {
    #[serde(default)]
    prefix: String,
    delimiter: Option<char>,
    /// The last entry of the previous page.
    #[serde(default)]
    continuation_token: String,
}

pub(crate) async fn serve(address: &str) -> Result<(), Box<dyn Error>> {
    let router = Router::new()
        .route(&format!("/{BUCKET}"), get(list))
        .route(&format!("/{BUCKET}/{{*key}}"), get(read).put(create).delete(delete))
        .layer(DefaultBodyLimit::disable())
        .with_state(Bucket::default());
    let listener = TcpListener::bind(address).await?.tap_io(|stream| drop(stream.set_nodelay(true)));
    Ok(axum::serve(listener, router).await?)
}

impl Bucket {
    fn objects(&self) -> MutexGuard<'_, BTreeMap<String, Object>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn create(
    State(bucket): State<Bucket>,
    Path(key): Path<String>,
    headers: HeaderMap,
    data: Bytes,
) -> Response {
    let mut objects = bucket.objects();
    if headers.contains_key(IF_NONE_MATCH) && objects.contains_key(&key) {
        return refuse(StatusCode::PRECONDITION_FAILED, "PreconditionFailed");
    }
    let tag = format!("\"{:08x}\"", crc32fast::hash(&data));
    objects.insert(key, Object { data, created: Utc::now() });
    [(ETAG, tag)].into_response()
}

async fn read(State(bucket): State<Bucket>, Path(key): Path<String>) -> Response {
    match bucket.objects().get(&key) {
        Some(object) => object.data.clone().into_response(),
        None => refuse(StatusCode::NOT_FOUND, "NoSuchKey"),
    }
}

async fn delete(State(bucket): State<Bucket>, Path(key): Path<String>) -> StatusCode {
    bucket.objects().remove(&key);
    StatusCode::NO_CONTENT
}

/// The names of an archive need no escaping.
async fn list(State(bucket): State<Bucket>, Query(listing): Query<Listing>) -> String {
    let Listing { prefix, delimiter, continuation_token: mut last } = listing;
    let mut files = Vec::new();
    let mut directories = Vec::new();
    let mut continuation = String::new();
    for (key, object) in bucket.objects().range(prefix.clone()..) {
        let Some(rest) = key.strip_prefix(&prefix) else { break };
        let directory = delimiter.and_then(|delimiter| rest.find(delimiter));
        let name = directory.map_or(key.as_str(), |end| &key[..=prefix.len() + end]);
        // All keys of a directory are adjacent, so this also skips its repetitions.
        if name <= last.as_str() {
            continue;
        }
        if files.len() + directories.len() == PAGE_ENTRIES {
            continuation = format!("<NextContinuationToken>{last}</NextContinuationToken>");
            break;
        }
        name.clone_into(&mut last);
        if directory.is_some() {
            directories.push(format!("<CommonPrefixes><Prefix>{name}</Prefix></CommonPrefixes>"));
        } else {
            let size = object.data.len();
            // Amazon's times have whole seconds.
            let time = object.created.to_rfc3339_opts(SecondsFormat::Secs, true);
            files.push(format!(
                "<Contents><Key>{name}</Key><Size>{size}</Size><LastModified>{time}</LastModified></Contents>"
            ));
        }
    }
    format!("<ListBucketResult>{}{}{continuation}</ListBucketResult>", files.concat(), directories.concat())
}

fn refuse(status: StatusCode, code: &str) -> Response {
    (status, format!("<Error><Code>{code}</Code></Error>")).into_response()
}
