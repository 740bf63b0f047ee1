//! What a route does with a request before it is forwarded, and with the headers of its response.
//!
//! The order is: CORS preflight, rate limits, tokens, rate limits by claim, authorization services, the route's own
//! response. Browsers send preflight requests without a token, and limits spare the work that follows them.
//!
//! Never: decides for a single filter; [`crate::filter`] does.

use std::borrow::Cow;

use weft_catalog::request_conditions::RequestAttributes;

use super::super::ProxyShard;
use super::authorization::{RequestSender, authorize_request};
use super::outbound::DownstreamClient;
use super::request_retries::RoutedRequest;
use super::{ErrorResponse, ParsedRequest, split_query};
use crate::filter::headers::HeaderChanges;
use crate::filter::{ActiveFilters, compress, cors};
use crate::http::exchange::HttpConnection;
use crate::http::route::RequestRoute;
use crate::relay::RelayStream;

/// Number of redirects in a row that count as a loop. Browsers give up after 20.
const REDIRECTS_MAX: usize = 10;

/// Applies everything that precedes forwarding. The error is the response that the proxy sends instead.
pub(super) async fn admit<A: RelayStream>(
    shard: &ProxyShard,
    call: &mut RoutedRequest<'_>,
    client: &DownstreamClient,
    downstream: &mut HttpConnection<A>,
) -> Result<(), ErrorResponse> {
    let (request, filters) = (call.request, call.route.filters.as_deref());
    downstream.compression = None;
    if let Some(filters) = filters {
        answer_preflight(filters, request)?;
        let accepted = request.joined_values("accept-encoding");
        downstream.compression = filters
            .compression
            .clone()
            .filter(|_| accepted.is_some_and(|list| compress::accepts_gzip(&list)));
        limit_rates(call, filters, false)?;
    }
    let mut rates = call.service.gateway_rates.iter();
    if let Some(rate) = rates.find(|rate| request.with_view(|seen| rate.applies_to(seen))) {
        rate.take(call.began)
            .map_err(|early| ErrorResponse::too_many(&call.service.name, early))?;
    }
    call.tokens = shard.tokens.verify_route_tokens(call, client).await?;
    if let Some(filters) = filters {
        limit_rates(call, filters, true)?;
        if !filters.authorizers.is_empty() {
            let source = RequestSender {
                address: client.address,
                caller: None,
                protocol: client.protocol,
            };
            let services = (call.service, &filters.authorizers[..]);
            Box::pin(authorize_request(
                shard,
                services,
                (request, source),
                downstream,
                &mut call.tokens,
            ))
            .await?;
        }
    }
    match &call.route.response {
        None => Ok(()),
        Some(_) if is_redirect_loop(call) => Err(ErrorResponse::new(
            508,
            "gateway.redirect_loop",
            "the routes redirect this request in a loop",
        )),
        Some(response) => Err(ErrorResponse::of_route(response, request, &call.target)),
    }
}

/// The method that a CORS preflight request asks about; `None`: it is another request.
pub(super) fn preflight_method(request: &ParsedRequest) -> Option<&str> {
    let is_preflight = request.method() == "OPTIONS" && request.has("origin");
    is_preflight
        .then(|| text(request, cors::REQUEST_METHOD))
        .flatten()
}

fn answer_preflight(filters: &ActiveFilters, request: &ParsedRequest) -> Result<(), ErrorResponse> {
    let Some((cors, method)) = filters.cors.as_ref().zip(preflight_method(request)) else {
        return Ok(());
    };
    if !text(request, "origin").is_some_and(|origin| cors.allows(origin)) {
        return Err(ErrorResponse::new(
            403,
            "gateway.cors_origin",
            "this origin is not in the route's AllowOrigins",
        ));
    }
    Err(ErrorResponse {
        is_failure: false,
        headers: cors.preflight_headers(
            method,
            text(request, cors::REQUEST_HEADERS).unwrap_or_default(),
        ),
        body: Some(Box::default()),
        ..ErrorResponse::new(200, "gateway.cors", "")
    })
}

/// Applies the limits that need a claim, or the others.
fn limit_rates(
    call: &RoutedRequest<'_>,
    filters: &ActiveFilters,
    by_claim: bool,
) -> Result<(), ErrorResponse> {
    for limit in filters
        .rates
        .iter()
        .filter(|limit| limit.plan.by_claim.is_empty() != by_claim)
    {
        // Only the first value: otherwise a client gets a new allowance by repeating the header.
        let name = Some(&limit.plan.by_header).filter(|name| !name.is_empty());
        let header = name
            .and_then(|name| call.request.value(name))
            .unwrap_or_default();
        let client = (
            call.client.map(|at| at.ip()),
            header,
            call.tokens.claims.as_deref(),
        );
        limit
            .take(call.began, client)
            .map_err(|early| ErrorResponse::too_many("this route", early))?;
    }
    Ok(())
}

/// Whether the client would come back to these routes for ever.
fn is_redirect_loop(call: &RoutedRequest<'_>) -> bool {
    let (request, routes) = (call.request, &call.outbound.routes);
    let (scheme, authority) = (request.scheme(), request.authority());
    let origin =
        crate::filter::redirect::RedirectAddress::default().location(scheme, authority, "/");
    let (mut target, mut method) = (request.target().to_owned(), request.method());
    let mut route: Option<&RequestRoute> = Some(call.route);
    for _ in 0..REDIRECTS_MAX {
        let Some((now, (status, address))) =
            route.and_then(|route| Some((route, route.response.as_ref()?.redirect()?)))
        else {
            return false;
        };
        let location =
            address.location(scheme, authority, &now.rewritten(&target).unwrap_or(target));
        let Some(rest) = location.strip_prefix(&origin) else {
            return false;
        };
        target = format!("/{rest}");
        if status == 303 || status < 303 && method == "POST" {
            method = "GET";
        }
        let (path, query) = split_query(&target);
        let next = RequestAttributes {
            method,
            path,
            query: query.get(1..).unwrap_or_default(),
            field: &|name| request.values(name),
        };
        route = routes.iter().find(|route| route.takes(&next));
    }
    true
}

impl RoutedRequest<'_> {
    /// Changes to the headers of any response to the request, also of those that the proxy makes.
    pub(super) fn response_changes(&self) -> Cow<'_, HeaderChanges> {
        let mut changes = self.fill(&self.split.response);
        if let Some(filters) = &self.route.filters {
            let changes = changes.to_mut();
            if let Some(cors) = &filters.cors {
                cors.add_response_headers(text(self.request, "origin"), changes);
            }
            if filters.compression.is_some() {
                changes
                    .add
                    .push(("vary".to_owned(), "accept-encoding".to_owned()));
            }
            changes.add.extend_from_slice(&self.tokens.response);
        }
        changes
    }
}

fn text<'a>(request: &'a ParsedRequest, name: &str) -> Option<&'a str> {
    std::str::from_utf8(request.value(name)?).ok()
}
