//! Selects the route and traffic split for a request.
//!
//! [`super::request_retries`] sends the request.

use std::borrow::Cow;
use std::cell::Cell;
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use rand::RngExt as _;
use rand::rngs::SmallRng;
use weft_catalog::request_conditions::RequestAttributes;
use weft_proto::ids;

use super::ParsedRequest;
use super::outbound::DownstreamClient;
use super::request_copy::MirrorPermit;
use super::request_filters::preflight_method;
use crate::config::{HttpSettings, MeshService, OutboundListener, UpstreamBranch};
use crate::filter::fault::InjectedFault;
use crate::filter::headers::HeaderChanges;
use crate::filter::retry::AttemptFailure;
use crate::http::client_cert::ClientCertificate;
use crate::http::deadline;
use crate::http::exchange::ResponseTimeouts;
use crate::http::header_variables::HeaderVariables;
use crate::http::route::{self, NewCookie, RequestHashPolicy, RequestRoute, TrafficSplit};
use crate::jwt::VerifiedTokens;
use crate::observe::telemetry::ServicePair;
use crate::observe::trace::SpanKind;
use crate::shard::container_call::ContainerCall;
use crate::shard::pools::pinned::PinnedConnections;
use crate::shard::recorder::records::{OpenSpans, RequestNotes};
use crate::shard::{AuthenticatedCaller, ProxyShard};

/// Weight of a split that receives all requests, in hundredths of a percent.
const FULL_WEIGHT: u32 = 10_000;

/// The upstream that a request is sent to.
#[derive(Clone, Copy)]
pub(super) struct CalledUpstream<'a> {
    /// The local service or gateway that the upstream belongs to.
    pub(super) service: &'a Arc<MeshService>,
    pub(super) outbound: &'a OutboundListener,
    pub(super) http: HttpSettings,
}

/// Defaults for upstreams without routes.
pub(super) static DEFAULT_ROUTE: LazyLock<(RequestRoute, TrafficSplit, UpstreamBranch)> =
    LazyLock::new(Default::default);

/// A request with its route and settings.
pub(super) struct RoutedRequest<'a> {
    pub(super) service: &'a Arc<MeshService>,
    /// Labels for metrics.
    pub(super) pair: &'a ServicePair,
    /// Whether the client is outside the mesh.
    pub(super) is_from_outside: bool,
    pub(super) outbound: &'a OutboundListener,
    pub(super) http: HttpSettings,
    pub(super) request: &'a ParsedRequest,
    /// Address of the client, or `None` for Unix sockets.
    pub(super) client: Option<SocketAddr>,
    /// HTTP version of the client.
    pub(super) protocol: &'static str,
    pub(super) route: &'a RequestRoute,
    pub(super) split: &'a TrafficSplit,
    pub(super) branch: &'a UpstreamBranch,
    /// Request hash used to select an endpoint.
    pub(super) hashed: Option<u64>,
    /// Affinity cookies generated because the client did not send the cookies used for hashing.
    pub(super) new_cookies: Vec<NewCookie>,
    /// Header changes that result from verifying the request's tokens.
    pub(super) tokens: VerifiedTokens,
    /// Generated request id, or `None` if the request already has an id. It is shared by all attempts and the access
    /// log.
    pub(super) id: Option<String>,
    /// Path and query of the forwarded request.
    pub(super) target: Cow<'a, str>,
    pub(super) began: Duration,
    /// Overall timeout across all attempts. Zero means no timeout.
    pub(super) limit: Duration,
    /// Faults that the route injects.
    pub(super) fault: InjectedFault,
    pub(super) mirrors: Vec<MirrorPermit>,
    /// The client's certificate at a gateway.
    pub(super) certificate: Option<&'a ClientCertificate>,
    /// The calling service in a peered cluster, if a mesh gateway is routing the request.
    pub(super) peer_caller: Option<&'a AuthenticatedCaller>,
    pub(super) container_call: Option<&'a ContainerCall>,
    /// Upstream connections pinned to this client by a login.
    pub(super) pins: &'a PinnedConnections,
    /// Whether this is the copy of a mirrored request.
    pub(super) is_copy: bool,
    pub(super) spans: OpenSpans,
    /// The last endpoint tried, and the number of attempts.
    pub(super) last_attempt: Cell<(Option<SocketAddr>, u32)>,
    pub(super) response_began: Cell<Option<Duration>>,
    pub(super) notes: RequestNotes,
}

