//! Limits and outlier detection for the services behind a gateway.
//!
//! A service's settings are merged with the gateway's `Defaults` field by field, and the service's values take
//! precedence. The proxy's built-in defaults are not applied here.

use super::BoundLimits;
use crate::config_entry::api_gateway::GatewayLimits;
use crate::config_entry::gateway::{IngressDefaults, IngressService};
use crate::config_entry::quantity::GoDuration;
use crate::config_entry::service::PassiveHealthCheck;

/// Limits and outlier detection settings of one service, or of the gateway's `Defaults`.
#[derive(Clone, Debug, Default)]
pub(super) struct ServiceLimits {
    pub(super) limits: BoundLimits,
    pub(super) passive_health_check: Option<PassiveHealthCheck>,
}

impl From<&GatewayLimits> for ServiceLimits {
    fn from(limits: &GatewayLimits) -> Self {
        Self {
            limits: BoundLimits {
                max_connections: limits.max_connections,
                max_pending_requests: limits.max_pending_requests,
                max_concurrent_requests: limits.max_concurrent_requests,
            },
            passive_health_check: limits.passive_health_check.clone(),
        }
    }
}

impl From<&IngressDefaults> for ServiceLimits {
    fn from(defaults: &IngressDefaults) -> Self {
        Self {
            limits: BoundLimits {
                max_connections: set(defaults.max_connections),
                max_pending_requests: set(defaults.max_pending_requests),
                max_concurrent_requests: set(defaults.max_concurrent_requests),
            },
            passive_health_check: defaults.passive_health_check.clone(),
        }
    }
}

impl From<&IngressService> for ServiceLimits {
    fn from(service: &IngressService) -> Self {
        Self {
            limits: BoundLimits {
                max_connections: set(service.max_connections),
                max_pending_requests: set(service.max_pending_requests),
                max_concurrent_requests: set(service.max_concurrent_requests),
            },
            passive_health_check: service.passive_health_check.clone(),
        }
    }
}

/// Converts an ingress gateway limit to an `Option`, treating zero as unset.
const fn set(limit: u32) -> Option<u32> {
    match limit {
        0 => None,
        limit => Some(limit),
    }
}

impl ServiceLimits {
    /// Fills in unset fields from the gateway's `Defaults`.
    pub(super) fn or(self, defaults: &Self) -> Self {
        let own = self.limits;
        let general = defaults.limits;
        let passive_health_check = match (self.passive_health_check, &defaults.passive_health_check)
        {
            (Some(own), Some(general)) => Some(merge_checks(own, general)),
            (own, general) => own.or_else(|| general.clone()),
        };
        Self {
            limits: BoundLimits {
                max_connections: own.max_connections.or(general.max_connections),
                max_pending_requests: own.max_pending_requests.or(general.max_pending_requests),
                max_concurrent_requests: own
                    .max_concurrent_requests
                    .or(general.max_concurrent_requests),
            },
            passive_health_check,
        }
    }
}

fn merge_checks(own: PassiveHealthCheck, general: &PassiveHealthCheck) -> PassiveHealthCheck {
    PassiveHealthCheck {
        interval: match own.interval {
            GoDuration { nanos: 0 } => general.interval,
            interval => interval,
        },
        max_failures: match own.max_failures {
            0 => general.max_failures,
            failures => failures,
        },
        enforcing_consecutive_5xx: own
            .enforcing_consecutive_5xx
            .or(general.enforcing_consecutive_5xx),
        max_ejection_percent: own.max_ejection_percent.or(general.max_ejection_percent),
        base_ejection_time: own.base_ejection_time.or(general.base_ejection_time),
        consecutive_5xx: own.consecutive_5xx.or(general.consecutive_5xx),
        consecutive_gateway_failure: own
            .consecutive_gateway_failure
            .or(general.consecutive_gateway_failure),
        enforcing_consecutive_gateway_failure: own
            .enforcing_consecutive_gateway_failure
            .or(general.enforcing_consecutive_gateway_failure),
    }
}
