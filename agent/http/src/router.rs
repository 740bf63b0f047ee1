//! Leads each request to its handler.
//!
//! Owns: [`ApiRouter`], axum's router made of the table of routes, and the steps of each request: check, parse,
//! authorize, run the handler, format the response, count, record.
//! Never: accepts a connection, or contains the logic of an endpoint.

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
use crate::request::call::ApiCall;
use crate::request::clean_path;
use crate::request::error::ApiError;
use crate::request::namespace::RequestedNamespace;
use crate::request::primary_datacenter::ForwardOutcome;
use crate::request::query::QueryString;
use crate::request::relay::take_origin;
use crate::request::reply::ApiReply;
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
    /// Routes of the last request that another agent has forwarded.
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
                // Boxed here, because axum moves the future several times, and it is large.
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

    /// Handles the requests of a new connection.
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

/// A response that is being made.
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

/// The routes of the last request of a connection, or of all agents. Most clients repeat requests to one endpoint, and
/// asking axum for its routes again would take a tenth of the time of a simple read.
type LastRoutes = Arc<Mutex<Option<Arc<PathRoutes>>>>;

/// Where a connection comes from.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ConnectionSource {
    /// Address of the client; `None` for unix sockets and connections within the process.
    pub(super) client: Option<IpAddr>,
    /// The listener has a loopback address: only programs on this machine can connect.
    pub(super) is_loopback: bool,
}

/// Where a request comes from, and its body.
struct RequestSource {
    connection: ConnectionSource,
    /// Node of the agent that forwarded the request, if any.
    forwarded_by: Option<String>,
    /// It is whole in requests that another agent forwards together with others.
    body: RelayBody,
    last_routes: LastRoutes,
}

/// How a [`RequestSource`] passes through the router: as an extension of the request, which has to be `Clone`. The body
/// is in it because axum boxes the bodies of requests, but forwarding one to a server needs hyper's type.
type SourceExtension = Arc<Mutex<Option<RequestSource>>>;

/// Takes what [`ApiRouter::route`] has added to a request.
fn split_request(request: Request<Body>) -> (Parts, RequestSource) {
    let (mut head, _) = request.into_parts();
    // The router's extensions are dropped here: a blocking query would keep them for as long as it waits.
    let source = std::mem::take(&mut head.extensions).remove::<SourceExtension>();
    let source = source.and_then(|source| source.lock().take());
    let source = source.expect("ApiRouter::route adds it to every request");
    (head, source)
}

/// The routes of one path.
struct PathRoutes {
    path: &'static str,
    /// Whether the table has longer paths that begin with this one.
    has_longer: bool,
    /// With their indexes in the table.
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

    /// Whether the router would certainly choose these routes for a request's path.
    fn serve(&self, path: &str) -> bool {
        let is_prefix = self.path.ends_with('/') && !self.has_longer;
        path == self.path || (is_prefix && path.starts_with(self.path))
    }

    fn find(&self, method: &Method) -> Option<(usize, &'static RoutedHandler)> {
        let mut routes = self.routes.iter().copied();
        routes.find(|(_, routed)| routed.route.method == method)
    }

    /// Answers a request whose method has no route.
    fn other_method(&self, method: &Method) -> Result<ApiReply, ApiError> {
        if method != Method::OPTIONS {
            return Err(ApiError::method(method, &self.allow));
        }
        let allow = HeaderValue::from_str(&self.allow);
        let allow = allow.unwrap_or(HeaderValue::from_static("OPTIONS"));
        Ok(ApiReply::empty().with(ALLOW, allow))
    }
}

/// Builds the router from the table, which is the only source of routes. `service` makes the service of a path, or that
/// of all unknown paths.
///
/// A path has one service for all methods: axum's own method routing would answer HEAD with the handler of GET, and
/// change the `Allow` header.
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
            // `{*name}` matches slashes too, but not an empty name, for which the path itself is added. Handlers read
            // the name from the raw path: axum's extractors decode it, and refuse keys that are not UTF-8.
            router = router.route_service(&format!("{path}{{*name}}"), service.clone());
        }
        router = router.route_service(path, service);
    }
    router.fallback_service(service(None))
}

/// Facts about a request that are known only while it is handled, for its response, logs and metrics.
struct RequestFacts {
    pretty: bool,
    /// Index into the table.
    route: Option<usize>,
    /// The request was forwarded to a server, which records it.
    is_relayed: bool,
    /// Facts for the audit log, if there is one.
    trail: Option<Arc<AuditTrail>>,
    /// Set once the handler has parsed the body.
    body_warnings: Option<SharedBodyWarnings>,
}

