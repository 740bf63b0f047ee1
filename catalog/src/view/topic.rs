//! The topics for which agents can request views.
//!
//! Defines [`ViewTopic`], its protobuf encoding, and the reads that each topic supports. Rows are collected in the
//! `slice` module.

use std::net::IpAddr;
use std::sync::Arc;

use weft_proto::v1;
use weft_proto::v1::ViewTopicKind as Wire;

use crate::config_entry::Kind;
use crate::keys::{self, FoldedName};
use crate::prepared_query::{TemplateRegexCache, render, service_key};
use crate::state::CatalogState;
use crate::topics::{ReadTrace, TableTopic, TopicSet, WatchTopic};

/// Maximum length of a name in a topic. Names in the catalog never exceed this length.
pub const TOPIC_NAME_BYTES_MAX: usize = 1_024;

/// Identifies the data that a view contains. Names must be case-folded, so use the constructor functions.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ViewTopic {
    /// The instances of a service, their nodes and checks.
    Service(FoldedName),
    /// The instances that accept mesh traffic for a service, and the service's regular instances.
    Connect(FoldedName),
    /// The ingress gateway instances for a service, and the service's regular instances.
    Ingress(FoldedName),
    /// A node, its services and its checks.
    Node(FoldedName),
    /// All service instances and their nodes, without checks.
    Services,
    Nodes,
    /// The nodes and service instances registered with the given IP address.
    Address(IpAddr),
    /// The prepared query that matches a name, and the instances of the service that it queries.
    Query(FoldedName),
    /// A config entry, by kind and name.
    ConfigEntry(FoldedName, FoldedName),
    /// All config entries of a kind.
    ConfigKind(FoldedName),
    /// The network coordinates of all nodes.
    Coordinates,
    /// Roots and settings of the mesh's CA, without private keys.
    MeshCa,
    /// The services that represent hosts outside the mesh, and their virtual IPs.
    Destinations,
    /// A topic evaluated against the data imported from a peer.
    Peer(FoldedName, Box<Self>),
    /// All peered clusters, without secrets.
    Peerings,
}

impl ViewTopic {
    /// Returns the topic for a service's instances and their health.
    #[must_use]
    pub fn service(name: &str) -> Self {
        Self::Service(keys::name(name))
    }

    /// Returns the topic for the instances that accept mesh traffic for a service.
    #[must_use]
    pub fn connect(service: &str) -> Self {
        Self::Connect(keys::name(service))
    }

    /// Returns the topic for a service's ingress gateways.
    #[must_use]
    pub fn ingress(service: &str) -> Self {
        Self::Ingress(keys::name(service))
    }

    /// Returns the topic for a node with its services and checks.
    #[must_use]
    pub fn node(name: &str) -> Self {
        Self::Node(keys::name(name))
    }

    /// Returns the topic for all data needed to execute the prepared query `name`.
    #[must_use]
    pub fn query(name: &str) -> Self {
        Self::Query(keys::name(name))
    }

    /// Returns the topic for a single config entry.
    #[must_use]
    pub fn config_entry(kind: Kind, name: &str) -> Self {
        Self::ConfigEntry(kind.as_str().into(), keys::name(name))
    }

    /// Returns the topic for all config entries of a kind.
    #[must_use]
    pub fn config_kind(kind: Kind) -> Self {
        Self::ConfigKind(kind.as_str().into())
    }

    /// Returns a topic that evaluates `inner` against the data imported from `peer`. `inner` must be [`Self::Service`],
    /// [`Self::Connect`], [`Self::Services`], [`Self::Node`], [`Self::ConfigEntry`] or [`Self::ConfigKind`].
    #[must_use]
    pub fn of_peer(peer: &str, inner: Self) -> Self {
        Self::Peer(keys::name(peer), Box::new(inner))
    }

    /// Returns `true` if this kind of topic is supported for data imported from a peer.
    const fn is_imported(&self) -> bool {
        matches!(
            self,
            Self::Service(_)
                | Self::Connect(_)
                | Self::Services
                | Self::Node(_)
                | Self::ConfigEntry(..)
                | Self::ConfigKind(_)
        )
    }

