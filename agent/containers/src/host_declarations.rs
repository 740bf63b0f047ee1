//! The projects, service names and config entries that the labels of this host's containers declare.

use std::collections::{BTreeMap, BTreeSet};

use weft_proto::service_scope::ServiceScope;

use crate::labels::DeclaredEntries;
use crate::placement::Placement;

/// The declarations of this host's containers. Projects are identified by their namespace name, and services by
/// `PROJECT/NAME`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct HostDeclarations {
    /// Projects that have a labelled container, in any state.
    pub(crate) projects: BTreeSet<String>,
    /// Projects that are in audit mode.
    pub(crate) audited: BTreeSet<String>,
    /// The scopes of the services that have a stopped container.
    pub(crate) stopped_scopes: BTreeMap<String, ServiceScope>,
    /// Claims on service names, oldest container first.
    pub(crate) claims: Vec<NameClaim>,
    /// The services with `weft.shared`.
    pub(crate) shared: BTreeSet<String>,
    /// Declared config entries of each running mesh container, oldest first.
    pub(crate) entries: Vec<ContainerEntries>,
}

/// A claim on a service name by a Compose container that does not set `weft.shared`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NameClaim {
    pub(crate) service: String,
    pub(crate) is_running: bool,
    /// Placement under which a previous agent process registered the service.
    pub(crate) inherited: Option<Placement>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ContainerEntries {
    pub(crate) service: String,
    /// True if the service needs a placement. Otherwise it is registered in `default`.
    pub(crate) is_claimed: bool,
    pub(crate) declared: DeclaredEntries,
}
