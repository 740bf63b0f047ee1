//! Matches each request to the routes of its path.
//!
//! [`ApiRouter`] wraps an axum router built from the route table. The `dispatch` module processes a request
//! once the routes for its path are known.

mod dispatch;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use http::header::{ALLOW, HeaderValue};
use http::request::Parts;
use http::{Method, Request, Response};
use hyper::body::Incoming;
use parking_lot::Mutex;
use tower::{Service, service_fn};
use weft_cluster::RelayBody;

use self::dispatch::respond;
use super::api::HttpApi;
use super::routed_handler::RoutedHandler;
use super::table::TABLE;
use crate::request::error::ApiError;
use crate::request::relay::take_origin;
use crate::request::reply::ApiReply;

/// The API as a service. Clones share the same router.
#[derive(Clone)]
pub(super) struct ApiRouter {
    api: Arc<HttpApi>,
    router: Router,
    /// Cached routes that matched the most recent request forwarded by another agent.
    forwarded_routes: LastRoutes,
}

impl ApiRouter {
    pub(super) fn new(api: Arc<HttpApi>) -> Self {
        let router = build(|routes| {
            let api = Arc::clone(&api);
            let routes = routes.map(Arc::new);
            service_fn(move |request: Request<Body>| {
                let api = Arc::clone(&api);
                let routes = routes.clone();
                // Box the future here, because it is large and axum moves it several times.
                Box::pin(async move {
                    let (head, source) = split_request(request);
                    source.last_routes.lock().clone_from(&routes);
                    Ok::<_, Infallible>(respond(&api, routes.as_deref(), head, source).await)
                })
            })
        });
        Self {
            api,
            router,
            forwarded_routes: Arc::default(),
        }
    }

    /// Creates the router for a new connection.
    pub(super) fn for_connection(&self, source: ConnectionSource) -> ConnectionRouter {
        ConnectionRouter {
            router: self.clone(),
            source,
            last_routes: Arc::default(),
        }
    }

    /// Handles a request that another agent forwards for one of its clients. That agent has already applied its own
    /// `http_config` (blocked endpoints, networks that may write, response headers).
    pub(super) fn answer_forwarded(&self, request: Request<RelayBody>) -> ResponseFuture {
        let (mut head, body) = request.into_parts();
        let (client, node) = take_origin(&mut head);
        let connection = ConnectionSource {
            client,
            is_loopback: false,
        };
        let source = RequestSource {
            connection,
            forwarded_by: Some(node.unwrap_or_else(|| self.api.deps.info.node_name.clone())),
            body,
            last_routes: Arc::clone(&self.forwarded_routes),
        };
        self.answer(head, source)
    }

    fn answer(&self, head: Parts, source: RequestSource) -> ResponseFuture {
        let last = source.last_routes.lock().clone();
        match last.filter(|routes| routes.serve(head.uri.path())) {
            Some(routes) => {
                let api = Arc::clone(&self.api);
                Box::pin(async move { Ok(respond(&api, Some(&routes), head, source).await) })
            }
            None => self.route(head, source),
        }
    }

    fn route(&self, mut head: Parts, source: RequestSource) -> ResponseFuture {
        let source: SourceExtension = Arc::new(Mutex::new(Some(source)));
        head.extensions.insert(source);
        let request = Request::from_parts(head, Body::empty());
        Box::pin(self.router.clone().call(request))
    }
}

/// Future that resolves to a response.
pub(super) type ResponseFuture =
    Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

/// Handles the requests of one connection.
pub(super) struct ConnectionRouter {
    router: ApiRouter,
    source: ConnectionSource,
    last_routes: LastRoutes,
}

impl ConnectionRouter {
    pub(super) fn answer(&self, request: Request<Incoming>) -> ResponseFuture {
        let (head, body) = request.into_parts();
        let source = RequestSource {
            connection: self.source,
            forwarded_by: None,
            body: RelayBody::Streamed(body),
            last_routes: Arc::clone(&self.last_routes),
        };
        self.router.answer(head, source)
    }
}

