//! The permissions of one request.
//!
//! Owns: [`RouteAuthorization`], through which every permission is checked: before the handler runs, by the handler, for
//! each row, and again after a blocking query has waited. It counts the rows that it hides.
//! Never: resolves a token ([`super::request_token`] does), or knows what a rule means (an [`Authorizer`] does).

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

/// Checks permissions for a handler. Panics if the handler checks one that its route does not declare.
pub(crate) struct RouteAuthorization {
    route: &'static ApiRoute,
    /// The caller's permissions when the request began.
    authorizer: Arc<dyn Authorizer>,
    /// `None` while ACLs are disabled: everything is allowed.
    enforcement: Option<Box<TokenEnforcement>>,
    /// Receives the checks if there is an audit log.
    trail: Option<Arc<AuditTrail>>,
    /// The rows are imported from a peer.
    pub(crate) reads_imports: bool,
}

/// State of the checks of one request while ACLs are enabled.
pub(crate) struct TokenEnforcement {
    api: Arc<HttpApi>,
    client: Option<IpAddr>,
    /// The client sent no token, and that of an agent is used.
    uses_default: bool,
    /// What is checked again if the permissions change during the request.
    required: Mutex<Vec<PermissionCheck>>,
    /// The caller's permissions after a wait, if they have changed.
    renewed: OnceLock<RwLock<Arc<dyn Authorizer>>>,
    hidden_rows: AtomicU64,
    /// Kinds of checks that only the default policy allowed, one bit for each resource and access.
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

    /// Notes a check that only the default policy allowed, once for each kind.
    fn note_default(
        &self,
        authorizer: impl FnOnce() -> Arc<dyn Authorizer>,
        (resource, name, access): (AclResource, &[u8], AclAccess),
    ) {
        // Three kinds of access to each resource; there are fewer than 21 resources.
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
    /// `enforcement`: `None` while ACLs are disabled.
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

    /// Checks the permissions that are required before the handler runs. `tail`: the name in the path. `node`: the name
    /// of this agent's node.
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

    /// Requires a permission that the route declares; 403 if it is denied.
    pub(crate) fn require(
        &self,
        resource: AclResource,
        name: &[u8],
        access: AclAccess,
    ) -> Result<(), ApiError> {
        self.assert_declared(resource, access);
        self.check(resource, name, access)
    }

    /// As [`Self::require`], for the name of a stored record that the caller has addressed by `id`. The refusal has that id
    /// instead of a name that the caller may not read.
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

    /// Whether a row may be shown. Counts the row as hidden if not, so call it once for each row.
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

    /// Whether the caller has a permission, for decisions that neither refuse the request nor hide a row.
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

    /// Counts a row that is hidden for a reason that [`Self::may_read`] cannot know.
    pub(crate) fn count_hidden(&self) {
        if let Some(enforcement) = &self.enforcement {
            enforcement.hidden_rows.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Whether ACLs are enabled.
    pub(crate) fn is_enforced(&self) -> bool {
        self.enforcement.is_some()
    }

    /// Whether a check has any effect: ACLs are enabled, or there is an audit log.
    pub(crate) fn has_effect(&self) -> bool {
        self.is_enforced() || self.trail.is_some()
    }

    /// The caller's current permissions.
    pub(crate) fn authorizer(&self) -> Arc<dyn Authorizer> {
        match self.renewed() {
            None => Arc::clone(&self.authorizer),
            Some(renewed) => Arc::clone(&renewed.read()),
        }
    }

    /// Accessor id of the request's token; empty while ACLs are disabled.
    pub(crate) fn accessor(&self) -> &str {
        let token = self.authorizer.token();
        token.map_or("", |token| token.accessor_id.as_str())
    }

    /// Identifies the caller's permissions when the request began. Part of cache keys, since bodies are filtered by
    /// them.
    pub(crate) fn fingerprint(&self) -> u64 {
        self.authorizer.fingerprint()
    }

    /// Like [`Self::fingerprint`], for permissions that have changed since; `None` if they have not.
    pub(crate) fn renewed_fingerprint(&self) -> Option<u64> {
        self.renewed().map(|renewed| renewed.read().fingerprint())
    }

    /// Takes over the permissions of a token that was resolved again after a wait, and checks everything that the
    /// request has required so far.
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

    /// Starts to count hidden rows from zero, for a response that is built again.
    pub(crate) fn restart_count(&self) {
        if let Some(enforcement) = &self.enforcement {
            enforcement.hidden_rows.store(0, Ordering::Relaxed);
        }
    }

    /// Effect of the caller's permissions on the response so far.
    pub(crate) fn filtering(&self) -> RowFiltering {
        let filtering = self.enforcement.as_ref().map(|enforcement| RowFiltering {
            hidden_rows: enforcement.hidden_rows.load(Ordering::Relaxed),
            by_default: enforcement.by_default.lock().clone(),
        });
        filtering.unwrap_or_default()
    }

    /// Takes over the effect that equal permissions had on a cached body.
    pub(crate) fn adopt(&self, filtering: &RowFiltering) {
        let Some(enforcement) = &self.enforcement else {
            return;
        };
        let hidden_rows = filtering.hidden_rows;
        enforcement
            .hidden_rows
            .store(hidden_rows, Ordering::Relaxed);
        for check in &filtering.by_default {
            let check = (check.resource, &*check.name, check.access);
            enforcement.note_default(|| self.authorizer(), check);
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
            enforcement.note_default(|| self.authorizer(), (resource, name, access));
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

    /// Passes a check to the audit log, if there is one.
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
