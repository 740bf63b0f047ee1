//! What is registered on this agent, as callers see it.
//!
//! Owns: [`LocalService`], [`LocalCheck`] and their health and totals. Never: stores them; the table does.

use std::sync::Arc;

use weft_config::definition::{AggregateStatus, CheckDefinition, RegistrationSource};
use weft_proto::v1;

/// Options of a service registration.
#[derive(Clone, Copy, Debug)]
pub struct RegisterOptions {
    /// Removes checks of this service that the definition does not include.
    pub replace_existing_checks: bool,
    pub source: RegistrationSource,
}

/// A registered service.
#[derive(Clone, Debug, PartialEq)]
pub struct LocalService {
    /// The catalog's record of the service; its indexes are 0.
    pub service: v1::Service,
    /// ACL token of the registration; if empty, the agent's own token is used.
    pub token: String,
    pub source: RegistrationSource,
    /// Registered through `Connect.SidecarService` of another service, and deregistered together with it.
    pub is_sidecar: bool,
    pub container: Option<Arc<weft_config::definition::ContainerOrigin>>,
}

impl LocalService {
    /// Whether it stays out of the catalog: it only gives a container its identity.
    pub(crate) fn is_local_only(&self) -> bool {
        self.container
            .as_ref()
            .is_some_and(|container| container.is_one_off)
    }
}

/// A registered check and its current status.
#[derive(Clone, Debug, PartialEq)]
pub struct LocalCheck {
    /// The catalog's record of the check; its indexes are 0.
    pub record: v1::Check,
    pub definition: Arc<CheckDefinition>,
    pub source: RegistrationSource,
}

/// A service's health as seen from this host (`/v1/agent/health/service/…`).
#[derive(Clone, Debug, PartialEq)]
pub struct ServiceHealth {
    /// The worst status among the checks of the service and of the node; maintenance outranks all others.
    pub status: AggregateStatus,
    pub service: Arc<LocalService>,
    /// Checks of the service and of the node, sorted by id.
    pub checks: Vec<v1::Check>,
}

/// Registration totals for `/v1/agent/self` and metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LocalCounts {
    pub services: usize,
    pub checks: usize,
    pub script_checks: usize,
    pub ttl_checks: usize,
    /// Number of checks, of any type, whose status is `passing`.
    pub passing: usize,
    pub warning: usize,
    pub critical: usize,
    /// Entries that differ from the catalog, including removals that it has not applied yet.
    pub out_of_sync: usize,
    /// Catalog entries that this agent does not remove, because it lost its saved registrations and they may be its
    /// own.
    pub kept_unknown: usize,
}