impl RequestFacts {
    /// Gives the audit log the name in the path. This precedes the checks, whose refusals are recorded with that name.
    fn note_path_name(&self, route: &ApiRoute, path: &str, namespace: Option<&RequestedNamespace>) {
        if let Some(trail) = &self.trail {
            let unnamed = RequestedNamespace::default();
            trail.set_path_name(namespace.unwrap_or(&unnamed).audited_name(route, path));
        }
    }
}

/// Responds to a request. `routes`: those of its path; `None` if the path is unknown.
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

/// Checks a request, and calls its handler or forwards it to a server.
///
/// All checks are here and not in layers around the router, each of which would take up to a microsecond of CPU time.
async fn dispatch(
    api: &Arc<HttpApi>,
    routes: Option<&PathRoutes>,
    head: Parts,
    source: RequestSource,
    facts: &mut RequestFacts,
) -> Result<ApiReply, ApiError> {
    let path = head.uri.path();
    let summary = api.check_head_size(&head)?;
    // Addresses within the web UI contain keys, which may have doubled slashes.
    if routes.is_none()
        && source.forwarded_by.is_none()
        // Boxed, because it is large, and most requests do not need it.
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
        let request = (head, source.body);
        let origin = (client, source.forwarded_by.as_deref());
        let answer = api.forward_to_datacenter(datacenter, request, &query, origin);
        // Boxed, because it is large, and other requests do not need it.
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
                let request = (head, source.body);
                facts.is_relayed = true;
                let origin = (client, None);
                // Boxed, because its size would double that of the futures of all requests.
                return Box::pin(api.forward_to_server(relay, request, &query, origin)).await;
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
        // Boxed, because it is large, and other requests do not need it.
        match Box::pin(forward_to_consul(request, body, facts)).await? {
            ForwardOutcome::Answered(reply) => return Ok(reply),
            ForwardOutcome::BelongsHere(kept) => body = kept,
        }
    } else if route.path == "/v1/agent/token/" {
        body = Box::pin(agent_token::offer_for_admission(api, body)).await?;
    } else if phase == MigrationPhase::Finished {
        refuse_late_copy(route, &head)?;
    }
    let origin = (client, is_forwarded);
    if let (Some(primary), false) = (api.deps.primary.as_deref(), head.method == Method::GET) {
        let change = api.forward_to_primary(primary, route, &head, body, &query, origin);
        // Boxed, because it is large, and other requests do not need it.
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
    let origin = (client, source.forwarded_by);
    let caller = (caller, facts.trail.clone());
    let mut call = ApiCall::new(Arc::clone(api), route, (head, body), query, origin, caller);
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

/// The checks that need the caller's permissions, before the handler runs.
async fn check_call(call: &ApiCall) -> Result<(), ApiError> {
    let node = &call.api.deps.info.node_name;
    call.guard.check_route(&call.path_name_bytes()?, node)?;
    namespace::require_for_read(call).await
}

/// The redirect to the normalized form of a key's path, if that form differs.
fn redirect_to_clean_key(head: &Parts) -> Option<ApiReply> {
    let path = clean_path::clean_key_path(&head.method, head.uri.path())?;
    clean_path::redirect_to(&head.method, &path, head.uri.query())
}

/// Replaces a response with the status 404 by `redirect`, if there is one.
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

/// Consul has no audit log, so this server records what it forwards.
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
    let origin = (request.client, request.forwarded_by.is_some());
    if let Some(trail) = &facts.trail
        && let Ok(caller) = api
            .resolve_caller(route, query, &head.headers, origin)
            .await
    {
        trail.set_caller(&caller.authorizer);
    }
    request.forward(body).await
}

/// Whether a server must catch up before it resolves the token, because the request acts without a write to the log or a
/// read that would notice newer tables ([`ApiCall::write`], [`ApiCall::barrier`]).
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
    // `/v1/kv` is `/v1/kv/` without a name.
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

    /// The route of a request and the name in its path, as text.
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
    async fn the_longest_path_wins_and_keys_keep_their_slashes() {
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
    fn routes_are_kept_only_for_paths_that_have_no_others() {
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
    fn gzip_is_used_when_the_client_accepts_it() {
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
