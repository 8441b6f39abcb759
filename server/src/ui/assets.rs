//! The page's files, which are compiled in, and their security headers.
//!
//! The content security policy allows only resources from this member, so a key or value could not run as
//! script even if it were parsed as markup.

use std::sync::LazyLock;

use axum::extract::Path;
use axum::response::Response;
use cairn_net::http_response::{not_found, respond};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use sha2::{Digest as _, Sha256};

const HTML: &str = "text/html; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";
const STYLE: &str = "text/css; charset=utf-8";
const IMAGE: &str = "image/svg+xml";

/// The content security policy.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      form-action 'none'; base-uri 'none'; frame-ancestors 'none'";

/// A file's name, content type and contents.
type File = (&'static str, &'static str, &'static [u8]);

macro_rules! files {
    ($($name:literal $kind:expr),* $(,)?) => {
        &[$(($name, $kind, include_bytes!(concat!(env!("CARGO_MANIFEST_DIR"), "/ui/", $name)))),*]
    };
}

const FILES: &[File] = files![
    "index.html" HTML,
    "style.css" STYLE,
    "icon.svg" IMAGE,
    "app.js" SCRIPT,
    "api.js" SCRIPT,
    "cluster.js" SCRIPT,
    "dom.js" SCRIPT,
    "editor.js" SCRIPT,
    "key.js" SCRIPT,
    "keys.js" SCRIPT,
    "live.js" SCRIPT,
    "plot.js" SCRIPT,
    "rates.js" SCRIPT,
    "shadow.js" SCRIPT,
    "status.js" SCRIPT,
    "top.js" SCRIPT,
    "tree.js" SCRIPT,
    "value.js" SCRIPT,
];

/// The entity tag of each file.
static TAGS: LazyLock<Vec<HeaderValue>> = LazyLock::new(|| {
    let tag = |(_, _, bytes): &File| {
        let digest = Sha256::digest(bytes);
        let text: String = digest.iter().take(8).map(|byte| format!("{byte:02x}")).collect();
        HeaderValue::try_from(format!("\"{text}\"")).expect("digits form a valid header value")
    };
    FILES.iter().map(tag).collect()
});

pub(super) async fn index(headers: HeaderMap) -> Response {
    serve("index.html", &headers).await
}

pub(super) async fn file(Path(name): Path<String>, headers: HeaderMap) -> Response {
    serve(&name, &headers).await
}

async fn serve(name: &str, request_headers: &HeaderMap) -> Response {
    let Some(at) = FILES.iter().position(|(known, ..)| *known == name) else { return not_found().await };
    let (_, kind, bytes) = FILES[at];
    let cached = request_headers.get(header::IF_NONE_MATCH).is_some_and(|tag| *tag == TAGS[at]);
    let (status, body) = if cached { (StatusCode::NOT_MODIFIED, &[][..]) } else { (StatusCode::OK, bytes) };
    let mut response = respond(status, HeaderValue::from_static(kind), body);
    let headers = response.headers_mut();
    headers.insert(header::ETAG, TAGS[at].clone());
    for (name, value) in [
        // The files change when the member is upgraded.
        (header::CACHE_CONTROL, "no-cache"),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::X_FRAME_OPTIONS, "DENY"),
        (header::REFERRER_POLICY, "no-referrer"),
        (HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
        (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    response
}
