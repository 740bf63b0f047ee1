//! Builds the audit log events for HTTP requests.
//!
//! A request is audited if it may modify state, discloses a secret, or is denied. Values, bodies and query strings are
//! omitted because they may contain secrets. Events are passed to the audit sink, which writes the log. Nothing is
//! collected if audit logging is disabled.

use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use http::request::Parts;
use http::{Method, StatusCode};
use parking_lot::Mutex;
use weft_catalog::acl::{AclAccess, Authorizer};
use weft_cluster::AuditEvent;
use weft_proto::service_name::ServiceName;

use super::permission_check::PermissionCheck;
use crate::api::HttpApi;
use crate::request::error::{ApiError, WEFT_REASON};
use crate::request::reply::ApiReply;
use crate::route::ApiRoute;

/// Maximum total length of the resource names in one event. A transaction may change 128 keys with long names. The full
/// list is available in the log entry at the event's index.
const NAMES_BYTES_MAX: usize = 4_096;
/// Routes that are read-only even though their method is not GET.
const READS: [&str; 3] = [
    "/v1/agent/connect/authorize",
    "/v1/discovery-chain/",
    "/v1/internal/acl/authorize",
];
/// Routes that return private keys or a snapshot of the entire state.
const DISCLOSURES: [&str; 2] = ["/v1/agent/connect/ca/leaf/", "/v1/snapshot"];

/// Audit information that is collected while a request is handled.
pub(crate) struct AuditTrail {
    method: Method,
    client: Option<IpAddr>,
    /// Node name of the agent that forwarded the request, if any.
    node: Option<String>,
    caller: OnceLock<Arc<dyn Authorizer>>,
    path_name: OnceLock<String>,
    checks: Mutex<Vec<TracedCheck>>,
    /// Qualified names of services that the request affects but that are not covered by a permission check.
    services: Mutex<Vec<String>>,
    /// Catalog index of the request's most recent write.
    index: AtomicU64,
}

struct TracedCheck {
    check: PermissionCheck,
    allowed: bool,
}

impl AuditTrail {
    pub(crate) fn new(head: &Parts, client: Option<IpAddr>, node: Option<&str>) -> Arc<Self> {
        Arc::new(Self {
            method: head.method.clone(),
            client,
            node: node.map(str::to_owned),
            caller: OnceLock::new(),
            path_name: OnceLock::new(),
            checks: Mutex::default(),
            services: Mutex::default(),
            index: AtomicU64::new(0),
        })
    }

    /// Records the authorizer that is used for the request.
    pub(crate) fn set_caller(&self, authorizer: &Arc<dyn Authorizer>) {
        // `set` cannot fail, because the caller is only resolved once per request.
        let _ = self.caller.set(Arc::clone(authorizer));
    }

    /// Records the resource name from the URL path, qualified with the request's namespace.
    pub(crate) fn set_path_name(&self, name: String) {
        // `set` cannot fail, because the path is only parsed once per request.
        let _ = self.path_name.set(name);
    }

    /// Records a service that the request affects but that is not covered by a permission check.
    pub(crate) fn note_service(&self, qualified_name: &str) {
        self.services.lock().push(qualified_name.to_owned());
    }

    /// Records a permission check and its result.
    pub(crate) fn note(&self, check: PermissionCheck, allowed: bool) {
        self.checks.lock().push(TracedCheck { check, allowed });
    }

    /// Records the catalog index of a write made by the request.
    pub(crate) fn set_index(&self, index: u64) {
        self.index.store(index, Ordering::Relaxed);
    }

    /// Emits an audit event if the request may have modified state, disclosed a secret, or was denied.
    pub(crate) fn record(
        &self,
        api: &HttpApi,
        route: &'static ApiRoute,
        reply: &ApiReply,
        took: Duration,
    ) {
        let Some(sink) = &api.deps.audit else {
            return;
        };
        let checks = self.checks.lock();
        let denied = checks.iter().find(|traced| !traced.allowed);
        let allowed = reply.status != StatusCode::FORBIDDEN && denied.is_none();
        if allowed && !changes(route) && !DISCLOSURES.contains(&route.path) {
            return;
        }
        let caller = self.caller.get();
        let token = caller.and_then(|caller| caller.token());
        let deciding = denied.or_else(|| checks.first()).and_then(|traced| {
            let defaults = api.deps.access.defaults();
            let path = api.explainer.explain(&**caller?, defaults, &traced.check);
            path?.deciding
        });
        let reason = reply.headers.get(WEFT_REASON);
        let reason = reason.and_then(|reason| reason.to_str().ok());
        sink.record(AuditEvent {
            accessor: token.map_or_else(String::new, |token| token.accessor_id.clone()),
            auth_method: token.map_or_else(String::new, |token| token.auth_method.clone()),
            source: self.client,
            node: self.node.clone().unwrap_or_default(),
            verb: self.method.as_str().to_owned(),
            route: route.path,
            resource: api.without_secrets(&self.resource(&checks)),
            allowed,
            status: reply.status.as_u16(),
            reason: reason.unwrap_or_default().to_owned(),
            policy: deciding.map_or_else(String::new, |rule| rule.source),
            index: self.index.load(Ordering::Relaxed),
            took,
        });
    }

