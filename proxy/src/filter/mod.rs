//! Route filters. Each submodule contains one filter's plan, its control message conversion, and its per-request logic.
//!
//! To add a filter, add a submodule here, a message in `proto/control.proto` and a field in
//! [`RoutePlan`](crate::http::route::RoutePlan), then apply the filter in `shard::http`. `weft-mesh` populates the
//! field from config entries, and `weft-xds` converts the field for Envoy.

pub mod authorize;
pub mod compress;
pub mod cors;
pub mod fault;
pub mod headers;
pub mod mirror;
pub mod rate;
pub mod redirect;
pub mod retry;
pub mod rewrite;
pub mod route_rate;

use std::net::IpAddr;

use weft_catalog::config_entry::filters::RouteFilters;

use crate::gateway::client_address::TrustedNetworks;

/// Reason ID used when the client address is not in `AllowedClientNetworks`.
pub const CLIENT_NETWORK: &str = "gateway.client_network";

/// The compiled [`RouteFilters`] of a route.
#[derive(Debug, Default)]
pub struct ActiveFilters {
    /// Replacement for the request's host. If `None`, the host is unchanged.
    pub host: Option<String>,
    /// The client's address must be in each of these lists.
    pub client_networks: Vec<TrustedNetworks>,
    pub cors: Option<cors::CorsFilter>,
    pub rates: Vec<route_rate::RouteRateLimit>,
    pub authorizers: Vec<authorize::RequestAuthorizer>,
    pub compression: Option<std::sync::Arc<compress::CompressionPolicy>>,
}

impl ActiveFilters {
    /// Compiles the filters in `plan`. Returns `None` if the route has no filters.
    #[must_use]
    pub fn new(plan: &RouteFilters) -> Option<Box<Self>> {
        (*plan != RouteFilters::default()).then(|| {
            let is_host = |host: &String| {
                !host.is_empty() && host.bytes().all(|byte| byte.is_ascii_graphic())
            };
            let rates = plan.rate_limits.iter();
            Box::new(Self {
                host: Some(plan.host.clone()).filter(is_host),
                client_networks: plan
                    .client_networks
                    .iter()
                    .map(|list| TrustedNetworks::parse(list).0)
                    .collect(),
                cors: plan.cors.as_ref().map(cors::CorsFilter::new),
                rates: rates
                    .map(|limit| route_rate::RouteRateLimit::new(limit, plan.instances))
                    .collect(),
                authorizers: plan
                    .authorizers
                    .iter()
                    .map(authorize::RequestAuthorizer::new)
                    .collect(),
                compression: plan
                    .compression
                    .as_ref()
                    .map(|plan| compress::CompressionPolicy::new(plan).into()),
            })
        })
    }

    /// Returns `true` if `AllowedClientNetworks` allows the client. `client` is `None` if the address is unknown.
    #[must_use]
    pub fn admits(&self, client: Option<IpAddr>) -> bool {
        self.client_networks
            .iter()
            .all(|list| client.is_some_and(|address| list.contains(address)))
    }
}
