//! Parses the namespace of a request from `ns` or `X-Consul-Namespace`.
//!
//! Defines which routes accept a namespace, and how the namespace applies to the name in the path. Permissions are
//! enforced elsewhere.
//!
//! See the Consul HTTP API, "Methods to specify namespace".

use std::borrow::Cow;

use http::{HeaderMap, Method};
use weft_catalog::config_entry::Kind;
use weft_proto::service_name::{
    DEFAULT_NAMESPACE, ServiceName, WILDCARD, is_default, key_in, parse_namespace,
};

use super::error::ApiError;
use super::query::{QueryString, percent_decode};
use crate::route::ApiRoute;

const PARAMETER: &str = "ns";
const HEADER: &str = "X-Consul-Namespace";

/// How a route uses the namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NamespaceUse {
    /// The path ends in the name or id of a catalog record. In the `default` namespace, the name may contain a slash.
    CatalogName,
    /// The path ends in a mesh service name, which may be namespace-qualified, as in `shop/db`.
    MeshName,
    /// The namespace applies to names in the body or in query parameters.
    Content,
    /// The namespace filters the rows of a list, and may be `*`.
    List,
    /// The namespace is ignored, because the route concerns resources shared by all namespaces, such as nodes or the
    /// cluster. It is still accepted, because a client configured with a namespace sends it with every request.
    Ignored,
}

/// Path prefixes of the routes that ignore the namespace.
const CLUSTER_WIDE_PATHS: &[&str] = &[
    "/v1/acl/logout",
    "/v1/acl/replication",
    "/v1/acl/templated-policies",
    "/v1/acl/templated-policy/name/",
    "/v1/acl/token/self",
    "/v1/agent/acl/report",
    "/v1/agent/connect/ca/roots",
    "/v1/agent/containers",
    "/v1/agent/explain/dns/",
    "/v1/agent/explain/request/",
    "/v1/agent/findings",
    "/v1/agent/force-leave/",
    "/v1/agent/history",
    "/v1/agent/host",
    "/v1/agent/join/",
    "/v1/agent/leave",
    "/v1/agent/maintenance",
    "/v1/agent/members",
    "/v1/agent/metrics",
    "/v1/agent/monitor",
    "/v1/agent/own-tokens",
    "/v1/agent/reload",
    "/v1/agent/self",
    "/v1/agent/token/",
    "/v1/agent/version",
    "/v1/agent/views",
    "/v1/catalog/datacenters",
    "/v1/catalog/nodes",
    "/v1/connect/ca/",
    "/v1/coordinate/",
    "/v1/event/list",
    "/v1/namespace",
    "/v1/openapi.json",
    "/v1/operator/autopilot/",
    "/v1/operator/ca/",
    "/v1/operator/join-token/",
    "/v1/operator/join-tokens",
    "/v1/operator/keyring",
    "/v1/operator/namespace-grant/",
    "/v1/operator/raft/",
    "/v1/operator/revoked",
    "/v1/operator/tls/",
    "/v1/operator/upgrade",
    "/v1/operator/usage",
    "/v1/peering",
    "/v1/status/",
];