    /// Returns the event's resource string: the name from the URL path or, if there is no such name, the names from the
    /// permission checks.
    ///
    /// If the string does not show a namespace that the request affects (e.g. because it is an intention ID), a service
    /// from that namespace is appended.
    fn resource(&self, checks: &[TracedCheck]) -> String {
        let mut text = self.path_name.get().cloned().unwrap_or_default();
        if text.is_empty() {
            text = names(checks.iter().map(|traced| &traced.check));
        }
        let checked = checks.iter().filter(|traced| {
            traced.check.resource.has_namespaces()
                && (!traced.allowed || traced.check.access == AclAccess::Write)
        });
        let checked = checked.filter_map(|traced| str::from_utf8(&traced.check.name).ok());
        let noted = self.services.lock();
        for service in checked.chain(noted.iter().map(String::as_str)) {
            let name = ServiceName::parse(service);
            let has_room = text.len() + service.len() <= NAMES_BYTES_MAX;
            if !name.is_in_default() && has_room && !names_namespace(&text, name.namespace()) {
                let separator = if text.is_empty() { "" } else { ", " };
                text.push_str(&format!("{separator}service {service}"));
            }
        }
        text
    }
}

/// Returns `true` if any name in `text` contains `namespace` as a path segment followed by a slash.
fn names_namespace(text: &str, namespace: &str) -> bool {
    let mut prefixes = text.split(' ').flat_map(|name| name.rsplit('/').skip(1));
    prefixes.any(|prefix| prefix.eq_ignore_ascii_case(namespace))
}

/// Returns the distinct names that were checked for write access, separated by commas. If there is more than one name,
/// each is prefixed with its resource type.
fn names<'c>(checks: impl Iterator<Item = &'c PermissionCheck>) -> String {
    let mut distinct: Vec<&PermissionCheck> = Vec::new();
    for check in checks.filter(|check| check.access == AclAccess::Write && !check.name.is_empty()) {
        if !distinct.contains(&check) {
            distinct.push(check);
        }
    }
    if let [check] = distinct[..] {
        return String::from_utf8_lossy(&check.name).into_owned();
    }
    let mut text = String::new();
    for check in distinct {
        let separator = if text.is_empty() { "" } else { ", " };
        if text.len() + check.name.len() > NAMES_BYTES_MAX {
            text.push_str(", …");
            break;
        }
        let name = String::from_utf8_lossy(&check.name);
        text.push_str(&format!("{separator}{} {name}", check.resource.as_str()));
    }
    text
}

/// Returns `true` if requests to `route` may modify state.
fn changes(route: &ApiRoute) -> bool {
    *route.method != Method::GET && !READS.contains(&route.path)
}

impl HttpApi {
    /// Rejects a write request if the audit log is currently unable to record it.
    pub(crate) fn check_audit_log(&self, route: &ApiRoute) -> Result<(), ApiError> {
        let Some(sink) = self.deps.audit.as_ref().filter(|_| changes(route)) else {
            return Ok(());
        };
        match sink.refuses() {
            Some(why) => Err(ApiError::internal("audit.full", why)),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use weft_catalog::acl::AclResource;

    use super::*;

    fn check(name: &str, access: AclAccess) -> PermissionCheck {
        PermissionCheck {
            resource: AclResource::Key,
            name: name.as_bytes().into(),
            access,
        }
    }

    #[test]
    fn audited_names_are_deduplicated_and_truncated() {
        let read = check("r", AclAccess::Read);
        let a = check("a", AclAccess::Write);
        let b = check("b", AclAccess::Write);
        assert_eq!(names([&read, &a, &b, &a].into_iter()), "key a, key b");
        assert_eq!(names([&read, &a].into_iter()), "a");
        let long: Vec<_> = (0..40)
            .map(|n| check(&format!("{n:0200}"), AclAccess::Write))
            .collect();
        let text = names(long.iter());
        assert!(text.ends_with(", …") && text.len() < NAMES_BYTES_MAX + 400);
    }
}
