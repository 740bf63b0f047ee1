//! Public types that describe this agent's registrations: [`LocalService`], [`LocalCheck`], and their health and
//! totals. The registrations themselves are stored in the table.

use std::sync::Arc;

use weft_config::definition::{AggregateStatus, CheckDefinition, RegistrationSource};
use weft_proto::v1;

/// Options of a service registration.
#[derive(Clone, Copy, Debug)]
pub struct RegisterOptions {
    /// If true, removes the service's existing checks that are not in the new definition.
    pub replace_existing_checks: bool,
    pub source: RegistrationSource,
}

/// Options of an in-place update of a service.
#[derive(Clone, Copy, Debug, Default)]
pub struct InPlaceUpdateOptions<'a> {
    /// If set, the update is applied only if the service still has this content hash.
    pub expected_hash: Option<&'a str>,
    /// If true, earlier updates are discarded first.
    pub reset: bool,
}

/// A registered service.
#[derive(Clone, Debug, PartialEq)]
pub struct LocalService {
    /// The service's catalog record, with its Raft indexes set to 0.
    pub service: v1::Service,
    /// ACL token of the registration; if empty, the agent's own token is used.
    pub token: String,
    pub source: RegistrationSource,
    /// True if this service was registered through another service's `Connect.SidecarService`. It is deregistered
    /// together with that service.
    pub is_sidecar: bool,
    pub container: Option<Arc<weft_config::definition::ContainerOrigin>>,
}

impl LocalService {
    /// Returns `true` if this service is not written to the catalog, because it exists only to give a one-off container
    /// an identity.
    pub(crate) fn is_local_only(&self) -> bool {
        self.container
            .as_ref()
            .is_some_and(|container| container.is_one_off)
    }
}

/// A registered check and its current status.
#[derive(Clone, Debug, PartialEq)]
pub struct LocalCheck {
    /// The check's catalog record, with its Raft indexes set to 0.
    pub record: v1::Check,
    pub definition: Arc<CheckDefinition>,
    pub source: RegistrationSource,
}

/// A service's health as seen from this host (`/v1/agent/health/service/…`).
#[derive(Clone, Debug, PartialEq)]
pub struct ServiceHealth {
    /// Worst status among the service's and the node's checks. Maintenance takes precedence over any other status.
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
    /// Number of services that differ from their definition because of in-place updates.
    pub overlays: usize,
    /// Number of tag checks that currently add their tag.
    pub passing_tag_checks: usize,
    /// Number of entries that are out of sync with the catalog, including pending removals.
    pub out_of_sync: usize,
    /// Number of unknown catalog entries that are retained because the agent lost its saved registrations and may have
    /// registered them.
    pub kept_unknown: usize,
}
