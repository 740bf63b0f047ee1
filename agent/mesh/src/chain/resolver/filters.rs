//! Resolves route filters: redirects, mirrors, and filters that are passed to the proxies unchanged.

use weft_catalog::config_entry::filters::{RedirectFilter, RouteFilters};
use weft_catalog::config_entry::routing::{RouteDestination, RouteMirror};
use weft_proxy::filter::mirror::MirrorPlan;
use weft_proxy::plan::{RouteResponse, SplitPlan};

use super::{ChainResolver, TrafficShares};
use crate::chain::entries::{ALL_REQUESTS, is_http, service_protocol};
use crate::compile::route_fault::share;

impl ChainResolver<'_, '_> {
    pub(super) fn router_filters(&mut self, destination: &RouteDestination) -> RouteFilters {
        let filters = RouteFilters {
            host: destination.host_rewrite.clone(),
            full_path: destination.path_rewrite.clone(),
            cors: destination.cors.clone(),
            ..RouteFilters::default()
        };
        self.budget.spend(filters.json().len());
        filters
    }

    /// Returns the splits for a route that the proxy responds to directly. The single split only carries header
    /// changes.
    pub(super) fn no_destination(&self) -> TrafficShares {
        TrafficShares {
            splits: vec![SplitPlan {
                weight: ALL_REQUESTS,
                ..SplitPlan::default()
            }],
            hash: Vec::new(),
        }
    }

    /// Resolves the mirror that receives copies of a route's requests. `own` is the route's destination service.
    pub(super) fn mirror(
        &mut self,
        place: &str,
        own: &str,
        mirror: &RouteMirror,
    ) -> Option<MirrorPlan> {
        let to = match mirror.service.as_str() {
            "" => own,
            other => other,
        };
        if let Some(protocol) =
            service_protocol(to, self.fetch).filter(|protocol| !is_http(protocol))
        {
            let why = format!(
                "{place}: Mirror has no effect, because the protocol of {to} is {protocol} and not http, http2 or grpc"
            );
            self.report("proxy.mirror", why);
            return None;
        }
        Some(MirrorPlan {
            branch: self.branch(to, &mirror.service_subset),
            share: mirror.percent.map_or(ALL_REQUESTS, share),
        })
    }
}

pub(super) fn redirect(filter: &RedirectFilter) -> RouteResponse {
    RouteResponse::Redirect {
        status: u16::try_from(filter.status_code)
            .ok()
            .filter(|status| *status != 0)
            .unwrap_or(302),
        scheme: filter.scheme.clone(),
        host: filter.hostname.clone(),
        port: u16::try_from(filter.port).unwrap_or_default(),
        path: filter.full_path.clone(),
    }
}
