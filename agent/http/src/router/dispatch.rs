//! Processes a routed request.
//!
//! Each request is validated, parsed, authorized, and then passed to its handler or forwarded. The response is encoded,
//! counted in the metrics and recorded in the audit log.

use std::sync::Arc;

use axum::body::Body;
use http::header::{ACCEPT_ENCODING, HeaderMap, HeaderName, HeaderValue};
use http::request::Parts;
use http::{Method, Response, StatusCode};
use weft_cluster::{ReadConsistency, RelayBody};
use weft_proto::v1::MigrationPhase;

use super::{ConnectionSource, PathRoutes, RequestSource};
use crate::api::HttpApi;
use crate::auth::audit::AuditTrail;
use crate::auth::request_token::RequestCaller;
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
use crate::request::reply::ApiReply;
use crate::request::request_checks::HeadSummary;
use crate::request::requested_namespace::RequestedNamespace;
use crate::request::wan_addresses;
use crate::request::warnings::with_warnings;
use crate::route::{ApiRoute, is_local};
use crate::table::TABLE;

/// Response header with the ACL default policy, as in Consul.
const DEFAULT_POLICY: HeaderName = HeaderName::from_static("x-consul-default-acl-policy");
const UNKNOWN_V1: &str = "Invalid URL path: not a recognized HTTP API endpoint\n";
const UNKNOWN: &str =
    "Invalid URL path: if attempting to use the HTTP API, ensure the path starts with '/v1/'\n";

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
pub(super) async fn respond(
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
    let is_forwarded = source.forwarded_by.is_some();
    let Some(routes) = routes else {
        return answer_without_route(api, &head, summary, source.connection, is_forwarded).await;
    };
    if let Some(reply) = clean_path::redirect(&head.method, path, head.uri.query()) {
        return Ok(reply);
    }
    let Some((index, routed)) = routes.find(&head.method) else {
        return routes.other_method(&head.method);
    };
    facts.route = Some(index);
    let route = &routed.route;
    let client = source.connection.client;
    let origin = RequestOrigin {
        client,
        forwarded_by: source.forwarded_by.as_deref(),
    };
    let (query, namespace) = check_and_parse(
        api,
        route,
        &head,
        summary,
        source.connection,
        is_forwarded,
        facts,
    )?;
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
    let caller = authenticate(api, route, &head.headers, &query, origin, facts).await?;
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

/// Responds to a request whose path is not in the route table, with the web UI, a redirect or an error.
async fn answer_without_route(
    api: &Arc<HttpApi>,
    head: &Parts,
    summary: HeadSummary,
    connection: ConnectionSource,
    is_forwarded: bool,
) -> Result<ApiReply, ApiError> {
    // Serve the web UI before normalizing the path, because UI URLs contain KV keys, which may have repeated slashes.
    // Box the future, because it is large and most requests do not need it.
    if !is_forwarded && let Some(reply) = Box::pin(api.web_ui(head, summary, connection)).await? {
        return Ok(reply);
    }
    let path = head.uri.path();
    let query = head.uri.query();
    clean_path::redirect(&head.method, path, query).map_or_else(|| unknown_path(path, query), Ok)
}

/// Applies this agent's `http_config` and rate limits to a request, and parses the query string and the namespace. A
/// parse error is returned only if the request passes the checks.
fn check_and_parse(
    api: &HttpApi,
    route: &ApiRoute,
    head: &Parts,
    summary: HeadSummary,
    connection: ConnectionSource,
    is_forwarded: bool,
    facts: &RequestFacts,
) -> Result<(QueryString, RequestedNamespace), ApiError> {
    let path = head.uri.path();
    let parsed = api.parse_query(route, head, summary);
    facts.note_path_name(route, path, parsed.as_ref().ok().map(|(_, named)| named));
    if !is_forwarded {
        api.check_web_page(head, summary, connection)?;
        api.may_write(head, connection.client)?;
        api.check_not_blocked(path)?;
    }
    api.enforce_rate_limits(head, connection.client, is_forwarded)?;
    parsed
}

/// Resolves the token of a request that this agent handles, and records the caller for the audit log.
async fn authenticate(
    api: &HttpApi,
    route: &ApiRoute,
    headers: &HeaderMap,
    query: &QueryString,
    origin: RequestOrigin<'_>,
    facts: &RequestFacts,
) -> Result<RequestCaller, ApiError> {
    api.check_audit_log(route)?;
    if api.deps.access.acl_index().is_some() && needs_current_tokens(route, query) {
        api.deps.backend.barrier(ReadConsistency::Default).await?;
    }
    let caller = api.resolve_caller(route, query, headers, origin).await?;
    if let Some(trail) = &facts.trail {
        trail.set_caller(&caller.authorizer);
    }
    Ok(caller)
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
    use super::*;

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
