//! The server role, which combines Raft with the catalog and provides server-to-server RPC and the leader's background
//! tasks.
//!
//! This crate implements the write path (write → log → apply → publish → notify), read consistency, cluster formation,
//! session timers, reconciliation of gossip membership into the catalog, and snapshot archives. It does not parse user
//! input, serve HTTP or DNS, or run health checks.
//!
//! The modules form layers. A module imports only modules from its own layer or from layers listed above it:
//! * `error`, `time`, `command_kinds`, `check_limits`, `disk_reserve`, `canary_metrics`, `sidecar_protocol`: errors,
//!   clocks, and checks, metrics and messages that need no other module
//! * `observation`, `changes`: diagnostic reports from agents, and the history of catalog changes
//! * `state_machine::published`, `token_permissions`, `read_index_rounds`, `subscribe`: the latest state for readers,
//!   token permissions, batched ReadIndex requests, and state streams to client agents
//! * `config`, `data_dir`, `metrics`: settings, the layout of the data directory, and metrics
//! * the rest of `state_machine`: applying the log to the catalog, and restoring snapshots
//! * `transport`, `enrolment`, `forward`, `write_batches`: the server port, and RPCs to other servers
//! * `server_core`, `reads`, `writes`: shared server state, and linearizable reads and writes
//! * `membership`, `member_calls`, `ca`, `peering`, `snapshot`, `coordinates`, `observation_rounds`, `sealed_secrets`,
//!   `token_secrets`, `upgrade`: components that build on the shared server state
//! * `leader`, `operator`, `access`: leader tasks, operator requests, and access control for agents
//! * `agents`, `rpc`: services for client agents and for other servers
//! * `recover`, `simulation`: offline recovery after quorum loss, and the standalone state for the simulator
//! * `server`, `start`, `primary_follower`: the public handle, its startup, and its methods for secondary datacenters
//!
//! # Consistent reads
//!
//! Unless a request allows stale results, or a leader with `performance.lease_reads` holds a valid lease,
//! `ServerCore::barrier` first brings the local state up to date. On a follower, `ReadIndexRounds` sends one request to
//! the leader for all waiting reads. The leader confirms its leadership with a quorum, and the follower applies the log
//! up to the index in the reply. The request contains the follower's own vote, which completes a quorum among three
//! servers. In a larger cluster, the leader also collects other votes (`FollowerVotes`). If no leader is reachable
//! within `performance.rpc_hold_timeout`, the read fails with `ReadError::NoLeader`.
//!
//! # Entry points
//!
//! * Servers that join or return: `Membership`. `decide_admission` rejects a server with another cluster's data, and
//!   `leader::autopilot` promotes learners to voters.
//! * Client agents: `AgentAdmission` checks that an agent belongs to this cluster, `AgentAccess` authorizes its
//!   registrations, and `permitted_schema` limits its views.
//! * Agentless sidecars: `AgentlessConnection` restricts their requests and grants their leases, and `leader::sidecars`
//!   removes the nodes and tokens of expired leases (ADR 77).
//! * Failed members: `leader::reconcile` writes the `serfHealth` check once `FailureGrace` allows the write.
//! * Sessions: `ClusterTime` is the clock for TTLs and lock-delays, and `leader::sessions` invalidates expired
//!   sessions.
//! * A leader with a wrong clock, a full disk or no quorum: `AgreedClock`, `leader::fitness` and `QuorumHistory` (ADR
//!   59).
//! * Leaf certificates: `CertificateAuthority` signs them. `leader::revocations` derives the cut-off times before which
//!   a service's certificates are rejected (ADR 70).
//! * Secrets in config entries: `ServerCore::seal_keys` encrypts them before they are proposed.
//! * Peering: `ServerPeerings` creates and redeems tokens, and `PeerSession` runs either end of the connection.
//!   `PeerExports` finds the data that the peer lacks, and `PeerImports` writes the data that arrives.
//! * Observations: `ObservationStore` keeps the agents' reports, and `ObservationRounds` collects them from all
//!   servers.
//! * Archives: `snapshot::save` and `snapshot::restore`.

#![forbid(unsafe_code)]

mod access;
mod agents;
mod ca;
mod canary_metrics;
mod changes;
mod check_limits;
mod command_kinds;
mod config;
mod coordinates;
mod data_dir;
mod disk_reserve;
mod enrolment;
mod error;
mod forward;
mod leader;
mod member_calls;
mod membership;
mod metrics;
mod observation;
mod observation_rounds;
mod operator;
mod peering;
mod primary_follower;
mod read_index_rounds;
mod reads;
pub mod recover;
mod rpc;
mod sealed_secrets;
mod server;
mod server_core;
pub mod sidecar_protocol;
pub mod simulation;
mod snapshot;
mod start;
mod state_machine;
pub mod subscribe;
#[cfg(test)]
mod test_servers;
mod time;
mod token_permissions;
mod token_secrets;
mod transport;
mod upgrade;
mod write_batches;
mod writes;

pub use agents::AgentApi;
pub use ca::{CaSettingsError, IntermediateRequest, check_ca_settings};
pub use config::{BootstrapMode, FAILURE_GRACE, RaftLogBackend, ServerAclConfig, ServerConfig};
pub use enrolment::EnrolmentHandler;
pub use error::{ReadFailure, ServerError, WriteFailure};
pub use leader::AcmeTransport;
pub use peering::EnvoyConnections;
#[cfg(any(test, fuzzing))]
pub use peering::fuzz_checks;
pub use read_index_rounds::LeaderContactInfo;
pub use server::Server;
pub use snapshot::{
    ArchiveError, ArchiveMeta, KEY_GROUPS_MAX, KeyGrouping, OTHER_KEYS, RecordStats, SnapshotStats,
    collect_snapshot_stats, inspect as inspect_archive, scratch_file, verify_restorable,
};
pub use state_machine::published::PublishedState;
pub use token_permissions::DefaultPermission;
pub use transport::{AGENT_TOKEN_REASON, AgentCredential, REVOKED_REASON, WRONG_NODE_REASON};
pub use transport::{
    AcceptedTls, DatacenterServers, MovableSocket, RpcTls, ServerPortConnection, ServerTransport,
};
pub use upgrade::UPGRADED_AT_FILE;
pub use writes::RIGHTS_OUTDATED;
