//! Per-request authorization.
//!
//! All permission checks use [`RouteAuthorization`]: before the handler runs, inside the handler, for each result row,
//! and again after a blocking query has waited. It also counts the rows that were filtered out.
//!
//! Tokens are resolved in [`super::request_token`], and rules are evaluated by an [`Authorizer`].

use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, RwLock};
use weft_catalog::acl::{AclAccess, AclDecision, AclResource, Authorizer};

use super::audit::AuditTrail;
use super::denial;
use super::permission_check::{PermissionCheck, RowFiltering};
use crate::api::HttpApi;
use crate::request::error::ApiError;
use crate::route::{ApiRoute, RequiredPermission};

/// Checks permissions for a handler. Panics if the handler checks a permission that its route does not declare.
pub(crate) struct RouteAuthorization {
    route: &'static ApiRoute,
    /// The caller's permissions when the request began.
    authorizer: Arc<dyn Authorizer>,
    /// `None` while ACLs are disabled, in which case everything is allowed.
    enforcement: Option<Box<TokenEnforcement>>,
    /// Records the permission checks if audit logging is enabled.
    trail: Option<Arc<AuditTrail>>,
    /// True if the request reads rows that were imported from a peer.
    pub(crate) reads_imports: bool,
}

/// Per-request authorization state. Exists only while ACLs are enabled.
pub(crate) struct TokenEnforcement {
    api: Arc<HttpApi>,
    client: Option<IpAddr>,
    /// True if the client sent no token and an agent's default token is used instead.
    uses_default: bool,
    /// Permission checks to repeat if the token's permissions change during the request.
    required: Mutex<Vec<PermissionCheck>>,
    /// The caller's updated permissions, if they changed while a blocking query was waiting.
    renewed: OnceLock<RwLock<Arc<dyn Authorizer>>>,
    hidden_rows: AtomicU64,
    /// Bit set of the (resource, access) pairs that were allowed only by the default policy.
    kinds_by_default: AtomicU64,
    by_default: Mutex<Vec<PermissionCheck>>,
}

impl TokenEnforcement {
    pub(crate) fn new(api: Arc<HttpApi>, client: Option<IpAddr>, uses_default: bool) -> Self {
        Self {
            api,
            client,
            uses_default,
            required: Mutex::default(),
            renewed: OnceLock::new(),
            hidden_rows: AtomicU64::new(0),
            kinds_by_default: AtomicU64::new(0),
            by_default: Mutex::default(),
        }
    }

    /// Records a check that was allowed only by the default policy, at most once per (resource, access) pair.
    fn note_default(
        &self,
        authorizer: impl FnOnce() -> Arc<dyn Authorizer>,
        resource: AclResource,
        name: &[u8],
        access: AclAccess,
    ) {
        // The bit set fits in a `u64`: there are three access levels and fewer than 21 resource types.
        let kind = 1_u64 << (resource as u32 * 3 + access as u32);
        if self.kinds_by_default.load(Ordering::Relaxed) & kind != 0 {
            return;
        }
        self.kinds_by_default.fetch_or(kind, Ordering::Relaxed);
        let control = &self.api.deps.access;
        control.note_default(&*authorizer(), resource, name, access, self.client);
        let check = PermissionCheck::new(resource, name, access);
        self.by_default.lock().push(check);
    }
}

impl RouteAuthorization {
    /// Creates the authorization state for a request. `enforcement` is `None` while ACLs are disabled.
    pub(crate) fn new(
        route: &'static ApiRoute,
        authorizer: Arc<dyn Authorizer>,
        enforcement: Option<TokenEnforcement>,
        trail: Option<Arc<AuditTrail>>,
    ) -> Self {
        Self {
            route,
            authorizer,
            enforcement: enforcement.map(Box::new),
            trail,
            reads_imports: false,
        }
    }

