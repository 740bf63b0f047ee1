//! Plans the status of weft's GatewayClasses.

use super::parameters::GatewayParameters;
use crate::objects::ClusterObjects;
use crate::objects::custom::{ResourceStatus, SupportedFeature};
use crate::plan::ClusterPlanner;
use crate::plan::status::condition;

/// The features whose conformance tests all pass in `tests/python/kubernetes/gateway_api.py`. The Gateway API requires
/// alphabetical order.
const SUPPORTED_FEATURES: [&str; 18] = [
    "BackendTLSPolicy",
    "BackendTLSPolicySANValidation",
    "GRPCRoute",
    "Gateway",
    "GatewayAddressEmpty",
    "GatewayInfrastructurePropagation",
    "GatewayStaticAddresses",
    "HTTPRoute",
    "HTTPRouteBackendProtocolH2C",
    "HTTPRouteDestinationPortMatching",
    "HTTPRouteHostRewrite",
    "HTTPRouteNamedRouteRule",
    "HTTPRoutePathRewrite",
    "HTTPRouteQueryParamMatching",
    "Mesh",
    "ReferenceGrant",
    "TCPRoute",
    "TLSRoute",
];

impl ClusterPlanner<'_> {
    pub(super) fn add_classes(&mut self, objects: &ClusterObjects) {
        let watched = &objects.gateway_api;
        self.plan.has_gateway_class = watched
            .classes
            .iter()
            .any(|class| class.metadata.name == "weft");
        for class in &self.gateways.classes {
            let problem = GatewayParameters::of_class(class, watched).err();
            let mut accepted = condition(class, "Accepted", problem.as_ref());
            if problem.is_none() {
                // The features are written together with the conditions, and not compared with the stored features,
                // which older CRDs prune. The version makes the condition change whenever the features may have.
                accepted.message = format!("served by weft {}", env!("CARGO_PKG_VERSION"));
            }
            let features = SUPPORTED_FEATURES.map(|name| SupportedFeature {
                name: name.to_owned(),
            });
            let status = ResourceStatus {
                conditions: Some(vec![accepted]),
                supported_features: Some(features.into()),
                ..ResourceStatus::default()
            };
            self.plan.set_status(class, status);
            self.plan.add_events(class, problem);
        }
    }
}