impl RoutedRequest<'_> {
    /// Returns `changes` with all variables substituted.
    pub(super) fn fill<'c>(&self, changes: &'c HeaderChanges) -> Cow<'c, HeaderChanges> {
        if changes.is_empty() {
            return Cow::Borrowed(changes);
        }
        let (upstream, attempt) = self.last_attempt.get();
        self.request.authorized(&self.tokens).with_view(|request| {
            let variables = HeaderVariables {
                request,
                protocol: self.protocol,
                client: self.client,
                upstream,
                service: &self.outbound.destination,
                attempt,
                certificate: self.certificate,
            };
            variables.fill(changes)
        })
    }

    /// Returns the `Set-Cookie` headers for the response.
    pub(super) fn cookies(&self) -> Vec<(&str, &str)> {
        let cookies = self.new_cookies.iter();
        cookies
            .map(|cookie| ("set-cookie", cookie.line.as_str()))
            .collect()
    }

    /// Classifies an attempt that timed out waiting for the response. It is retryable only if a per-try timeout expired
    /// and the overall timeout has not.
    pub(super) fn late_failure(&self, now: Duration) -> AttemptFailure {
        if self.route.try_timeout.is_zero() || self.is_late(now) {
            AttemptFailure::Late
        } else {
            AttemptFailure::NoResponse
        }
    }

    pub(super) fn is_late(&self, now: Duration) -> bool {
        !self.limit.is_zero() && now.saturating_sub(self.began) >= self.limit
    }

    pub(super) fn timeouts(&self, now: Duration) -> ResponseTimeouts {
        let took = now.saturating_sub(self.began);
        let left = if self.limit.is_zero() {
            Duration::ZERO
        } else {
            // Use at least 1 ms, because zero would disable the timeout.
            self.limit
                .saturating_sub(took)
                .max(Duration::from_millis(1))
        };
        ResponseTimeouts {
            beginning: deadline::sooner(
                deadline::sooner(self.http.timeout, left),
                self.route.try_timeout,
            ),
            whole: left,
            idle: self.route.idle_timeout,
        }
    }
}