    /// Returns a short name for the topic's kind, for use as a label.
    #[must_use]
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Service(_) => "service",
            Self::Connect(_) => "connect",
            Self::Ingress(_) => "ingress",
            Self::Node(_) => "node",
            Self::Services => "services",
            Self::Nodes => "nodes",
            Self::Address(_) => "address",
            Self::Query(_) => "query",
            Self::ConfigEntry(..) => "config_entry",
            Self::ConfigKind(_) => "config_kind",
            Self::Coordinates => "coordinates",
            Self::MeshCa => "mesh_ca",
            Self::Destinations => "destinations",
            Self::Peer(..) => "peer",
            Self::Peerings => "peerings",
        }
    }

    /// Converts the topic to its protobuf representation.
    #[must_use]
    pub fn to_wire(&self) -> v1::ViewTopic {
        let (kind, name, of) = match self {
            Self::Service(name) => (Wire::Service, name.to_string(), ""),
            Self::Connect(name) => (Wire::Connect, name.to_string(), ""),
            Self::Ingress(name) => (Wire::Ingress, name.to_string(), ""),
            Self::Node(name) => (Wire::Node, name.to_string(), ""),
            Self::Services => (Wire::Services, String::new(), ""),
            Self::Nodes => (Wire::Nodes, String::new(), ""),
            Self::Address(ip) => (Wire::Address, ip.to_string(), ""),
            Self::Query(name) => (Wire::Query, name.to_string(), ""),
            Self::ConfigEntry(kind, name) => (Wire::ConfigEntry, name.to_string(), &**kind),
            Self::ConfigKind(kind) => (Wire::ConfigKind, String::new(), &**kind),
            Self::Coordinates => (Wire::Coordinates, String::new(), ""),
            Self::MeshCa => (Wire::MeshCa, String::new(), ""),
            Self::Destinations => (Wire::Destinations, String::new(), ""),
            Self::Peer(peer, _) => (Wire::Peer, peer.to_string(), ""),
            Self::Peerings => (Wire::Peerings, String::new(), ""),
        };
        let inner = match self {
            Self::Peer(_, inner) => Some(Box::new(inner.to_wire())),
            _ => None,
        };
        v1::ViewTopic {
            kind: kind.into(),
            name,
            of: of.to_owned(),
            inner,
        }
    }

    /// Parses a topic produced by [`Self::to_wire`]. Returns `None` if the topic is invalid or was added in a newer
    /// version.
    #[must_use]
    pub fn from_wire(wire: &v1::ViewTopic) -> Option<Self> {
        if wire.name.len() > TOPIC_NAME_BYTES_MAX {
            return None;
        }
        let name = || keys::name(&wire.name);
        let kind = || Kind::parse(&wire.of).ok();
        Some(match wire.kind() {
            Wire::Unspecified => return None,
            Wire::Service => Self::Service(name()),
            Wire::Connect => Self::Connect(name()),
            Wire::Ingress => Self::Ingress(name()),
            Wire::Node => Self::Node(name()),
            Wire::Services => Self::Services,
            Wire::Nodes => Self::Nodes,
            Wire::Address => Self::Address(wire.name.parse().ok()?),
            Wire::Query => Self::Query(name()),
            Wire::ConfigEntry => Self::config_entry(kind()?, &wire.name),
            Wire::ConfigKind => Self::config_kind(kind()?),
            Wire::Coordinates => Self::Coordinates,
            Wire::MeshCa => Self::MeshCa,
            Wire::Destinations => Self::Destinations,
            Wire::Peer => {
                let inner = Self::from_wire(wire.inner.as_deref()?)?;
                if !inner.is_imported() {
                    return None;
                }
                Self::of_peer(&wire.name, inner)
            }
            Wire::Peerings => Self::Peerings,
        })
    }

    /// Runs the reads that the view supports, and returns the topics that they depend on.
    pub(super) fn topics(
        &self,
        state: &CatalogState,
        expressions: &TemplateRegexCache,
    ) -> TopicSet {
        let trace = ReadTrace::on();
        let read = state.read(&trace);
        match self {
            Self::Service(name) => _ = read.service_index(name),
            Self::Connect(name) => {
                drop(read.connect_instance_set(name));
                _ = read.service_index(name);
            }
            Self::Ingress(name) => {
                drop(read.ingress_instances(name));
                _ = read.service_index(name);
            }
            Self::Node(name) => drop(read.node(name)),
            // Service listings return the indexes of both the services and nodes tables.
            Self::Services => {
                trace.note_table(TableTopic::Services);
                trace.note_table(TableTopic::Nodes);
            }
            Self::Nodes => trace.note_table(TableTopic::Nodes),
            Self::Address(ip) => {
                drop(read.nodes_by_address(*ip));
                drop(read.services_by_address(*ip));
                drop(read.virtual_service(*ip));
            }
            Self::Query(name) => {
                trace.note_table(TableTopic::PreparedQueries);
                let query = read.find_prepared_query(name);
                // Ignore rendering errors, because the agent will fail to render the query in the same way.
                let query = query.and_then(|query| render(query, name, expressions).ok());
                match query {
                    Some(query) if query.connect => {
                        drop(read.connect_instance_set(service_key(&query)))
                    }
                    Some(query) => _ = read.service_index(service_key(&query)),
                    None => {}
                }
            }
            Self::ConfigEntry(kind, name) => {
                if let Ok(kind) = Kind::parse(kind) {
                    drop(read.config_entry(kind, name));
                }
            }
            Self::ConfigKind(kind) => trace.note(|| WatchTopic::ConfigKind(kind.clone())),
            Self::Coordinates => trace.note_table(TableTopic::Coordinates),
            Self::MeshCa => drop(read.mesh_ca()),
            Self::Destinations => drop(read.destinations()),
            Self::Peer(peer, inner) => return inner.topics(&state.imported(peer), expressions),
            Self::Peerings => trace.note_table(TableTopic::Peerings),
        }
        trace.into_topics()
    }
}

impl CatalogState {
    /// Returns the state to run a topic's reads against: the peer's imported data for [`ViewTopic::Peer`], and `self`
    /// for all other topics. Servers use this in place of the views that client agents hold.
    #[must_use]
    pub fn for_topic(self: &Arc<Self>, topic: &ViewTopic) -> Arc<Self> {
        match topic {
            ViewTopic::Peer(peer, _) => self.imported(peer),
            _ => self.clone(),
        }
    }
}