impl NamespaceUse {
    /// Returns how `route` uses the namespace, or `None` for resources that exist only in `default`, such as keys,
    /// sessions and tokens.
    fn of(route: &ApiRoute) -> Option<Self> {
        Some(match route.path {
            "/v1/agent/check/deregister/"
            | "/v1/agent/check/fail/"
            | "/v1/agent/check/pass/"
            | "/v1/agent/check/update/"
            | "/v1/agent/check/warn/"
            | "/v1/agent/connect/proxies/config/"
            | "/v1/agent/connect/proxies/hold/"
            | "/v1/agent/connect/proxies/plan/"
            | "/v1/agent/explain/health/"
            | "/v1/agent/health/service/id/"
            | "/v1/agent/health/service/name/"
            | "/v1/agent/service/"
            | "/v1/agent/service/deregister/"
            | "/v1/agent/service/heartbeat/"
            | "/v1/agent/service/maintenance/"
            | "/v1/agent/service/update/"
            | "/v1/catalog/connect/"
            | "/v1/catalog/service/"
            | "/v1/health/checks/"
            | "/v1/health/connect/"
            | "/v1/health/ingress/"
            | "/v1/health/service/" => Self::CatalogName,
            "/v1/acme/renew/"
            | "/v1/agent/connect/ca/leaf/"
            | "/v1/catalog/gateway-services/"
            | "/v1/discovery-chain/"
            | "/v1/internal/connect/ca/key/"
            | "/v1/internal/connect/ca/sign/"
            | "/v1/internal/ui/chain/"
            | "/v1/internal/ui/gateway-intentions/"
            | "/v1/internal/ui/gateway-services-nodes/"
            | "/v1/internal/ui/service-topology/"
            | "/v1/operator/ca/cut-off/" => Self::MeshName,
            path if path.starts_with("/v1/canary/") => Self::MeshName,
            "/v1/connect/intentions" if route.method != Method::GET => Self::Content,
            "/v1/query" | "/v1/query/" if route.method != Method::GET => Self::Content,
            "/v1/acl/why"
            | "/v1/agent/check/register"
            | "/v1/agent/connect/authorize"
            | "/v1/agent/explain/call"
            | "/v1/agent/service/register"
            | "/v1/catalog/deregister"
            | "/v1/catalog/register"
            | "/v1/config"
            | "/v1/event/fire/"
            | "/v1/internal/acl/authorize"
            | "/v1/txn/config" => Self::Content,
            path if path.starts_with("/v1/connect/intentions/") => Self::Content,
            "/v1/acme/certificates"
            | "/v1/agent/checks"
            | "/v1/agent/connect/edges"
            | "/v1/agent/connect/proxies"
            | "/v1/agent/services"
            | "/v1/canaries"
            | "/v1/catalog/node/"
            | "/v1/catalog/node-services/"
            | "/v1/catalog/services"
            | "/v1/config/"
            | "/v1/connect/intentions"
            | "/v1/exported-services"
            | "/v1/health/node/"
            | "/v1/health/state/"
            | "/v1/imported-services" => Self::List,
            // Prepared query names are global, and each query specifies the namespace of its service.
            "/v1/query" | "/v1/query/" => Self::List,
            path if path.starts_with("/v1/internal/ui/") => Self::List,
            // Only reads ignore the namespace on these routes. A write such as a snapshot restore would affect all
            // namespaces even though the request specifies only one.
            "/v1/snapshot" | "/v1/internal/migration" | "/v1/operator/machine-services/"
                if route.method == Method::GET =>
            {
                Self::Ignored
            }
            path if (CLUSTER_WIDE_PATHS.iter()).any(|start| path.starts_with(start)) => {
                Self::Ignored
            }
            _ => return None,
        })
    }
}

/// The lowercase namespace specified by a request, or `None` if unspecified.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RequestedNamespace(Option<Box<str>>);

impl RequestedNamespace {
    /// Parses the namespace. The query parameter takes precedence over the header. `headers` is `None` if the request
    /// has no `X-Consul-*` headers.
    pub(crate) fn parse(
        route: &ApiRoute,
        query: &QueryString,
        headers: Option<&HeaderMap>,
    ) -> Result<Self, ApiError> {
        let header = headers.and_then(|headers| headers.get(HEADER));
        let header = header.map(|value| String::from_utf8_lossy(value.as_bytes()));
        let parameter = query.get(PARAMETER).filter(|text| !text.is_empty());
        let Some(text) = parameter
            .or(header.as_deref())
            .filter(|text| !text.is_empty())
        else {
            return Ok(Self(None));
        };
        match NamespaceUse::of(route) {
            None => {
                let mut in_headers = headers.into_iter().flat_map(|all| all.get_all(HEADER));
                if in_headers.any(|value| !value.to_str().is_ok_and(is_default)) {
                    return Err(only_in_default(route, "header", HEADER));
                }
                if !query.all(PARAMETER).all(is_default) {
                    return Err(only_in_default(route, "query parameter", PARAMETER));
                }
            }
            Some(NamespaceUse::List | NamespaceUse::Ignored) if text == WILDCARD => {}
            Some(_) if text == WILDCARD => return Err(only_in_lists()),
            Some(_) => _ = parse_namespace(text).map_err(|error| invalid(&error))?,
        }
        if NamespaceUse::of(route) == Some(NamespaceUse::Ignored) {
            return Ok(Self(None));
        }
        Ok(Self(Some(text.to_ascii_lowercase().into())))
    }

