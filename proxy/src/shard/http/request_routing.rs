//! Selects the route and traffic split for a request.
//!
//! [`super::request_retries`] sends the request.

use std::borrow::Cow;
use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt as _;
use rand::rngs::SmallRng;
use weft_catalog::request_conditions::RequestAttributes;
use weft_proto::ids;

use super::super::ProxyShard;
use super::super::recorder::records::RequestNotes;
use super::ParsedRequest;
use super::outbound::DownstreamClient;
use super::request_filters::preflight_method;
use super::request_retries::{DEFAULT_ROUTE, RoutedRequest};
use crate::config::{HttpSettings, MeshService, OutboundListener};
use crate::http::deadline;
use crate::http::route::{self, RequestHashPolicy, RequestRoute, TrafficSplit};
use crate::jwt::VerifiedTokens;
use crate::observe::trace::SpanKind;
use crate::shard::pools::pinned::PinnedConnections;
use crate::shard::recorder::records::OpenSpans;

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
            |seen: &RequestAttributes<'_>| routes.iter().position(|route| route.takes(seen));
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