    /// Checks the permissions that are required before the handler runs. `tail` is the resource name from the URL path,
    /// and `node` is this agent's node name.
    pub(crate) fn check_route(&self, tail: &[u8], node: &str) -> Result<(), ApiError> {
        match self.route.permission {
            RequiredPermission::Fixed(resource, access) => self.check(resource, b"", access),
            RequiredPermission::PathName(resource, access) => self.check(resource, tail, access),
            RequiredPermission::ThisNode(resource, access) => {
                self.check(resource, node.as_bytes(), access)
            }
            RequiredPermission::Public(_)
            | RequiredPermission::Named(_)
            | RequiredPermission::Rows(_) => Ok(()),
        }
    }

    /// Checks a permission that the route declares. Returns a 403 error if it is denied.
    pub(crate) fn require(
        &self,
        resource: AclResource,
        name: &[u8],
        access: AclAccess,
    ) -> Result<(), ApiError> {
        self.assert_declared(resource, access);
        self.check(resource, name, access)
    }

    /// Like [`Self::require`], but for a record that the caller looked up by `id`. If the caller may not read the
    /// record's name, the error message contains the ID instead of the name.
    pub(crate) fn require_for_id(
        &self,
        resource: AclResource,
        name: &str,
        id: &str,
        access: AclAccess,
    ) -> Result<(), ApiError> {
        self.require(resource, name.as_bytes(), access)
            .map_err(|mut refusal| {
                if !self
                    .authorizer()
                    .allows(resource, name.as_bytes(), AclAccess::Read)
                    .allowed
                {
                    let accessor = self.accessor();
                    let text = weft_cluster::permission_denied_text(accessor, resource, "", access);
                    refusal = ApiError::new(
                        refusal.status,
                        "acl.denied",
                        format!("{text} for the id {id:?}"),
                    );
                }
                refusal
            })
    }

    /// Returns `true` if the caller may read a row. A denied row is counted as hidden, so call this only once per row.
    pub(crate) fn may_read(&self, resource: AclResource, name: &[u8]) -> bool {
        let allowed = if self.reads_imports && self.is_enforced() {
            self.authorizer().reads_imported(resource)
        } else {
            self.allows(resource, name, AclAccess::Read)
        };
        if !allowed {
            self.count_hidden();
        }
        allowed
    }

    /// Returns `true` if the caller has a permission. A denial neither fails the request nor counts as a hidden row.
    pub(crate) fn allows(&self, resource: AclResource, name: &[u8], access: AclAccess) -> bool {
        self.assert_declared(resource, access);
        let Some(enforcement) = &self.enforcement else {
            return true;
        };
        let allowed = self.decide(enforcement, resource, name, access).allowed;
        if allowed && access == AclAccess::Write {
            enforcement
                .required
                .lock()
                .push(PermissionCheck::new(resource, name, access));
        }
        allowed
    }

