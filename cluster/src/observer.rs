//! Observations of all agents, and recent changes of the catalog, for people who look at the cluster.

use std::sync::Arc;

use async_trait::async_trait;
use tokio::sync::watch;
use weft_proto::v1;

use crate::backend::ReadError;

/// What the servers request of this agent at present; `None`: there is no demand, and nothing is reported.
pub type ObservationDemands = watch::Receiver<Option<Arc<v1::ObservationDemand>>>;

/// Receives the reports of this agent.
#[async_trait]
pub trait ObservationSink: Send + Sync + 'static {
    /// The current demand. It ends by itself when there was no query for 20 seconds.
    fn demands(&self) -> ObservationDemands;

    /// Delivers a report. If that fails, the next report repeats what matters. A server that replies
    /// [`v1::ReportReply::wants_complete`] has not seen the node before: this counts as a failure.
    async fn report(&self, report: v1::NodeReport) -> Result<(), ReadError>;
}

/// Observations of all agents that have reported.
#[derive(Clone, Debug, Default)]
pub struct ClusterObservations {
    /// Replies of all servers, combined: one report per node, and one series per call.
    pub reply: v1::ObserveReply,
    /// Servers that did not reply, with the reason.
    pub unreachable: Vec<(String, String)>,
}

/// Observes the cluster. Only servers can; client agents forward requests to them.
#[async_trait]
pub trait ClusterObserver: Send + Sync + 'static {
    /// Collects observations through all servers. The first request makes agents report, so its result may be empty;
    /// repeat it after a second.
    async fn observe(&self, request: v1::ObserveRequest) -> ClusterObservations;

    /// Recent changes of the catalog, newest first.
    fn changes(&self, query: &ChangeQuery) -> ChangePage;
}

/// Selects changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangeQuery {
    /// Only changes with a higher catalog index.
    pub since: u64,
    /// Only this kind; `None`: all.
    pub kind: Option<ChangedKind>,
    /// Only records with this name, without regard to letter case; empty: all. Config entries are also found without
    /// their kind, such as `db` for `service-resolver/db`.
    pub name: String,
    pub limit: usize,
}

/// Recent changes.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ChangePage {
    /// Changes up to this catalog index are not known: the server has started or restored its state since.
    pub known_after: u64,
    /// Catalog index of the state.
    pub index: u64,
    /// Newest first.
    pub changes: Vec<Arc<CatalogChange>>,
}

/// The kind of record that was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangedKind {
    /// A config entry; `name` is `kind/name`.
    ConfigEntry,
    /// A service instance; `name` is that of the service.
    Service,
    /// The status of a check; `name` is that of the service, or of the node.
    Check,
    Node,
    /// Another server leads; `name` is that of the server.
    Leader,
    /// A token (by accessor id), policy, role, auth method, or binding rule (by id). Tokens of logins are left out.
    Acl,
    /// The certificate authority of the mesh; `name` is the id of its new root, or an identity that was cut off.
    Ca,
}

impl ChangedKind {
    pub const ALL: [Self; 7] = [
        Self::ConfigEntry,
        Self::Service,
        Self::Check,
        Self::Node,
        Self::Leader,
        Self::Acl,
        Self::Ca,
    ];

    /// The name in the HTTP API.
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
        }
    }
}

/// A change of the catalog.
#[derive(Clone, Debug, PartialEq)]
pub struct CatalogChange {
    pub index: u64,
    /// Cluster time, Unix time in milliseconds.
    pub at_millis: u64,
    pub kind: ChangedKind,
    /// See [`ChangedKind`].
    pub name: String,
    /// Node of a service, check or node; empty: none.
    pub node: String,
    /// It is about a check of a node, whose name [`Self::name`] is. A service may have the same name.
    pub is_node_check: bool,
    /// Accessor id of the token with which it was changed, for registrations usually that of the agent; empty: a
    /// server's own duty, or ACLs are disabled.
    pub accessor: String,
    /// One sentence about the difference, such as `db-2 on n7 is critical: connection refused`.
    pub summary: String,
    /// The record before the change as JSON; empty: there was none, or it is not shown.
    pub before: String,
    /// The record after the change as JSON; empty: there is none any more, or it is not shown.
    pub after: String,
}
