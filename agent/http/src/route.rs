//! Defines [`ApiRoute`], the description of a route and its required permissions.
//!
//! [`super::table`] lists all routes with their handlers, and [`super::router`] matches requests to routes.

use http::Method;
use weft_catalog::acl::{AclAccess, AclResource};

/// Permissions that a route requires. There is no default: every route must declare them.
#[derive(Clone, Copy, Debug)]
pub enum RequiredPermission {
    /// No permission is required, for the given reason. The token is ignored, even if it is invalid.
    Public(&'static str),
    /// A permission on a resource without a name, checked before the handler runs.
    Fixed(AclResource, AclAccess),
    /// A permission on the name in the path, checked before the handler runs.
    PathName(AclResource, AclAccess),
    /// A permission on the name of this agent's node, checked before the handler runs.
    ThisNode(AclResource, AclAccess),
    /// Permissions on names from the body or the state, checked by the handler. The handler may check only the listed
    /// permissions. An empty list requires only that the request's token exists.
    Named(&'static [(AclResource, AclAccess)]),
    /// Permissions that the handler uses to filter the rows of the response.
    Rows(&'static [(AclResource, AclAccess)]),
}

/// An endpoint.
#[derive(Clone, Copy)]
pub struct ApiRoute {
    pub method: &'static Method,
    /// The route's path. If it ends in `/`, the remainder of the request path is treated as a name.
    pub path: &'static str,
    pub permission: RequiredPermission,
    /// Accepted query parameters, besides `dc`, `token`, `pretty`, `ns` and `partition`, which all routes accept.
    pub parameters: &'static [&'static str],
    /// Short description for the reference documentation.
    pub summary: &'static str,
    /// Page of Consul's HTTP API documentation, or `weft` if Consul has no such endpoint.
    pub source: &'static str,
}

impl ApiRoute {
    /// Returns the percent-encoded name at the end of a request path, or an empty string if the route takes no name.
    pub(super) fn raw_name<'a>(&self, path: &'a str) -> &'a str {
        &path[self.path.len()..]
    }
}

impl std::fmt::Debug for ApiRoute {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", self.method, self.path)
    }
}

/// Path prefix of the explain endpoints. These endpoints need the full catalog and the reports of other agents, which
/// only servers have.
const EXPLANATIONS: &str = "/v1/agent/explain/";

/// Returns `true` if every agent serves this path from local data instead of forwarding the request.
pub(super) fn is_local(path: &str) -> bool {
    let is_about_agent = path.starts_with("/v1/agent/") && !path.starts_with(EXPLANATIONS);
    is_about_agent || path.starts_with("/v1/event/") || path == "/v1/openapi.json"
}
