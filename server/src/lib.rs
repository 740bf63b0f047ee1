//! The server role: Raft and the catalog combined, RPC between servers, and the leader's duties.
//!
//! Owns: the order write → log → apply → publish → notify, read consistency, cluster formation, session timers,
//! reconciliation of membership into the catalog, snapshot archives.
//! Never: parses user input, answers HTTP or DNS, or judges a service's health.
//!
//! Modules import only those above them in this list:
//! * `observation`, `changes`: what agents report for people who look at the cluster, and recent changes of the catalog
//! * `published`, `token_permissions`, `subscribe`: the newest state for readers, what tokens allow in it, and its
//!   streams to client agents
//! * `fsm`, `cluster_time`: the replicated state machine, and the time that its entries carry
//! * `transport`, `forward`: the server port, and calls to other servers
//! * `command_kinds`: which commands get special treatment
//! * `server_core`, `writes`, `reads`: what all parts share, and linearizable access to the state
//! * `access`, `membership`, `ca`, `snapshot`, `coordinates`, `observation_rounds`, `peering`: parts that have their own
//!   state or task
//! * `leader`, `operator`: the leader's duties, and operators' requests
//! * `agents`, `enrolment`, `rpc`: services on the server port
//! * `simulation`: the replicated state alone, for the simulator
//! * `server`, `start`: the public handle, and how it comes up; `primary_follower`: its part for secondary datacenters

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