    pub(crate) fn as_str(&self) -> &str {
        self.0.as_deref().unwrap_or(DEFAULT_NAMESPACE)
    }

    /// Converts the name or id at the end of a route's path to its namespace-qualified key.
    pub(crate) fn path_key<'a>(&self, route: &ApiRoute, name: Cow<'a, [u8]>) -> Cow<'a, [u8]> {
        let is_plain = is_default(self.as_str()) && !name.contains(&b'/');
        let text = (!is_plain && !name.is_empty()).then(|| str::from_utf8(&name).ok());
        let key = text
            .flatten()
            .and_then(|text| match NamespaceUse::of(route)? {
                NamespaceUse::CatalogName => Some(key_in(self.as_str(), text)),
                NamespaceUse::MeshName => {
                    Some(ServiceName::parse_in(self.as_str(), text).to_string())
                }
                NamespaceUse::Content | NamespaceUse::List | NamespaceUse::Ignored => None,
            });
        key.map_or(name, |key| Cow::Owned(key.into_bytes()))
    }

    /// Returns the name at the end of the request path for the audit log. Services, checks and config entries are
    /// identified by their namespace-qualified key.
    pub(crate) fn audited_name(&self, route: &ApiRoute, path: &str) -> String {
        let raw = route.raw_name(path).as_bytes();
        let name = self.path_key(route, percent_decode(raw).unwrap_or_else(|| raw.into()));
        let name = String::from_utf8_lossy(&name);
        let entry = name.split_once('/').filter(|(kind, _)| {
            route.path == "/v1/config/" && Kind::parse(kind).ok().is_none_or(Kind::has_namespaces)
        });
        match entry {
            Some((kind, entry)) => format!("{kind}/{}", key_in(self.as_str(), entry)),
            None => name.to_string(),
        }
    }
}

/// Builds the error for a request that specifies a namespace on a route that supports only `default`. Ignoring the
/// namespace would silently read or modify data in `default`.
fn only_in_default(route: &ApiRoute, place: &str, name: &str) -> ApiError {
    let advice = match route.path {
        "/v1/kv/" | "/v1/agent/explain/lock/" => {
            "keys exist only in the namespace default: remove the namespace, and separate projects by a prefix of the key"
        }
        "/v1/txn" => {
            "keys and sessions exist only in the namespace default: remove the namespace, and set Namespace in each service and check"
        }
        path if path.starts_with("/v1/session/") => {
            "sessions exist only in the namespace default: remove the namespace"
        }
        path if path.starts_with("/v1/acl/") => {
            "tokens, policies, roles and auth methods exist only in the namespace default: remove the namespace, and grant permissions in it with a service identity such as \"shop/web\" or a block namespace \"shop\" { … } in a policy"
        }
        _ => "this request cannot be limited to a namespace: remove the namespace",
    };
    ApiError::bad_request(
        "scope.enterprise",
        format!("Invalid {place}: {name:?} - {advice}"),
    )
}

pub(crate) fn invalid(why: &impl ToString) -> ApiError {
    ApiError::bad_request("namespace.invalid", why.to_string())
}

pub(crate) fn only_in_lists() -> ApiError {
    invalid(&"the namespace * is only for lists: specify one namespace")
}