/// Caches the routes that matched the previous request, either per connection or for all forwarded requests. Most
/// clients call the same endpoint repeatedly, and routing through axum accounts for a tenth of the cost of a simple
/// read.
type LastRoutes = Arc<Mutex<Option<Arc<PathRoutes>>>>;

/// Origin of a connection.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ConnectionSource {
    /// Client address, or `None` for Unix sockets and in-process connections.
    pub(super) client: Option<IpAddr>,
    /// True if the listener is bound to a loopback address, so that only local processes can connect.
    pub(super) is_loopback: bool,
}

/// Origin and body of a request.
struct RequestSource {
    connection: ConnectionSource,
    /// Node of the agent that forwarded the request, if any.
    forwarded_by: Option<String>,
    /// The request body. Already fully buffered if another agent forwarded the request as part of a batch.
    body: RelayBody,
    last_routes: LastRoutes,
}

/// Request extension that carries a [`RequestSource`] through the axum router. Extensions must be `Clone`, hence the
/// `Arc`. The body is passed this way because axum boxes request bodies, while forwarding to a server needs hyper's
/// body type.
type SourceExtension = Arc<Mutex<Option<RequestSource>>>;

/// Extracts the request head and the `RequestSource` that [`ApiRouter::route`] attached to the request.
fn split_request(request: Request<Body>) -> (Parts, RequestSource) {
    let (mut head, _) = request.into_parts();
    // Drop the router's extensions here, so that a blocking query does not hold on to them while it waits.
    let source = std::mem::take(&mut head.extensions).remove::<SourceExtension>();
    let source = source.and_then(|source| source.lock().take());
    let source = source.expect("ApiRouter::route adds it to every request");
    (head, source)
}

/// The routes of one path.
struct PathRoutes {
    path: &'static str,
    /// Whether `path` is a prefix of a longer path in the route table.
    has_longer: bool,
    /// The routes for this path, each with its index in the route table.
    routes: Vec<(usize, &'static RoutedHandler)>,
    /// Value of the `Allow` header.
    allow: String,
}

impl PathRoutes {
    fn new(path: &'static str, routes: Vec<(usize, &'static RoutedHandler)>) -> Self {
        let mut others = TABLE.iter().map(|routed| routed.route.path);
        let mut allow = "OPTIONS".to_owned();
        for (_, routed) in &routes {
            allow.push(',');
            allow.push_str(routed.route.method.as_str());
        }
        Self {
            path,
            has_longer: others.any(|other| other != path && other.starts_with(path)),
            routes,
            allow,
        }
    }

    /// Returns `true` if the router is guaranteed to select these routes for `path`.
    fn serve(&self, path: &str) -> bool {
        let is_prefix = self.path.ends_with('/') && !self.has_longer;
        path == self.path || (is_prefix && path.starts_with(self.path))
    }

    fn find(&self, method: &Method) -> Option<(usize, &'static RoutedHandler)> {
        let mut routes = self.routes.iter().copied();
        routes.find(|(_, routed)| routed.route.method == method)
    }

    /// Responds to a request with a method that this path has no route for.
    fn other_method(&self, method: &Method) -> Result<ApiReply, ApiError> {
        if method != Method::OPTIONS {
            return Err(ApiError::method(method, &self.allow));
        }
        let allow = HeaderValue::from_str(&self.allow);
        let allow = allow.unwrap_or(HeaderValue::from_static("OPTIONS"));
        Ok(ApiReply::empty().with(ALLOW, allow))
    }
}

