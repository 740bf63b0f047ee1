//! The agent's role in the cluster, which is either server or client.
//!
//! Gives the other components a common interface to both roles. It does not start any components.

use std::sync::Arc;

use prometheus_client::registry::Registry;
use weft_acl::{AccessControl, TokenSlot};
use weft_client::ServerClient;
use weft_client::views::CatalogViews;
use weft_cluster::CatalogView;
use weft_cluster::{
    Backend, ClusterObserver, ClusterOperator, ObservationSink, PeeringOperator, RequestRelay,
    TokenDirectory,
};
use weft_gossip::Gossip;
use weft_http::InProcessApi;
use weft_proto::clock::Clock;
use weft_server::Server;

use super::client_role::{ClientBackend, ClientObservations, ClientRole};
use super::server_backend;
use super::server_discovery;
use crate::enrolment::EnrolmentService;

/// Whether this agent runs a server or forwards to servers.
#[derive(Clone)]
pub(crate) enum AgentRole {
    /// Server agent, which replicates the cluster state.
    Server(Server, Arc<EnrolmentService>),
    /// Client agent, which forwards requests to the servers.
    Client(ClientRole),
}

/// The role's implementations of the agent's backend traits.
pub(crate) struct AgentBackends {
    pub(crate) backend: Arc<dyn Backend>,
    pub(crate) operator: Arc<dyn ClusterOperator>,
    pub(crate) view: Arc<dyn CatalogView>,
    /// Resolves tokens to their permissions.
    pub(crate) tokens: Arc<dyn TokenDirectory>,
    /// Forwards requests to the servers. Set only on client agents.
    pub(crate) relay: Option<Arc<dyn RequestRelay>>,
    /// Cached catalog views; set on client agents only.
    pub(crate) views: Option<CatalogViews>,
    /// Receives the observations of this node.
    pub(crate) observations: Arc<dyn ObservationSink>,
    /// Collects observations from the whole cluster. Set only on servers.
    pub(crate) observer: Option<Arc<dyn ClusterObserver>>,
    /// Manages peerings with other clusters. Set only on servers.
    pub(crate) peerings: Option<Arc<dyn PeeringOperator>>,
}

impl AgentRole {
    /// Builds the backends for this role. `node` is this node's name, and `acl_enabled` is reported in the agent's
    /// statistics.
    pub(crate) fn backends(
        &self,
        node: &str,
        acl_enabled: bool,
        views: impl FnOnce() -> CatalogViews,
    ) -> AgentBackends {
        match self {
            Self::Server(server, enrolment) => {
                let local = Arc::new(server_backend::ServerBackend {
                    server: server.clone(),
                    enrolment: enrolment.clone(),
                    acl_enabled,
                });
                AgentBackends {
                    backend: local.clone(),
                    operator: local.clone(),
                    tokens: local.clone(),
                    observations: local.clone(),
                    observer: Some(local.clone()),
                    peerings: Some(server.peerings()),
                    view: local,
                    relay: None,
                    views: None,
                }
            }
            Self::Client(role) => {
                let views = views();
                let remote = Arc::new(ClientBackend {
                    views: views.clone(),
                    client: role.client.clone(),
                    node: node.to_owned(),
                    acl_enabled,
                });

                let observations = ClientObservations::new(role.client.clone(), views.clone());
                AgentBackends {
                    backend: remote.clone(),
                    operator: remote.clone(),
                    tokens: remote,
                    view: Arc::new(views.clone()),
                    relay: Some(Arc::new(role.client.clone())),
                    views: Some(views),
                    observations: Arc::new(observations),
                    observer: None,
                    peerings: None,
                }
            }
        }
    }

    /// Returns the server, or `None` on a client agent.
    pub(crate) fn server(&self) -> Option<&Server> {
        match self {
            Self::Server(server, _) => Some(server),
            Self::Client(_) => None,
        }
    }

    /// Returns the clock to use for decisions that affect other nodes or clients, such as token expiry. See
    /// [`Server::clock`].
    pub(crate) fn clock(&self, own: &Arc<dyn Clock>) -> Arc<dyn Clock> {
        self.server().map_or_else(|| own.clone(), Server::clock)
    }

    /// Forces subsequent requests to servers to use new connections.
    pub(crate) fn reconnect(&self) {
        match self {
            Self::Server(server, _) => server.reconnect(),
            Self::Client(role) => role.client.reconnect(),
        }
    }

    /// Returns the client used to reach the servers, or `None` on a server.
    pub(crate) fn client(&self) -> Option<&ServerClient> {
        match self {
            Self::Server(..) => None,
            Self::Client(role) => Some(&role.client),
        }
    }