    /// Counts a row that was filtered out by a check other than [`Self::may_read`].
    pub(crate) fn count_hidden(&self) {
        if let Some(enforcement) = &self.enforcement {
            enforcement.hidden_rows.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Returns `true` if ACLs are enabled.
    pub(crate) fn is_enforced(&self) -> bool {
        self.enforcement.is_some()
    }

    /// Returns `true` if permission checks have any effect, i.e. if ACLs or audit logging are enabled.
    pub(crate) fn has_effect(&self) -> bool {
        self.is_enforced() || self.trail.is_some()
    }

    /// Returns the caller's current authorizer.
    pub(crate) fn authorizer(&self) -> Arc<dyn Authorizer> {
        match self.renewed() {
            None => Arc::clone(&self.authorizer),
            Some(renewed) => Arc::clone(&renewed.read()),
        }
    }

    /// Returns the accessor ID of the request's token, or an empty string while ACLs are disabled.
    pub(crate) fn accessor(&self) -> &str {
        let token = self.authorizer.token();
        token.map_or("", |token| token.accessor_id.as_str())
    }

    /// Returns a fingerprint of the caller's permissions at the start of the request. It is part of cache keys, because
    /// response bodies are filtered by permissions.
    pub(crate) fn fingerprint(&self) -> u64 {
        self.authorizer.fingerprint()
    }

    /// Like [`Self::fingerprint`], but for the updated permissions. Returns `None` if the permissions have not changed
    /// during the request.
    pub(crate) fn renewed_fingerprint(&self) -> Option<u64> {
        self.renewed().map(|renewed| renewed.read().fingerprint())
    }

    /// Switches to the `fresh` authorizer after a blocking query has waited. If the permissions changed, repeats all
    /// required checks of this request.
    pub(crate) fn renew(&self, fresh: Arc<dyn Authorizer>) -> Result<(), ApiError> {
        let Some(enforcement) = &self.enforcement else {
            return Ok(());
        };
        if fresh.fingerprint() == self.authorizer().fingerprint() {
            return Ok(());
        }
        let renewed = enforcement
            .renewed
            .get_or_init(|| RwLock::new(Arc::clone(&fresh)));
        *renewed.write() = fresh;
        let required = std::mem::take(&mut *enforcement.required.lock());
        required
            .iter()
            .try_for_each(|check| self.check(check.resource, &check.name, check.access))
    }

    /// Resets the hidden row count before a response is rebuilt.
    pub(crate) fn restart_count(&self) {
        if let Some(enforcement) = &self.enforcement {
            enforcement.hidden_rows.store(0, Ordering::Relaxed);
        }
    }

    /// Returns a summary of the ACL filtering that has been applied to the response.
    pub(crate) fn filtering(&self) -> RowFiltering {
        let filtering = self.enforcement.as_ref().map(|enforcement| RowFiltering {
            hidden_rows: enforcement.hidden_rows.load(Ordering::Relaxed),
            by_default: enforcement.by_default.lock().clone(),
        });
        filtering.unwrap_or_default()
    }

    /// Restores the ACL filtering summary of a cached body, which was built with the same permissions.
    pub(crate) fn adopt(&self, filtering: &RowFiltering) {
        let Some(enforcement) = &self.enforcement else {
            return;
        };
        let hidden_rows = filtering.hidden_rows;
        enforcement
            .hidden_rows
            .store(hidden_rows, Ordering::Relaxed);
        for check in &filtering.by_default {
            enforcement.note_default(
                || self.authorizer(),
                check.resource,
                &check.name,
                check.access,
            );
        }
    }

    fn renewed(&self) -> Option<&RwLock<Arc<dyn Authorizer>>> {
        self.enforcement.as_ref()?.renewed.get()
    }

    fn decide(
        &self,
        enforcement: &TokenEnforcement,
        resource: AclResource,
        name: &[u8],
        access: AclAccess,
    ) -> AclDecision {
        let decision = match enforcement.renewed.get() {
            None => self.authorizer.allows(resource, name, access),
            Some(renewed) => renewed.read().allows(resource, name, access),
        };
        if decision.allowed && decision.by_default {
            enforcement.note_default(|| self.authorizer(), resource, name, access);
        }
        decision
    }

    fn check(&self, resource: AclResource, name: &[u8], access: AclAccess) -> Result<(), ApiError> {
        let Some(enforcement) = &self.enforcement else {
            self.trace(resource, name, access, true);
            return Ok(());
        };
        let decision = self.decide(enforcement, resource, name, access);
        self.trace(resource, name, access, decision.allowed);
        let check = || PermissionCheck::new(resource, name, access);
        if decision.allowed {
            enforcement.required.lock().push(check());
            return Ok(());
        }
        Err(denial::denied(
            &enforcement.api,
            &*self.authorizer(),
            enforcement.uses_default,
            decision.reason,
            &check(),
        ))
    }

    /// Records a permission check in the audit trail, if audit logging is enabled.
    fn trace(&self, resource: AclResource, name: &[u8], access: AclAccess, allowed: bool) {
        if let Some(trail) = &self.trail {
            trail.note(PermissionCheck::new(resource, name, access), allowed);
        }
    }

    fn assert_declared(&self, resource: AclResource, access: AclAccess) {
        let (RequiredPermission::Named(declared) | RequiredPermission::Rows(declared)) =
            self.route.permission
        else {
            panic!(
                "a handler checked {resource:?} {access:?}, but its route declares {:?}",
                self.route.permission
            );
        };
        assert!(
            declared.contains(&(resource, access)),
            "a handler checked {resource:?} {access:?}, which its route does not declare"
        );
    }
}
