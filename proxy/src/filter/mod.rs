//! The options of a route. Each file has the plan of one, its control message, and what it decides for a request.
//!
//! To add one: a file here, a message in `proto/control.proto`, a field of [`RoutePlan`](crate::http::route::RoutePlan), and
//! its use in `shard::http`. `weft-mesh` fills it from config entries, and `weft-xds` converts it for Envoy.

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

/// Reason id: the client is outside of `AllowedClientNetworks`.
pub const CLIENT_NETWORK: &str = "gateway.client_network";

/// The [`RouteFilters`] of a route, ready for use.
#[derive(Debug, Default)]
pub struct ActiveFilters {
    /// Replaces the request's host; `None`: it stays.
    pub host: Option<String>,
    /// The client's address must be in each of these lists.
    pub client_networks: Vec<TrustedNetworks>,
    pub cors: Option<cors::CorsFilter>,
    pub rates: Vec<route_rate::RouteRateLimit>,
    pub authorizers: Vec<authorize::RequestAuthorizer>,
    pub compression: Option<std::sync::Arc<compress::CompressionPolicy>>,
}

impl ActiveFilters {
    /// `None`: the route has no filter.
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

    /// Whether `AllowedClientNetworks` admits a client; `None`: its address is unknown.
    #[must_use]
    pub fn admits(&self, client: Option<IpAddr>) -> bool {
        self.client_networks
            .iter()
            .all(|list| client.is_some_and(|address| list.contains(address)))
    }
}
