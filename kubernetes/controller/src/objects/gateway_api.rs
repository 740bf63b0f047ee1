//! The fields of the Gateway API that the controller uses. Fields of type `IgnoredAny` are unsupported, and are read
//! only in order to reject them.
//!
//! See "API specification" in Gateway API 1.6.

use std::sync::Arc;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use super::{CustomObject, TextMap, fields};

pub(crate) const GATEWAY_GROUP: &str = "gateway.networking.k8s.io";

pub(crate) type WatchedClass = CustomObject<GatewayClassSpec>;
pub(crate) type WatchedGateway = CustomObject<GatewaySpec>;
/// An HTTPRoute or a GRPCRoute.
pub(crate) type WatchedRoute = CustomObject<RouteSpec>;
pub(crate) type WatchedGrant = CustomObject<ReferenceGrantSpec>;

#[derive(Clone, Debug, Default)]
pub(crate) struct GatewayObjects {
    pub(crate) classes: Vec<Arc<WatchedClass>>,
    pub(crate) gateways: Vec<Arc<WatchedGateway>>,
    pub(crate) routes: Vec<Arc<WatchedRoute>>,
    pub(crate) grants: Vec<Arc<WatchedGrant>>,
}

fields!(GatewayClassSpec {
    controller_name: String,
    parameters_ref: Option<IgnoredAny>,
});

fields!(GatewaySpec {
    gateway_class_name: String,
    listeners: Vec<GatewayListenerSpec>,
    addresses: Vec<IgnoredAny>,
    infrastructure: GatewayInfrastructure,
    tls: GatewayTlsSpec,
});
fields!(GatewayInfrastructure {
    labels: TextMap,
    annotations: TextMap,
    parameters_ref: Option<IgnoredAny>,
});
fields!(GatewayTlsSpec {
    frontend: Option<IgnoredAny>,
});
fields!(GatewayListenerSpec {
    name: String,
    hostname: String,
    port: u16,
    protocol: String,
    tls: ListenerTlsSpec,
    allowed_routes: AllowedRoutes,
});
fields!(ListenerTlsSpec {
    mode: String,
    certificate_refs: Vec<CoreReference>,
});
fields!(AllowedRoutes {
    namespaces: RouteNamespaces,
    kinds: Vec<RouteGroupKind>,
});
fields!(RouteNamespaces {
    from: String,
    selector: Option<LabelSelector>,
});

fields!(ReferenceGrantSpec {
    from: Vec<ReferenceGrantFrom>,
    to: Vec<ReferenceGrantTo>,
});
fields!(ReferenceGrantFrom {
    group: String,
    kind: String,
    namespace: String,
});
fields!(ReferenceGrantTo {
    group: String,
    kind: String,
    name: Option<String>,
});
// A reference to a Secret or a Service. The last three fields apply only to Services.
fields!(CoreReference {
    group: String,
    kind: Option<String>,
    namespace: Option<String>,
    name: String,
    port: u16,
    weight: Option<u32>,
    filters: Vec<IgnoredAny>,
});

fields!(RouteSpec {
    parent_refs: Vec<ParentReference>,
    hostnames: Vec<String>,
    rules: Vec<RuleSpec>,
});
fields!(RuleSpec {
    matches: Vec<MatchSpec>,
    filters: Vec<FilterSpec>,
    backend_refs: Vec<CoreReference>,
    timeouts: Option<TimeoutsSpec>,
});
fields!(TimeoutsSpec {
    request: Option<String>,
    backend_request: Option<String>,
});
fields!(MatchSpec {
    path: PathMatchSpec,
    method: Option<MethodMatchSpec>,
    headers: Vec<ValueMatchSpec>,
    query_params: Vec<ValueMatchSpec>,
});
fields!(PathMatchSpec {
    r#type: String,
    value: Option<String>,
});
fields!(ValueMatchSpec {
    r#type: String,
    name: String,
    value: String,
});
fields!(GrpcMethodSpec {
    r#type: String,
    service: Option<String>,
    method: Option<String>,
});

fields!(FilterSpec {
    r#type: String,
    request_header_modifier: HeaderFilterSpec,
    response_header_modifier: HeaderFilterSpec,
    request_redirect: RedirectSpec,
    url_rewrite: RewriteSpec,
    request_mirror: Option<MirrorSpec>,
    cors: CorsSpec,
});
fields!(HeaderFilterSpec {
    add: Vec<HeaderSpec>,
    set: Vec<HeaderSpec>,
    remove: Vec<String>,
});
fields!(HeaderSpec {
    name: String,
    value: String,
});
fields!(RedirectSpec {
    scheme: String,
    hostname: String,
    port: u32,
    status_code: u32,
    path: PathModifierSpec,
});
fields!(RewriteSpec {
    hostname: String,
    path: PathModifierSpec,
});
fields!(PathModifierSpec {
    replace_full_path: String,
    replace_prefix_match: Option<String>,
});
fields!(MirrorSpec {
    backend_ref: CoreReference,
    percent: Option<u32>,
    fraction: Option<MirrorFraction>,
});
fields!(MirrorFraction {
    numerator: u32,
    denominator: Option<u32>,
});
fields!(CorsSpec {
    allow_origins: Vec<String>,
    allow_methods: Vec<String>,
    allow_headers: Vec<String>,
    expose_headers: Vec<String>,
    allow_credentials: bool,
    max_age: Option<u32>,
});

impl RouteSpec {
    /// Returns the backendRefs of all rules, including mirror targets.
    pub(crate) fn backends(&self) -> impl Iterator<Item = &CoreReference> {
        self.rules.iter().flat_map(|rule| {
            let mirrors = rule.filters.iter().flat_map(|one| &one.request_mirror);
            rule.backend_refs
                .iter()
                .chain(mirrors.map(|mirror| &mirror.backend_ref))
        })
    }
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(untagged)]
pub(crate) enum MethodMatchSpec {
    Http(String),
    Grpc(GrpcMethodSpec),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct RouteGroupKind {
    pub(crate) group: Option<String>,
    pub(crate) kind: String,
}

/// A route's reference to its parent. The route's status repeats the reference exactly as it was written.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ParentReference {
    pub(crate) name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) group: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) kind: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) namespace: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) section_name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) port: Option<u16>,
}
