//! Access control metrics.

use std::time::Duration;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;
use weft_catalog::acl::{AclAccess, AclResource};

use super::token_error::TokenError;

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct PermissionLabels {
    resource: &'static str,
    access: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct TokenReasonLabel {
    reason: &'static str,
}

#[derive(Clone, Debug)]
pub(crate) struct AclMetrics {
    pub(crate) default_allowed: Counter,
    pub(crate) cache_hits: Counter,
    pub(crate) cache_misses: Counter,
    pub(crate) resolve_failures: Counter,
    resolve_durations: Histogram,
    refused_tokens: Family<TokenReasonLabel, Counter>,
    denied: Family<PermissionLabels, Counter>,
}

impl Default for AclMetrics {
    fn default() -> Self {
        Self {
            default_allowed: Counter::default(),
            cache_hits: Counter::default(),
            cache_misses: Counter::default(),
            resolve_failures: Counter::default(),
            // The buckets range from 50 µs (a server reading local state) to 13 s (a client agent that cannot reach any
            // server).
            resolve_durations: Histogram::new(exponential_buckets(0.00005, 4.0, 10)),
            refused_tokens: Family::default(),
            denied: Family::default(),
        }
    }
}

impl AclMetrics {
    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register(
            "weft_acl_default_allowed",
            "Requests that only the default policy allowed",
            self.default_allowed.clone(),
        );
        registry.register(
            "weft_acl_denied",
            "Requests denied for lack of a permission, by resource and access",
            self.denied.clone(),
        );
        registry.register(
            "weft_acl_resolve_cache_hits",
            "Requests whose token was in the cache",
            self.cache_hits.clone(),
        );
        registry.register(
            "weft_acl_resolve_cache_misses",
            "Requests whose token had to be resolved",
            self.cache_misses.clone(),
        );
        registry.register(
            "weft_acl_resolve_refused",
            "Requests refused because of their token, by reason",
            self.refused_tokens.clone(),
        );
        registry.register(
            "weft_acl_resolve_failures",
            "Attempts to resolve a token that failed because no server responded",
            self.resolve_failures.clone(),
        );
        registry.register(
            "weft_acl_resolve_duration_seconds",
            "Time to resolve a token that was not in the cache",
            self.resolve_durations.clone(),
        );
    }

    pub(crate) fn observe_resolve(&self, duration: Duration) {
        self.resolve_durations.observe(duration.as_secs_f64());
    }

    pub(crate) fn count_refused_token(&self, error: &TokenError) {
        let reason = error.reason();
        self.refused_tokens
            .get_or_create(&TokenReasonLabel { reason })
            .inc();
    }

    pub(crate) fn count_denied(&self, resource: AclResource, access: AclAccess) {
        let labels = PermissionLabels {
            resource: resource.as_str(),
            access: access.as_str(),
        };
        self.denied.get_or_create(&labels).inc();
    }
}
