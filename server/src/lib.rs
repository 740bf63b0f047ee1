//! The server role, which combines Raft with the catalog and provides server-to-server RPC and the leader's background
//! tasks.
//!
//! This crate implements the write path (write → log → apply → publish → notify), read consistency, cluster formation,
//! session timers, reconciliation of gossip membership into the catalog, and snapshot archives. It does not parse user
//! input, serve HTTP or DNS, or run health checks.
//!
//! Each module imports only modules listed above it:
//! * `observation`, `changes`: diagnostic reports from agents, and the history of catalog changes
//! * `published`, `token_permissions`, `subscribe`: the latest state for readers, token permissions, and state streams
//!   to client agents
//! * `fsm`, `cluster_time`: the replicated state machine, and the timestamps of its entries
//! * `transport`, `forward`: the server port, and RPCs to other servers
//! * `command_kinds`: classification of commands that need special treatment
//! * `server_core`, `writes`, `reads`: shared server state, and linearizable reads and writes
//! * `access`, `membership`, `ca`, `snapshot`, `coordinates`, `observation_rounds`, `peering`: components with their
//!   own state or task
//! * `leader`, `operator`: leader tasks, and operator requests
//! * `agents`, `enrolment`, `rpc`: services on the server port
//! * `simulation`: the standalone replicated state, for the simulator
//! * `server`, `start`, `primary_follower`: the public handle, its startup, and its methods for secondary datacenters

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
