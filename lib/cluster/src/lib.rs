//! The interfaces through which the agent accesses the cluster.
//!
//! Defines the traits ([`Backend`], [`CatalogView`], [`DatacenterDirectory`], [`RequestRelay`], [`ClusterOperator`],
//! [`PoolMembership`], [`TokenDirectory`], [`AuditSink`], [`ClusterObserver`], [`ObservationSink`],
//! [`PeeringOperator`]) and their errors. Also contains logic that must be identical on servers and agents, such as the
//! permissions required for a registration and the header encoding of forwarded reads.
//!
//! The traits are implemented elsewhere. The agent wires them to the in-process server role or, on a client agent, to
//! the client role and its connection pool.

mod audit;
mod backend;
mod catalog_view;
mod cluster_ca;
pub mod distance;
mod limit;
pub mod member_tags;
mod membership;
mod observer;
mod operator;
mod peering;
pub mod query_failover;
pub mod query_merge;
mod registration_rights;
mod relay;
pub mod sidecar_node;
mod token_directory;

pub use audit::{AuditEvent, AuditSink};
pub use backend::{
    Backend, NodeFollowGuard, ReadConsistency, ReadError, StateFreshness, WriteError,
};
pub use catalog_view::{CatalogView, CatalogViewState, DatacenterDirectory};
pub use cluster_ca::{ClusterCaChange, ClusterCaStatus, ClusterRoot};
pub use limit::{CapacityLimit, LimitUsage};
pub use membership::{
    KeyringAction, KeyringReport, MemberDiagnosis, PoolMember, PoolMembership, SerfMemberStatus,
    UserEventError,
};
pub use observer::{
    CatalogChange, ChangePage, ChangeQuery, ChangedKind, ClusterObservations, ClusterObserver,
    ObservationDemands, ObservationSink,
};
pub use operator::{
    ClusterOperator, JoinTicket, OperatorError, SnapshotSource, SnapshotStream, UpgradeStatus,
};
pub use peering::{
    PeeringError, PeeringEstablishRequest, PeeringFinding, PeeringOperator, PeeringStreamStatus,
    PeeringTokenRequest,
};
pub use registration_rights::{CatalogRight, deregistration_rights, registration_rights};
pub use relay::{
    CLIENT_HEADER, NODE_HEADER, RelayBody, RelayCall, RelayError, RelayTimeout, RelayedBody,
    RequestRelay, SHARED_WRITES_METADATA, decode_headers, encode_headers,
};
pub use token_directory::{AGENT_TOKEN_UNKNOWN, TokenDirectory, permission_denied_text};