/// Selects the route, the split and the branch of a request.
pub(super) fn route<'a>(
    shard: &ProxyShard,
    upstream: CalledUpstream<'a>,
    client: &'a DownstreamClient,
    pins: &'a PinnedConnections,
    request: &'a ParsedRequest,
    began: Duration,
) -> RoutedRequest<'a> {
    let CalledUpstream {
        service,
        outbound,
        http,
    } = upstream;
    let source = client.address.map(|address| address.ip());
    let trace = shard.recorder.trace_context(service, request);
    let mut rng = shard.context.rng.borrow_mut();
    let (straight, all, nowhere) = &*DEFAULT_ROUTE;
    let routes = &outbound.routes;
    let found = if routes.is_empty() {
        None
    } else {
        matching_route(routes, request)
    };
    let route = found.map_or(straight, |at| &routes[at]);
    let mut new_cookies = Vec::new();
    let mut hash = |on: &[RequestHashPolicy], rng: &mut SmallRng| match on {
        [] => None,
        on => {
            request.with_view(|seen| route::hash_request(on, seen, source, &mut new_cookies, rng))
        }
    };
    let split = route.share(hash(&route.split_hash, &mut rng), &mut *rng);
    // Keep a logged-in client on the split that contains its pinned connection.
    let pinned = pins.find(|key| {
        split
            .into_iter()
            .chain(route.active_splits())
            .find(|split| {
                let branch = outbound.branches.get(split.branch);
                branch.is_some_and(|branch| key.endpoint_in(branch).is_some())
            })
    });
    let split = pinned.or(split).unwrap_or(all);
    let pair = match route.response {
        Some(_) => None,
        None => outbound.branch_pairs.get(split.branch),
    };
    let pair = pair.unwrap_or(&client.pair);
    let notes = shard.recorder.notes(pair, request);
    if notes.may_be_tapped() {
        note_route(&notes, outbound, found, split);
    }
    let branch = outbound.branches.get(split.branch).unwrap_or(nowhere);
    let hashed = hash(&branch.hash, &mut rng);
    let fault = route.fault.as_ref();
    let fault = fault.map(|fault| {
        request.with_view(|seen| fault.draw(seen, shard.context.clock.wall(), &mut *rng))
    });
    let mirrors = route
        .mirrors
        .iter()
        .filter(|plan| !request.head.upgrades && rng.random_range(0..FULL_WEIGHT) < plan.share);
    let mirrors = mirrors
        .filter_map(|plan| shard.mirrors.try_acquire(pair, plan.branch))
        .collect();
    let target = request.target();
    let kind = if client.gateway.is_some() {
        SpanKind::Server
    } else {
        SpanKind::Client
    };
    RoutedRequest {
        service,
        pair,
        is_from_outside: client.gateway.is_some(),
        outbound,
        http,
        request,
        client: client.address,
        protocol: client.protocol,
        route,
        split,
        branch,
        hashed,
        new_cookies,
        tokens: VerifiedTokens::default(),
        id: (!request.has("x-request-id")).then(|| ids::uuid_from_random_bits(rng.random())),
        target: route
            .rewritten(target)
            .map_or(Cow::Borrowed(target), Cow::Owned),
        began,
        limit: deadline::sooner(route.timeout, request.deadlines().grpc.unwrap_or_default()),
        fault: fault.unwrap_or_default(),
        mirrors,
        certificate: client.certificate.as_deref(),
        peer_caller: client.peer_caller.as_deref(),
        container_call: client.container_call.as_deref(),
        pins,
        is_copy: false,
        spans: OpenSpans::new(kind, trace, began),
        last_attempt: Cell::new((None, 0)),
        response_began: Cell::new(None),
        notes,
    }
}

/// Returns the index of the first matching route. A CORS preflight request is matched using the method that it
/// announces.
fn matching_route(routes: &[RequestRoute], request: &ParsedRequest) -> Option<usize> {
    request.with_view(|seen| {
        let first =
            |seen: &RequestAttributes<'_>| routes.iter().position(|route| route.matches(seen));
        let field = |name: &str| request.values(name);
        let announced = preflight_method(request).and_then(|method| {
            first(&RequestAttributes {
                method,
                path: seen.path,
                query: seen.query,
                field: &field,
            })
        });
        let has_cors = |at: &usize| {
            routes[*at]
                .filters
                .as_ref()
                .is_some_and(|filters| filters.cors.is_some())
        };
        announced.filter(has_cors).or_else(|| first(seen))
    })
}

/// Adds the selected route and split to the request's decision trail.
fn note_route(
    notes: &RequestNotes,
    outbound: &OutboundListener,
    route: Option<usize>,
    split: &TrafficSplit,
) {
    if let Some(at) = route
        && let Some(route) = outbound.routes.get(at)
        && !route.conditions.is_empty()
    {
        notes.note(|| {
            let number = at + 1;
            let service = &outbound.destination;
            let owner = if outbound.branch_pairs.is_empty() {
                format!("service-router {service}")
            } else {
                "the gateway".to_owned()
            };
            format!("route {number} of {owner}: {}", route.conditions)
        });
    }
    let branch = outbound.branches.get(split.branch);
    if (1..FULL_WEIGHT).contains(&split.weight)
        && let Some(target) = branch.and_then(|branch| branch.targets.first())
    {
        notes.note(|| {
            let percent = f64::from(split.weight) / f64::from(FULL_WEIGHT / 100);
            format!("split: {percent} % to {}", target.label())
        });
    }
}
