//! The routes of a process, each with its policy and its ports.
//!
//! Members and proxies register all HTTP routes and gRPC methods in a [`RouteTable`]. A listener accepts only
//! the [`HttpRouter`] that a table has built for a port, and the table puts admission in front of each route.
//!
//! Invariant: a port serves exactly the routes that are registered for it. The debug log lists them, and a
//! test checks that list.

pub(crate) mod admit;

use std::sync::Arc;

use axum::Router;
use axum::response::{IntoResponse as _, Redirect, Response};
use axum::routing::MethodRouter;
use http::Uri;
use tonic::service::Routes;

use crate::admit::{Admission, Policy};
use crate::api::Api;
use crate::http_response::not_found;

/// A kind of listener. The kinds differ in which clients can connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// A client port for gRPC and HTTP.
    Client,
    /// The client port of a member that has a separate port for HTTP.
    ClientGrpc,
    /// The separate client port for HTTP.
    ClientHttp,
    /// The metrics port, which often has no TLS.
    Metrics,
    /// The peer port.
    Peer,
}

impl Port {
    /// All client ports.
    pub const CLIENT: &[Self] = &[Self::Client, Self::ClientGrpc, Self::ClientHttp];
    /// The ports of the clients' HTTP APIs.
    pub const HTTP: &[Self] = &[Self::Client, Self::ClientHttp];
    /// The ports of the clients' gRPC API.
    pub const GRPC: &[Self] = &[Self::Client, Self::ClientGrpc];
    /// The ports of metrics and health checks.
    pub const MONITORING: &[Self] = &[Self::Client, Self::ClientHttp, Self::Metrics];
    /// The port for other members.
    pub const PEER: &[Self] = &[Self::Peer];
}

/// The extension of an HTTP request that arrived over TLS.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Encrypted;

/// The HTTP routes of one port. The default has no routes.
#[derive(Clone, Debug, Default)]
pub struct HttpRouter(Router);

impl HttpRouter {
    /// Returns the routes as a service.
    pub fn into_router(self) -> Router {
        self.0
    }
}

#[cfg(test)]
impl From<Router> for HttpRouter {
    fn from(router: Router) -> Self {
        Self(router)
    }
}

/// The gRPC services of a port.
#[derive(Clone, Debug)]
pub enum Grpc {
    /// A member's v3 API.
    Api(Api),
    /// The services of a peer port or of a proxy.
    Routes(Router),
}

impl From<Routes> for Grpc {
    fn from(routes: Routes) -> Self {
        Self::Routes(routes.prepare().into_axum_router())
    }
}

struct HttpRoute {
    path: String,
    policy: Policy,
    ports: &'static [Port],
    handler: MethodRouter,
}

struct GrpcRoutes {
    methods: Vec<(&'static str, Policy)>,
    ports: &'static [Port],
    services: Grpc,
}

type Middleware = Arc<dyn Fn(Router) -> Router + Send + Sync>;

/// The routes of a process. The default table cannot identify callers, which suits proxies and the peer port.
#[derive(Default)]
pub struct RouteTable {
    admission: Option<Admission>,
    http: Vec<HttpRoute>,
    grpc: Option<GrpcRoutes>,
    middleware: Option<(&'static [Port], Middleware)>,
}

impl RouteTable {
    /// Creates an empty table for a member's clients.
    pub fn new(admission: Admission) -> Self {
        Self { admission: Some(admission), ..Self::default() }
    }

    /// Registers an HTTP route.
    ///
    /// # Panics
    /// The policy needs admission, and the table has none.
    pub fn http(&mut self, path: &str, policy: Policy, ports: &'static [Port], handler: MethodRouter) {
        let handler = match policy {
            Policy::Public | Policy::Forwarded | Policy::Peer => handler,
            _ => admit::with_admission(
                handler,
                self.admission.clone().expect("only a member has users"),
                policy,
            ),
        };
        self.http.push(HttpRoute { path: path.to_owned(), policy, ports, handler });
    }

    /// Registers the gRPC services, which apply the policies of their `methods` themselves.
    pub fn grpc(
        &mut self,
        methods: impl IntoIterator<Item = (&'static str, Policy)>,
        ports: &'static [Port],
        services: impl Into<Grpc>,
    ) {
        self.grpc =
            Some(GrpcRoutes { methods: methods.into_iter().collect(), ports, services: services.into() });
    }

    /// Sets the middleware that sees each HTTP request on `ports` first.
    pub(crate) fn wrap(
        &mut self,
        ports: &'static [Port],
        wrap: impl Fn(Router) -> Router + Send + Sync + 'static,
    ) {
        self.middleware = Some((ports, Arc::new(wrap)));
    }

    /// Builds what a listener serves.
    pub fn for_port(&self, port: Port) -> (HttpRouter, Grpc) {
        let (mut router, mut listed) = (Router::new().fallback(redirect_or_not_found), Vec::new());
        for route in self.http.iter().filter(|route| route.ports.contains(&port)) {
            router = router.route(&route.path, route.handler.clone());
            listed.push(format!("HTTP {} {:?}", route.path, route.policy));
        }
        if let Some((_, wrap)) = self.middleware.as_ref().filter(|(ports, _)| ports.contains(&port)) {
            router = wrap(router);
        }
        let grpc = self.grpc.as_ref().filter(|grpc| grpc.ports.contains(&port));
        let methods = grpc.iter().flat_map(|grpc| &grpc.methods);
        listed.extend(methods.map(|(path, policy)| format!("gRPC {path} {policy:?}")));
        tracing::debug!(port = format!("{port:?}"), routes = listed.join(", "), "serving routes");
        // `with_state` turns the handlers into services once, instead of for each request.
        (
            HttpRouter(router.with_state(())),
            grpc.map_or_else(|| Routes::default().into(), |grpc| grpc.services.clone()),
        )
    }
}

/// Redirects a path with empty or dot segments to its clean form, as Go's router does.
async fn redirect_or_not_found(uri: Uri) -> Response {
    let mut segments = Vec::new();
    for segment in uri.path().split('/') {
        match segment {
            "" | "." => {}
            ".." => drop(segments.pop()),
            segment => segments.push(segment),
        }
    }
    segments.extend(uri.path().ends_with('/').then_some(""));
    let clean = format!("/{}", segments.join("/"));
    if clean == uri.path() || !uri.path().starts_with('/') {
        return not_found().await.into_response();
    }
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    // A browser would take a backslash after the first slash for the start of a host name.
    let target = clean.replace('\\', "%5C") + &query;
    // A header has only ASCII.
    Redirect::temporary(
        &percent_encoding::utf8_percent_encode(&target, percent_encoding::CONTROLS).to_string(),
    )
    .into_response()
}
