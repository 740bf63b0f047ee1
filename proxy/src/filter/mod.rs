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

use weft_catalog::config_entry::filters::RouteFilters;

/// The [`RouteFilters`] of a route, ready for use.
#[derive(Debug, Default)]
pub struct ActiveFilters {
    /// Replaces the request's host; `None`: it stays.
    pub host: Option<String>,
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
}
