//! Interfaces that let operators inspect the agents' observations and recent catalog changes.

use std::sync::Arc;

use async_trait::async_trait;
use tokio::sync::watch;
use weft_proto::v1;

use crate::backend::ReadError;

/// Watches which observations the servers currently request from this agent. While the value is `None`, the agent sends
/// no reports.
pub type ObservationDemands = watch::Receiver<Option<Arc<v1::ObservationDemand>>>;

/// Receives the reports of this agent.
#[async_trait]
pub trait ObservationSink: Send + Sync + 'static {
    /// Subscribes to the current observation demand. The demand expires after 20 seconds without a query.
    fn demands(&self) -> ObservationDemands;

    /// Delivers a report. After a failure, the next report must resend the relevant data. A reply with
    /// [`v1::ReportReply::wants_complete`] counts as a failure, because the server has no previous report from this
    /// node.
    async fn report(&self, report: v1::NodeReport) -> Result<(), ReadError>;
}

/// The observations from all agents that have sent a report.
#[derive(Clone, Debug, Default)]
pub struct ClusterObservations {
    /// The merged replies of all servers, with one report per node and one series per call.
    pub reply: v1::ObserveReply,
    /// Servers that did not reply, with the reason.
    pub unreachable: Vec<(String, String)>,
}

/// Collects cluster-wide observations. Available only on servers: client agents forward these requests.
#[async_trait]
pub trait ClusterObserver: Send + Sync + 'static {
    /// Collects observations from all servers. Agents only start reporting after the first request, so the first result
    /// may be empty. Repeat the request after a second.
    async fn observe(&self, request: v1::ObserveRequest) -> ClusterObservations;

    /// Returns recent catalog changes, newest first.
    fn changes(&self, query: &ChangeQuery) -> ChangePage;
}

/// A filter for catalog changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangeQuery {
    /// Matches only changes with a catalog index greater than this value.
    pub since: u64,
    /// If set, matches only changes of this kind.
    pub kind: Option<ChangedKind>,
    /// If not empty, matches only records with this name, ignoring case. Config entries also match without their kind
    /// prefix, so `db` matches `service-resolver/db`.
    pub name: String,
    pub limit: usize,
}

/// A page of recent catalog changes.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ChangePage {
    /// Catalog index at which the change history starts. Earlier changes are unavailable, because the server has since
    /// restarted or restored a snapshot.
    pub known_after: u64,
    /// Catalog index of the state.
    pub index: u64,
    /// The matching changes, newest first.
    pub changes: Vec<Arc<CatalogChange>>,
}

/// The kind of record that was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangedKind {
    /// A config entry. `name` has the form `kind/name`.
    ConfigEntry,
    /// A service instance. `name` is the service name.
    Service,
    /// The status of a check. `name` is the service name, or the node name for a node check.
    Check,
    Node,
    /// A leader change. `name` is the name of the new leader.
    Leader,
    /// A token (by accessor ID), policy, role, auth method or binding rule (by ID). Tokens created by logins are
    /// omitted.
    Acl,
    /// The mesh CA. `name` is the ID of the new root, or a revoked identity.
    Ca,
    /// A snapshot was restored, which may have changed every record. `name` is empty.
    Restore,
}

impl ChangedKind {
    pub const ALL: [Self; 8] = [
        Self::ConfigEntry,
        Self::Service,
        Self::Check,
        Self::Node,
        Self::Leader,
        Self::Acl,
        Self::Ca,
        Self::Restore,
    ];

    /// Returns the name used in the HTTP API.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::ConfigEntry => "config-entry",
            Self::Service => "service",
            Self::Check => "check",
            Self::Node => "node",
            Self::Leader => "leader",
            Self::Acl => "acl",
            Self::Ca => "ca",
            Self::Restore => "restore",
        }
    }
}

/// A recorded change to the catalog.
#[derive(Clone, Debug, PartialEq)]
pub struct CatalogChange {
    pub index: u64,
    /// Cluster time of the change, in Unix milliseconds.
    pub at_millis: u64,
    pub kind: ChangedKind,
    /// Name of the changed record. The format depends on the [`ChangedKind`].
    pub name: String,
    /// Node name for a service, check or node change. Empty for other kinds.
    pub node: String,
    /// True if the change is to a node check, in which case [`Self::name`] is a node name. This distinguishes the node
    /// from a service with the same name.
    pub is_node_check: bool,
    /// Accessor ID of the token that made the change. For registrations, this is usually the agent token. Empty if a
    /// server made the change internally or ACLs are disabled.
    pub accessor: String,
    /// A one-sentence summary of the change, such as `db-2 on n7 is critical: connection refused`.
    pub summary: String,
    /// The record before the change, as JSON. Empty if the record did not exist or is not shown.
    pub before: String,
    /// The record after the change, as JSON. Empty if the record was deleted or is not shown.
    pub after: String,
}