    /// Sets the per-address connection limit of the server port. Applies only to new connections.
    pub(crate) fn set_rpc_max_conns(&self, per_client: usize) {
        if let Self::Server(server, _) = self {
            server.set_max_conns_per_client(per_client);
        }
    }

    /// Returns a one-line description of the role, including the current leader or the server in use.
    pub(crate) fn summary(&self, gossip: &Gossip, datacenter: &str) -> String {
        let name_of = |address: String| {
            let named = server_discovery::live_servers(gossip, datacenter, |member, at| {
                (at.to_string() == address).then(|| member.name.clone())
            });
            named.into_iter().flatten().next().unwrap_or(address)
        };
        match self {
            Self::Server(server, _) => {
                if server.watch_status().borrow().role == weft_raft::RaftRole::Leader {
                    return format!("server, leads {datacenter}");
                }
                server.leader_address().map_or_else(
                    || format!("server of {datacenter}, no leader known"),
                    |leader| format!("server, follows {} in {datacenter}", name_of(leader)),
                )
            }
            Self::Client(role) => role.client.current_server().map_or_else(
                || format!("client agent of {datacenter}, no server known"),
                |server| format!("client agent of {datacenter}, uses server {}", server.name),
            ),
        }
    }

    /// Attaches the gossip pool, which a server uses to form its cluster and a client agent uses to discover servers.
    pub(crate) fn attach_gossip(&self, gossip: &Arc<Gossip>, datacenter: &str) {
        match self {
            Self::Server(server, enrolment) => {
                enrolment.attach_gossip(gossip.clone());
                server.attach_enrolment(enrolment.clone());
                server.attach_gossip(gossip.clone());
            }
            Self::Client(role) => role.attach_gossip(gossip, datacenter),
        }
    }

    /// Attaches this agent's access control. A client agent uses the agent token to read its own catalog rows and
    /// views. A server records which agents rely on the default ACL policy.
    pub(crate) fn attach_access(&self, access: &AccessControl) {
        let access = access.clone();
        match self {
            Self::Client(role) => {
                // This method is called only once during startup, so `set` cannot fail.
                let _ = role.access.set(access.clone());
                let token = move || access.token(TokenSlot::Agent);
                role.client.set_agent_token(Arc::new(token));
            }
            Self::Server(server, _) => server.attach_default_report(move |used| {
                let resource = used.resource;
                let name = used.name.as_bytes();
                access.note_default(used.authorizer, resource, name, used.access, used.source);
            }),
        }
    }

    /// Attaches the HTTP API that handles forwarded requests on a server.
    pub(crate) fn attach_api(&self, inside: InProcessApi) {
        if let Self::Server(server, _) = self {
            server.attach_api(Arc::new(server_backend::ForwardedApi(inside)));
        }
    }

    pub(crate) fn register_metrics(&self, registry: &mut Registry) {
        match self {
            Self::Server(server, enrolment) => {
                server.register_metrics(registry);
                enrolment.register_metrics(registry);
                server_backend::register_refusals(registry, enrolment.gossip());
            }
            Self::Client(role) => {
                role.client.register_metrics(registry);
                server_backend::register_refusals(registry, role.gossip());
            }
        }
    }

    /// Waits for a fatal error in the role that requires the process to exit, and returns its reason.
    pub(crate) async fn failed(&self) -> String {
        let server = match self {
            Self::Server(server, _) => server,
            Self::Client(role) => return role.revoked().await,
        };
        let mut status = server.watch_status();
        tokio::select! {
            failed = status.wait_for(|status| status.fatal.is_some()) => match failed {
                Ok(status) => status.fatal.clone().unwrap_or_default(),
                Err(_) => "Raft has stopped".into(),
            },
            why = server.wait_for_failure() => why,
        }
    }

    /// Leaves the Raft cluster permanently. This is a no-op on a client agent, which is not a Raft member.
    pub(crate) async fn leave(&self) -> Result<(), String> {
        match self {
            Self::Server(server, _) => server.leave().await.map_err(|cause| cause.to_string()),
            Self::Client(_) => Ok(()),
        }
    }

    pub(crate) async fn shutdown(&self) {
        if let Self::Server(server, _) = self {
            server.shutdown().await;
        }
    }

    /// Returns the server's Raft ID, or `None` on a client agent.
    pub(crate) fn raft_id(&self) -> Option<String> {
        match self {
            Self::Server(server, _) => Some(server.raft_id().to_string()),
            Self::Client(_) => None,
        }
    }
}
