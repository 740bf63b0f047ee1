//! Authorizes a single registration and builds its audit event.
//!
//! The decision is based on the token's permissions and the current catalog rows. This module performs no writes.

use std::time::Duration;

use weft_catalog::CatalogState;
use weft_catalog::acl::{AclAccess, AclResource};
use weft_cluster::{AuditEvent, CatalogRight, deregistration_rights, registration_rights};
use weft_proto::v1;
use weft_proto::v1::outcome::Result as OutcomeResult;
use weft_proto::v1::stamped::Command;

use super::RegisteringAgent;
use crate::error::WriteFailure;
use crate::token_permissions::{TokenPermissions, UNKNOWN_TOKEN};

/// Result of authorizing a registration.
pub(super) enum RegistrationVerdict {
    Allowed,
    /// The service or check to be deregistered does not exist.
    NothingToRemove,
    /// The registration is denied. Contains the error message for the user.
    Denied(String),
}

/// An authorization decision together with the permissions it was based on.
pub(super) struct RegistrationCheck {
    pub(super) permissions: TokenPermissions,
    pub(super) verdict: RegistrationVerdict,
    /// The permission that determined the decision, or `None` if no permission was required.
    right: Option<CatalogRight>,
}

impl RegistrationCheck {
    pub(super) fn new(
        permissions: TokenPermissions,
        state: &CatalogState,
        command: &Command,
    ) -> Self {
        let (verdict, right) = verdict_on(&permissions, state, command);
        Self {
            permissions,
            verdict,
            right,
        }
    }

    /// Returns the source of the ACL rule that determined the decision, or an empty string if no rule matched.
    fn policy(&self) -> String {
        let (TokenPermissions::Token(authorizer), Some(right)) = (&self.permissions, &self.right)
        else {
            return String::new();
        };
        let path = authorizer.explain(right.resource, right.name.as_bytes(), AclAccess::Write);
        path.deciding.map_or_else(String::new, |rule| rule.source)
    }
}

/// Returns the permission that the token lacks for a registration, or `None` if the registration is allowed.
pub(super) fn missing_permission(
    permissions: &TokenPermissions,
    state: &CatalogState,
    command: &Command,
) -> Option<CatalogRight> {
    match verdict_on(permissions, state, command) {
        (RegistrationVerdict::Denied(_), right) => right,
        (RegistrationVerdict::Allowed | RegistrationVerdict::NothingToRemove, _) => None,
    }
}

/// An authorization decision and the permission that determined it.
type DecidedVerdict = (RegistrationVerdict, Option<CatalogRight>);

fn verdict_on(
    permissions: &TokenPermissions,
    state: &CatalogState,
    command: &Command,
) -> DecidedVerdict {
    let denied = |why: &str| (RegistrationVerdict::Denied(why.to_owned()), None);
    match (permissions, command) {
        (TokenPermissions::Unrestricted, _) => (RegistrationVerdict::Allowed, None),
        (TokenPermissions::UnknownToken, _) => denied(UNKNOWN_TOKEN),
        (_, Command::Register(register)) => {
            needs_all(permissions, registration_rights(state, register))
        }
        (_, Command::Deregister(deregister)) => match deregistration_rights(state, deregister) {
            Some(rights) => needs_one(permissions, rights),
            // Agents repeat a deregistration if the reply was lost.
            None if permissions.may_write_any(AclResource::Service) => {
                (RegistrationVerdict::NothingToRemove, None)
            }
            None => needs_one(permissions, vec![CatalogRight::node(&deregister.node)]),
        },
        _ => denied("Permission denied: agents only register and deregister"),
    }
}

fn needs_all(permissions: &TokenPermissions, mut rights: Vec<CatalogRight>) -> DecidedVerdict {
    match rights.iter().position(|right| !has(permissions, right)) {
        Some(missing) => lacks(permissions, rights.swap_remove(missing)),
        None => (RegistrationVerdict::Allowed, rights.into_iter().next()),
    }
}

/// Allows the request if the token has at least one of `rights`, which must not be empty.
fn needs_one(permissions: &TokenPermissions, mut rights: Vec<CatalogRight>) -> DecidedVerdict {
    match rights.iter().position(|right| has(permissions, right)) {
        Some(held) => (RegistrationVerdict::Allowed, Some(rights.swap_remove(held))),
        None => lacks(permissions, rights.swap_remove(0)),
    }
}

fn has(permissions: &TokenPermissions, right: &CatalogRight) -> bool {
    permissions.allows(right.resource, &right.name, AclAccess::Write)
}

fn lacks(permissions: &TokenPermissions, right: CatalogRight) -> DecidedVerdict {
    let why = permissions.refusal(right.resource, &right.name, AclAccess::Write);
    (RegistrationVerdict::Denied(why), Some(right))
}

/// The audit event of a registration, before the authorization result is filled in.
pub(super) struct AuditedRegistration(AuditEvent);

impl AuditedRegistration {
    pub(super) fn of(command: &Command, agent: RegisteringAgent<'_>) -> Self {
        let (route, resource) = match command {
            Command::Register(register) => ("/v1/catalog/register", registered_entry(register)),
            Command::Deregister(deregister) => {
                let ids = [&deregister.service_id, &deregister.check_id];
                let id = ids.into_iter().find(|id| !id.is_empty());
                let entry = entry_name(&deregister.node, id.map_or("", String::as_str));
                ("/v1/catalog/deregister", entry)
            }
            _ => ("", String::new()),
        };
        Self(AuditEvent {
            source: agent.address,
            node: agent.node.to_owned(),
            verb: "SYNC".to_owned(),
            route,
            resource,
            ..AuditEvent::default()
        })
    }

    /// Completes the audit event. Returns `None` if no leader accepted the command, since nothing was changed or
    /// denied.
    pub(super) fn event(
        self,
        check: &RegistrationCheck,
        written: &Result<v1::Outcome, WriteFailure>,
        took: Duration,
    ) -> Option<AuditEvent> {
        let (status, reason, index) = match written {
            Ok(outcome) => match &outcome.result {
                Some(OutcomeResult::Refusal(refusal)) => (500, refusal.reason.as_str(), 0),
                _ => (200, "", outcome.index),
            },
            Err(WriteFailure::Denied(_)) => (403, "acl.denied", 0),
            Err(WriteFailure::Unknown(_)) => (500, "raft.outcome_unknown", 0),
            Err(_) => return None,
        };
        let token = check.permissions.token();
        Some(AuditEvent {
            accessor: token.map_or_else(String::new, |token| token.accessor_id.clone()),
            auth_method: token.map_or_else(String::new, |token| token.auth_method.clone()),
            allowed: status != 403,
            status,
            reason: reason.to_owned(),
            policy: check.policy(),
            index,
            took,
            ..self.0
        })
    }
}

fn registered_entry(register: &v1::Register) -> String {
    let node = register.node.as_ref().map_or("", |node| &node.name);
    let service = register.service.as_ref();
    let service = service.map(|service| first_set(&service.id, &service.name));
    let check = register.checks.first();
    let check = check.map(|check| first_set(&check.id, &check.name));
    entry_name(node, service.or(check).unwrap_or_default())
}

fn first_set<'a>(id: &'a str, name: &'a str) -> &'a str {
    if id.is_empty() { name } else { id }
}

/// Returns `NODE` for a node, or `NODE/ID` for a service or check.
fn entry_name(node: &str, id: &str) -> String {
    match id {
        "" => node.to_owned(),
        id => format!("{node}/{id}"),
    }
}
