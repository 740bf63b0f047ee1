//! The agent's role in the cluster: a server, or a client of the servers.
//!
//! Owns: what the other components need from either role.
//! Never: starts components.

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
    /// Replicates the state.
    Server(Server, Arc<EnrolmentService>),
    /// Client agent: forwards to the servers.
    Client(ClientRole),
}

/// The role's implementations of the agent's backend traits.
pub(crate) struct AgentBackends {
    pub(crate) backend: Arc<dyn Backend>,
    pub(crate) operator: Arc<dyn ClusterOperator>,
    pub(crate) view: Arc<dyn CatalogView>,
    /// Finds the permissions of tokens.
    pub(crate) tokens: Arc<dyn TokenDirectory>,
    /// Forwards calls to servers; set on client agents only.
    pub(crate) relay: Option<Arc<dyn RequestRelay>>,
    /// Cached catalog views; set on client agents only.
    pub(crate) views: Option<CatalogViews>,
    /// Receives the observations of this node.
    pub(crate) observations: Arc<dyn ObservationSink>,
    /// Observes the cluster; set on servers only.
    pub(crate) observer: Option<Arc<dyn ClusterObserver>>,
    /// Connects the cluster to others; set on servers only.
    pub(crate) peerings: Option<Arc<dyn PeeringOperator>>,
}

impl AgentRole {
    /// `node`: name of this node. `acl_enabled`: for the agent's statistics.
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

    /// The server role, if this is a server.
    pub(crate) fn server(&self) -> Option<&Server> {
        match self {
            Self::Server(server, _) => Some(server),
            Self::Client(_) => None,
        }
    }

    /// The clock for decisions about others, such as whether a token has expired: see [`Server::clock`].
    pub(crate) fn clock(&self, own: &Arc<dyn Clock>) -> Arc<dyn Clock> {
        self.server().map_or_else(|| own.clone(), Server::clock)
    }

    /// Makes later calls to servers use new connections.
    pub(crate) fn reconnect(&self) {
        match self {
            Self::Server(server, _) => server.reconnect(),
            Self::Client(role) => role.client.reconnect(),
        }
    }

    /// The client role, if this is a client agent.
    pub(crate) fn client(&self) -> Option<&ServerClient> {
        match self {
            Self::Server(..) => None,
            Self::Client(role) => Some(&role.client),
        }
    }

    /// Changes the maximum number of connections to the server port per address, for new connections.
    pub(crate) fn set_rpc_max_conns(&self, per_client: usize) {
        if let Self::Server(server, _) = self {
            server.set_max_conns_per_client(per_client);
        }
    }

    /// One line about the role and its leader or server.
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

    /// Sets the gossip pool: a server forms its cluster, a client finds servers.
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

    /// Sets the access control of this agent. A client agent reads its own rows and views with the agent's token; a
    /// server adds the agents that depend on the default policy to the report.
    pub(crate) fn attach_access(&self, access: &AccessControl) {
        let access = access.clone();
        match self {
            Self::Client(role) => {
                // Called once, right after the start.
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

    /// Sets the HTTP API that answers forwarded calls on a server.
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

    /// Resolves with the reason when the role has failed and the process must end.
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

    /// Leaves the Raft cluster permanently. A client agent is only a member of the gossip pool.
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

    /// The Raft id of a server.
    pub(crate) fn raft_id(&self) -> Option<String> {
        match self {
            Self::Server(server, _) => Some(server.raft_id().to_string()),
            Self::Client(_) => None,
        }
    }
}