/// Builds the router from the route table, which is the only source of routes. `service` creates the service for a
/// path, or the fallback service when called with `None`.
///
/// Each path has a single service for all methods, because axum's method routing would send HEAD requests to the GET
/// handler and change the `Allow` header.
fn build<S>(service: impl Fn(Option<PathRoutes>) -> S) -> Router
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>
        + Clone
        + Send
        + Sync
        + 'static,
    S::Future: Send + 'static,
{
    let mut paths: BTreeMap<&'static str, Vec<_>> = BTreeMap::new();
    for (index, routed) in TABLE.iter().enumerate() {
        let routes = paths.entry(routed.route.path).or_default();
        routes.push((index, routed));
    }
    let mut router = Router::new();
    for (path, routes) in paths {
        let service = service(Some(PathRoutes::new(path, routes)));
        if path.ends_with('/') {
            // `{*name}` matches slashes but not an empty name, so the bare path is registered as well. Handlers read
            // the name from the raw path, because axum's extractors decode the name and reject keys that are not UTF-8.
            router = router.route_service(&format!("{path}{{*name}}"), service.clone());
        }
        router = router.route_service(path, service);
    }
    router.fallback_service(service(None))
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;

    use super::*;

    /// Formats the matched route and the name in the request path as a string.
    fn describe(routes: Option<&PathRoutes>, request: &Request<Body>) -> String {
        let Some(routes) = routes else {
            return "404".to_owned();
        };
        match routes.find(request.method()) {
            Some((_, routed)) => {
                let name = routed.route.raw_name(request.uri().path());
                format!("{} {name}", routed.route.path)
            }
            None => format!("405 {}", routes.allow),
        }
    }

    #[tokio::test]
    async fn router_matches_longest_path_and_preserves_slashes_in_keys() {
        let mut router = build(|routes| {
            let routes = routes.map(Arc::new);
            service_fn(move |request: Request<Body>| {
                let text = describe(routes.as_deref(), &request);
                async move { Ok::<_, Infallible>(Response::new(Body::from(text))) }
            })
        });
        for (method, path, found) in [
            (
                Method::GET,
                "/v1/kv/a//b/%2F/c/d/e/f/g",
                "/v1/kv/ a//b/%2F/c/d/e/f/g",
            ),
            (Method::GET, "/v1/kv/", "/v1/kv/ "),
            (Method::GET, "/v1/kv//", "/v1/kv/ /"),
            (Method::GET, "/v1/kv/%ff/", "/v1/kv/ %ff/"),
            (
                Method::GET,
                "/v1/agent/health/service/name/web",
                "/v1/agent/health/service/name/ web",
            ),
            (
                Method::GET,
                "/v1/agent/service/web",
                "/v1/agent/service/ web",
            ),
            (
                Method::GET,
                "/v1/agent/service/deregister",
                "/v1/agent/service/ deregister",
            ),
            (
                Method::PUT,
                "/v1/agent/service/deregister/web",
                "/v1/agent/service/deregister/ web",
            ),
            (
                Method::PUT,
                "/v1/agent/service/register",
                "/v1/agent/service/register ",
            ),
            (
                Method::GET,
                "/v1/connect/intentions/exact/x",
                "/v1/connect/intentions/ exact/x",
            ),
            (Method::GET, "/v1/status/leader", "/v1/status/leader "),
            (Method::PUT, "/v1/status/leader", "405 OPTIONS,GET"),
            (Method::HEAD, "/v1/status/leader", "405 OPTIONS,GET"),
            (Method::POST, "/v1/kv/a", "405 OPTIONS,GET,PUT,DELETE"),
            (Method::GET, "/v1/kv", "404"),
            (Method::GET, "/v1/nonsense", "404"),
            (Method::GET, "/v1/status/leader/x", "404"),
        ] {
            let mut request = Request::new(Body::empty());
            *request.method_mut() = method;
            *request.uri_mut() = path.parse().unwrap();
            let response = router.call(request).await.unwrap();
            let body = response.into_body().collect().await.unwrap().to_bytes();
            assert_eq!(String::from_utf8_lossy(&body), found, "{path}");
        }
    }

    #[test]
    fn cached_routes_are_reused_only_for_unambiguous_paths() {
        let serve = |route: &'static str, path| PathRoutes::new(route, Vec::new()).serve(path);
        for (route, path, expected) in [
            ("/v1/kv/", "/v1/kv/a/b", true),
            ("/v1/kv/", "/v1/kv/", true),
            ("/v1/kv/", "/v1/kv", false),
            ("/v1/status/leader", "/v1/status/leader", true),
            ("/v1/status/leader", "/v1/status/leader/x", false),
            ("/v1/agent/service/", "/v1/agent/service/", true),
            (
                "/v1/agent/service/",
                "/v1/agent/service/deregister/web",
                false,
            ),
        ] {
            assert_eq!(serve(route, path), expected, "{route} {path}");
        }
    }
}
