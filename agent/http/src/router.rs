//! Dispatches each request to its handler.
//!
//! [`ApiRouter`] wraps an axum router built from the route table. Each request is validated, parsed, authorized and
//! passed to its handler. The response is then encoded, counted in the metrics and recorded in the audit log.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use http::header::{ACCEPT_ENCODING, ALLOW, HeaderMap, HeaderName, HeaderValue};
use http::request::Parts;
use http::{Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use parking_lot::Mutex;
use tower::{Service, service_fn};
use weft_cluster::{ReadConsistency, RelayBody};
use weft_proto::v1::MigrationPhase;

use super::api::HttpApi;
use super::route::ApiRoute;
use super::route::is_local;
use super::routed_handler::RoutedHandler;
use super::table::TABLE;
use crate::auth::audit::AuditTrail;
use crate::endpoints::acl::agent_token;
use crate::endpoints::namespace;
use crate::migration::consul_client::FOR_CONSUL;
use crate::migration::forward::{MigrationRequest, refuse_late_copy};
use crate::request::body::SharedBodyWarnings;
use crate::request::cached_reads::AnswerSource;
use crate::request::call::{ApiCall, ReceivedRequest};
use crate::request::clean_path;
use crate::request::error::ApiError;
use crate::request::origin::RequestOrigin;
use crate::request::primary_datacenter::ForwardOutcome;
use crate::request::query::QueryString;
use crate::request::relay::take_origin;
use crate::request::reply::ApiReply;
use crate::request::requested_namespace::RequestedNamespace;
use crate::request::wan_addresses;
use crate::request::warnings::with_warnings;

/// Response header with the ACL default policy, as in Consul.
const DEFAULT_POLICY: HeaderName = HeaderName::from_static("x-consul-default-acl-policy");
const UNKNOWN_V1: &str = "Invalid URL path: not a recognized HTTP API endpoint\n";
const UNKNOWN: &str =
    "Invalid URL path: if attempting to use the HTTP API, ensure the path starts with '/v1/'\n";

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

/// Information collected while handling a request, for use in the response, logs and metrics.
struct RequestFacts {
    pretty: bool,
    /// Index of the matched route in the route table.
    route: Option<usize>,
    /// True if the request was forwarded to a server, which then writes the audit log entry.
    is_relayed: bool,
    /// Data for the audit log entry. `None` if audit logging is disabled.
    trail: Option<Arc<AuditTrail>>,
    /// Set once the handler has parsed the body.
    body_warnings: Option<SharedBodyWarnings>,
}

impl RequestFacts {
    /// Records the name from the path for the audit log. Must be called before the request checks, so that rejected
    /// requests are logged with the name.
    fn note_path_name(&self, route: &ApiRoute, path: &str, namespace: Option<&RequestedNamespace>) {
        if let Some(trail) = &self.trail {
            let unnamed = RequestedNamespace::default();
            trail.set_path_name(namespace.unwrap_or(&unnamed).audited_name(route, path));
        }
    }
}

/// Responds to a request. `routes` contains the routes for the request's path, or is `None` if the path is unknown.
async fn respond(
    api: &Arc<HttpApi>,
    routes: Option<&PathRoutes>,
    mut head: Parts,
    source: RequestSource,
) -> Response<Body> {
    let _flight = api.metrics.enter();
    let began = api.deps.clock.monotonic();
    let is_forwarded = source.forwarded_by.is_some();
    let accepts_gzip = accepts_gzip(&head.headers);
    let mut facts = RequestFacts {
        pretty: api.config.always_pretty && !is_forwarded,
        route: None,
        is_relayed: false,
        body_warnings: None,
        trail: api.deps.audit.as_ref().map(|_| {
            let node = source.forwarded_by.as_deref();
            AuditTrail::new(&head, source.connection.client, node)
        }),
    };
    let translates = api.config.translate_wan_addrs && !is_forwarded;
    let is_translated = translates && wan_addresses::is_concerned(&head.uri);
    if is_translated {
        head.headers.remove(ACCEPT_ENCODING);
    }
    let result = match dispatch(api, routes, head, source, &mut facts).await {
        Ok(reply) if is_translated => {
            Box::pin(wan_addresses::translated(reply, &api.deps.info.datacenter)).await
        }
        result => result,
    };
    let mut reply = result.unwrap_or_else(|failure| {
        api.log_failure(&failure, facts.route.map(|at| api.routes[at].path));
        failure.into_reply()
    });
    if let Some(warnings) = facts.body_warnings.as_ref().and_then(|shared| shared.get()) {
        reply = with_warnings(reply, warnings.messages());
    }
    let took = api.deps.clock.monotonic().saturating_sub(began);
    api.metrics.count(facts.route, reply.status, took);
    if !facts.is_relayed {
        if let (Some(trail), Some(at)) = (&facts.trail, facts.route) {
            trail.record(api, api.routes[at], &reply, took);
        }
        if api.deps.access.is_enabled() {
            let allows = api.deps.access.defaults().allow;
            let policy = HeaderValue::from_static(if allows { "allow" } else { "deny" });
            reply.headers.insert(DEFAULT_POLICY, policy);
        }
    }
    if translates {
        reply
            .headers
            .insert(wan_addresses::TRANSLATES, HeaderValue::from_static("true"));
    }
    let mut response = reply.finish(facts.pretty, accepts_gzip);
    if !is_forwarded {
        for (name, value) in &api.config.response_headers {
            response.headers_mut().insert(name.clone(), value.clone());
        }
    }
    response
}

/// Validates a request, then calls its handler or forwards it to a server.
///
/// The checks run inline instead of in tower layers, because each layer would cost up to a microsecond of CPU time.
async fn dispatch(
    api: &Arc<HttpApi>,
    routes: Option<&PathRoutes>,
    head: Parts,
    source: RequestSource,
    facts: &mut RequestFacts,
) -> Result<ApiReply, ApiError> {
    let path = head.uri.path();
    let summary = api.check_head_size(&head)?;
    // Serve the web UI before normalizing the path, because UI URLs contain KV keys, which may have repeated slashes.
    if routes.is_none()
        && source.forwarded_by.is_none()
        // Box the future, because it is large and most requests do not need it.
        && let Some(reply) = Box::pin(api.web_ui(&head, summary, source.connection)).await?
    {
        return Ok(reply);
    }
    if let Some(reply) = clean_path::redirect(&head.method, path, head.uri.query()) {
        return Ok(reply);
    }
    let Some(routes) = routes else {
        return unknown_path(path, head.uri.query());
    };
    let Some((index, routed)) = routes.find(&head.method) else {
        return routes.other_method(&head.method);
    };
    facts.route = Some(index);
    let route = &routed.route;
    let is_forwarded = source.forwarded_by.is_some();
    let client = source.connection.client;
    let origin = RequestOrigin {
        client,
        forwarded_by: source.forwarded_by.as_deref(),
    };
    let parsed = api.parse_query(route, &head, summary);
    facts.note_path_name(route, path, parsed.as_ref().ok().map(|(_, named)| named));
    if !is_forwarded {
        api.check_web_page(&head, summary, source.connection)?;
        api.may_write(&head, client)?;
        api.check_not_blocked(path)?;
    }
    api.enforce_rate_limits(&head, client, is_forwarded)?;
    let (query, namespace) = parsed?;
    facts.pretty |= query.has("pretty");
    if let Some(datacenter) = api.other_datacenter(path, &query) {
        let answer = api.forward_to_datacenter(datacenter, head, source.body, &query, origin);
        // Box the future, because it is large and only cross-datacenter requests need it.
        let answer = Box::pin(answer).await;
        facts.is_relayed = answer.is_ok();
        return answer;
    }
    let mut view = None;
    if let Some(relay) = api.deps.relay.as_deref().filter(|_| !is_local(path)) {
        match api.answer_source(route, &namespace, &head, &query).await? {
            AnswerSource::Agent => {}
            AnswerSource::View(pinned) => view = Some(pinned),
            AnswerSource::Servers => {
                facts.is_relayed = true;
                let origin = RequestOrigin::direct(client);
                let answer = api.forward_to_server(relay, head, source.body, &query, origin);
                // Box the future, because inlining it would double the size of every request's future.
                return Box::pin(answer).await;
            }
        }
    }
    let mut body = source.body;
    let phase = api.migration_phase();
    let is_migrating = phase.is_owned_by_consul();
    if is_migrating {
        let request = MigrationRequest {
            api,
            route,
            head: &head,
            query: &query,
            client,
            forwarded_by: source.forwarded_by.as_deref(),
        };
        // Box the future, because it is large and only needed during a migration.
        match Box::pin(forward_to_consul(request, body, facts)).await? {
            ForwardOutcome::Answered(reply) => return Ok(reply),
            ForwardOutcome::BelongsHere(kept) => body = kept,
        }
    } else if route.path == "/v1/agent/token/" {
        body = Box::pin(agent_token::offer_for_admission(api, body)).await?;
    } else if phase == MigrationPhase::Finished {
        refuse_late_copy(route, &head)?;
    }

    if let (Some(primary), false) = (api.deps.primary.as_deref(), head.method == Method::GET) {
        let change = api.forward_to_primary(primary, route, &head, body, &query, origin);
        // Box the future, because it is large and only writes in a secondary datacenter need it.
        match Box::pin(change).await? {
            ForwardOutcome::Answered(reply) => {
                facts.is_relayed = true;
                return Ok(reply);
            }
            ForwardOutcome::BelongsHere(kept) => body = kept,
        }
    }
    api.check_audit_log(route)?;
    if api.deps.access.acl_index().is_some() && needs_current_tokens(route, &query) {
        api.deps.backend.barrier(ReadConsistency::Default).await?;
    }
    let caller = api
        .resolve_caller(route, &query, &head.headers, origin)
        .await?;
    if let Some(trail) = &facts.trail {
        trail.set_caller(&caller.authorizer);
    }
    let other_key = redirect_to_clean_key(&head);
    let request = ReceivedRequest {
        head,
        body,
        query,
        client,
        forwarded_by: source.forwarded_by,
    };
    let mut call = ApiCall::new(Arc::clone(api), route, request, caller, facts.trail.clone());
    call.view = view;
    call.requested_namespace = namespace;
    call.guard.reads_imports = call.peer().is_some();
    facts.body_warnings.clone_from(&call.body_warnings);
    check_call(&call).await?;
    let result = (routed.handler)(call).await;
    if !is_migrating {
        api.check_still_owner(route)?;
    }
    or_redirect(result, other_key)
}

/// Runs the permission checks that precede the handler.
async fn check_call(call: &ApiCall) -> Result<(), ApiError> {
    let node = &call.api.deps.info.node_name;
    call.guard.check_route(&call.path_name_bytes()?, node)?;
    namespace::require_for_read(call).await
}

/// Returns a redirect to the normalized KV path, or `None` if the path is already normalized.
fn redirect_to_clean_key(head: &Parts) -> Option<ApiReply> {
    let path = clean_path::clean_key_path(&head.method, head.uri.path())?;
    clean_path::redirect_to(&head.method, &path, head.uri.query())
}

/// Replaces a 404 response with `redirect`, if `redirect` is set.
fn or_redirect(
    result: Result<ApiReply, ApiError>,
    redirect: Option<ApiReply>,
) -> Result<ApiReply, ApiError> {
    let status = result
        .as_ref()
        .map_or_else(|failure| failure.status, |reply| reply.status);
    redirect
        .filter(|_| status == StatusCode::NOT_FOUND)
        .map_or(result, Ok)
}

/// Forwards a request to Consul during a migration. Consul has no audit log, so this server audits the forwarded
/// request.
async fn forward_to_consul(
    request: MigrationRequest<'_>,
    body: RelayBody,
    facts: &RequestFacts,
) -> Result<ForwardOutcome, ApiError> {
    let MigrationRequest {
        api,
        route,
        head,
        query,
        ..
    } = request;
    if head.headers.contains_key(FOR_CONSUL) {
        return Err(ApiError::new(
            StatusCode::MISDIRECTED_REQUEST,
            "migration.unavailable",
            "this is weft, not Consul",
        ));
    }
    api.check_audit_log(route)?;
    let origin = request.origin();
    if let Some(trail) = &facts.trail
        && let Ok(caller) = api
            .resolve_caller(route, query, &head.headers, origin)
            .await
    {
        trail.set_caller(&caller.authorizer);
    }
    request.forward(body).await
}

/// Returns `true` if a server must catch up with the leader before resolving the token. This applies to requests that
/// have side effects but call neither [`ApiCall::write`] nor [`ApiCall::barrier`], which would detect newer ACL tables.
fn needs_current_tokens(route: &ApiRoute, query: &QueryString) -> bool {
    let paths = [
        "/v1/snapshot",
        "/v1/operator/",
        "/v1/connect/ca/",
        "/v1/peering",
        "/v1/acme/",
        "/v1/internal/connect/ca/",
    ];
    let acts = route.method != Method::GET || (route.path == "/v1/snapshot" && !query.has("stale"));
    // Gossip keys can be changed without a leader.
    acts && route.path != "/v1/operator/keyring"
        && paths.iter().any(|path| route.path.starts_with(path))
}

fn unknown_path(path: &str, query: Option<&str>) -> Result<ApiReply, ApiError> {
    if path == "/" {
        return Ok(ApiReply::text("Weft Agent"));
    }
    // Redirect a path that only lacks its trailing slash, such as `/v1/kv` to `/v1/kv/`.
    let with_slash = TABLE
        .iter()
        .find(|routed| routed.route.path.strip_suffix('/') == Some(path));
    if let Some(routed) = with_slash {
        let redirect = clean_path::redirect_to(&Method::GET, routed.route.path, query);
        return Ok(redirect.unwrap_or_else(|| ApiReply::empty().status(StatusCode::NOT_FOUND)));
    }
    let text = if path.starts_with("/v1/") {
        UNKNOWN_V1
    } else {
        UNKNOWN
    };
    Err(ApiError::not_found("http.path.unknown", text))
}

fn accepts_gzip(headers: &HeaderMap) -> bool {
    let Some(value) = headers
        .get(ACCEPT_ENCODING)
        .and_then(|value| value.to_str().ok())
    else {
        return false;
    };
    value.split(',').any(|one| {
        let (coding, parameters) = one.split_once(';').unwrap_or((one, ""));
        let weight = parameters
            .trim()
            .strip_prefix("q=")
            .map_or(1.0, |q| q.parse::<f32>().unwrap_or(0.0));
        coding.trim().eq_ignore_ascii_case("gzip") && weight > 0.0
    })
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

    #[test]
    fn accepts_gzip_parses_accept_encoding_header() {
        let accepts = |text: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert(ACCEPT_ENCODING, HeaderValue::from_static(text));
            accepts_gzip(&headers)
        };
        assert!(accepts("gzip"));
        assert!(accepts("deflate, GZIP;q=0.5"));
        assert!(!accepts("gzip;q=0"));
        assert!(!accepts("br"));
        assert!(!accepts_gzip(&HeaderMap::new()));
    }
}
