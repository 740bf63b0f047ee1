//! Determines whether ACLs may hide rows from a query, without inspecting the rows.
//!
//! A name in the path, a key prefix or a filter selects a subset of the rows. If a response header or index depended on
//! which hidden rows match, a client could reconstruct those rows with a series of requests.
//!
//! This module also sets the response headers that report ACL filtering. Individual rows are filtered in
//! [`super::authorization`].
//!
//! See hashicorp/consul#21950.

use http::{HeaderName, HeaderValue};
use weft_catalog::acl::{ANONYMOUS_ACCESSOR, AclAccess, AclResource};

use crate::request::call::ApiCall;
use crate::request::reply::ApiReply;
use crate::request::rows::NOT_CONTENT;
use crate::route::RequiredPermission;

/// Consul-compatible response header that indicates that ACLs removed, or may have removed, rows from a list.
const ROWS_HIDDEN: HeaderName = HeaderName::from_static("x-consul-results-filtered-by-acls");
/// Response header with the number of hidden rows.
const ROWS_HIDDEN_COUNT: HeaderName = HeaderName::from_static("x-weft-filtered");
/// Path prefix of the endpoints that back the web UI.
const DASHBOARDS: &str = "/v1/internal/ui/";
/// Query parameters that change the format of a response but do not filter its rows.
const NOT_SELECTING: [&str; 7] = [
    "dc",
    "pretty",
    "near",
    "recurse",
    "keys",
    "merge-central-config",
    "token",
];

/// Returns the ACL resource type of the name in a route's path. Returns `None` unless all rows of the route belong to
/// that named resource.
fn named_resource(path: &str) -> Option<AclResource> {
    Some(match path {
        "/v1/catalog/service/"
        | "/v1/catalog/connect/"
        | "/v1/health/service/"
        | "/v1/health/connect/"
        | "/v1/health/checks/" => AclResource::Service,
        "/v1/catalog/node/"
        | "/v1/catalog/node-services/"
        | "/v1/health/node/"
        | "/v1/coordinate/node/"
        | "/v1/internal/ui/node/" => AclResource::Node,
        "/v1/session/node/" => AclResource::Session,
        "/v1/kv/" => AclResource::Key,
        _ => return None,
    })
}

impl ApiCall {
    /// Returns the caller's read access to the rows selected by the name in the path, as `(resource, can_read_some,
    /// can_read_all)`.
    fn named_resource_access(&self) -> Option<(AclResource, bool, bool)> {
        let resource = named_resource(self.route.path).filter(|_| self.peer().is_none())?;
        let name = self.path_name_bytes().ok()?;
        let authorizer = self.guard.authorizer();
        let is_prefix = ["recurse", "keys", "count"]
            .iter()
            .any(|name| self.query.has(name));
        if resource == AclResource::Key && is_prefix {
            let (some, all) = authorizer.reads_keys_below(&name);
            return Some((resource, some, all));
        }
        let service = str::from_utf8(&name)
            .ok()
            .filter(|_| resource == AclResource::Service);
        let service = service.map(|key| self.qualified_name(key));
        let name = service.as_ref().map_or(&*name, |name| name.as_bytes());
        let is_allowed = authorizer.allows(resource, name, AclAccess::Read).allowed;
        Some((resource, is_allowed, is_allowed))
    }

    /// Returns `true` if the caller may not read any row selected by the name in the path. Such a request is served
    /// from an empty catalog, so that the index does not reveal whether the name exists.
    pub(crate) fn names_only_hidden_rows(&self) -> bool {
        self.guard.is_enforced()
            && self
                .named_resource_access()
                .is_some_and(|(_, some, _)| !some)
    }

    /// Adds the response headers that report ACL filtering.
    ///
    /// The number of hidden rows is only reported for unfiltered lists. For a query that selects a subset, the header
    /// only indicates that the token might not see every row. As in Consul, anonymous callers do not receive these
    /// headers, except on web UI endpoints.
    pub(crate) fn mark_filtered(&self, mut reply: ApiReply) -> ApiReply {
        let is_anonymous = self.guard.accessor() == ANONYMOUS_ACCESSOR;
        if !self.guard.is_enforced() || (is_anonymous && !self.route.path.starts_with(DASHBOARDS)) {
            return reply;
        }
        let is_marked = if is_anonymous || self.selects_rows() {
            self.may_miss_rows()
        } else {
            let count = self.guard.filtering().hidden_rows;
            if count > 0 {
                reply.headers.insert(ROWS_HIDDEN_COUNT, count.into());
            }
            count > 0
        };
        if is_marked {
            reply
                .headers
                .insert(ROWS_HIDDEN, HeaderValue::from_static("true"));
        }
        reply
    }

    fn selects_rows(&self) -> bool {
        let name = self.route.raw_name(self.head.uri.path());
        let is_everything =
            name.is_empty() || (self.route.path == "/v1/health/state/" && name == "any");
        let mut parameters = self
            .route
            .parameters
            .iter()
            .filter(|name| !NOT_CONTENT.contains(name) && !NOT_SELECTING.contains(name));
        self.head.method != http::Method::GET
            || !is_everything
            || parameters.any(|name| self.query.has(name))
    }

    /// Returns `true` if the query could match a row that the caller may not read.
    fn may_miss_rows(&self) -> bool {
        let (RequiredPermission::Rows(declared) | RequiredPermission::Named(declared)) =
            self.route.permission
        else {
            return false;
        };
        let named = self.named_resource_access();
        let authorizer = self.guard.authorizer();
        let mut read = declared
            .iter()
            .filter(|(_, access)| *access == AclAccess::Read);
        read.any(|(resource, access)| match named {
            Some((AclResource::Key, _, all)) => !all,
            Some((named, _, all)) if named == *resource => !all,
            _ => !authorizer.allows_all_in(self.namespace(), *resource, *access),
        })
    }
}
