//! `/debug/pprof/`: CPU and heap profiles in the format that `go tool pprof` reads.
//!
//! Paths, parameters and headers match Go's `net/http/pprof`, which etcd serves with `--enable-pprof`.
//! Profiles that only a Go process has return an explanatory error.

mod cpu;
mod heap;

use std::time::Duration;

use axum::body::Body;
use axum::extract::{Path, Query};
use axum::response::Response;
use axum::routing::any;
use cairn_net::admit::Policy;
use cairn_net::routes::{Port, RouteTable};
use http::{HeaderValue, StatusCode, header};

pub(crate) use heap::restart_with_profiles;

/// The default duration of a CPU profile.
const DEFAULT_SECONDS: u64 = 30;

/// The available profiles with their descriptions.
const PROFILES: [(&str, &str); 3] = [
    ("cmdline", "The command line of this process, its arguments separated by NUL."),
    ("heap", "A sample of the memory in use, by allocation site."),
    ("profile", "CPU profile. The parameter seconds sets the duration, which defaults to 30."),
];
/// The profiles that only the Go runtime provides.
const GO_ONLY: [&str; 6] = ["allocs", "block", "goroutine", "mutex", "threadcreate", "trace"];

/// Registers the routes. As in etcd, they require no authentication once the operator has enabled them.
pub(crate) fn register(table: &mut RouteTable, policy: Policy) {
    table.http("/debug/pprof", policy, Port::HTTP, any(redirect));
    table.http("/debug/pprof/", policy, Port::HTTP, any(index));
    table.http("/debug/pprof/{profile}", policy, Port::HTTP, any(profile));
}

async fn redirect() -> Response {
    let mut response = text(StatusCode::TEMPORARY_REDIRECT, String::new());
    response.headers_mut().insert(header::LOCATION, HeaderValue::from_static("/debug/pprof/"));
    response
}

async fn index() -> Response {
    let mut page = String::from("<html>\n<head>\n<title>/debug/pprof/</title>\n</head>\n<body>\n<ul>\n");
    for (name, what) in PROFILES {
        page += &format!("<li><a href=\"{name}\">{name}</a>: {what}</li>\n");
    }
    page += "</ul>\n</body>\n</html>\n";
    let mut response = text(StatusCode::OK, page);
    let html = HeaderValue::from_static("text/html; charset=utf-8");
    response.headers_mut().insert(header::CONTENT_TYPE, html);
    response
}

async fn profile(Path(name): Path<String>, Query(query): Query<Vec<(String, String)>>) -> Response {
    let seconds = query.iter().find(|(name, _)| name == "seconds").and_then(|(_, value)| value.parse().ok());
    let profile = match name.as_str() {
        "profile" => {
            let seconds = seconds.filter(|seconds| *seconds > 0).unwrap_or(DEFAULT_SECONDS);
            cpu::profile(Duration::from_secs(seconds)).await
        }
        "heap" => heap::profile().await,
        "cmdline" => {
            let arguments = std::env::args_os().map(|argument| argument.to_string_lossy().into_owned());
            return text(StatusCode::OK, arguments.collect::<Vec<_>>().join("\0"));
        }
        // The profiles are already symbolized.
        "symbol" => return text(StatusCode::OK, "num_symbols: 0\n".to_owned()),
        name if GO_ONLY.contains(&name) => {
            let why = format!("There is no profile {name:?}: this server is not written in Go.\n");
            return text(StatusCode::NOT_IMPLEMENTED, why);
        }
        _ => return text(StatusCode::NOT_FOUND, "Unknown profile\n".to_owned()),
    };
    match profile {
        Err(why) => text(StatusCode::INTERNAL_SERVER_ERROR, format!("{why}\n")),
        Ok(profile) => {
            let mut response = Response::new(Body::from(profile));
            let headers = response.headers_mut();
            headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
            headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
            if let Ok(file) = HeaderValue::try_from(format!("attachment; filename=\"{name}\"")) {
                headers.insert(header::CONTENT_DISPOSITION, file);
            }
            response
        }
    }
}

fn text(status: StatusCode, text: String) -> Response {
    let mut response = Response::new(Body::from(text));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}
