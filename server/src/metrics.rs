//! Metrics of the server role. Label values never come from user input.

pub(crate) mod limit_usage;

use std::sync::atomic::Ordering;
use std::time::Duration;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;
use weft_proto::v1;

use crate::canary_metrics::CanaryMetrics;
use crate::observation::ObservationMetrics;

/// Commands for which metrics are exported as 0 before the first write, as in Consul.
const PREREGISTERED_COMMANDS: [&str; 7] = [
    "deregister",
    "kv",
    "prepared_query",
    "register",
    "session_create",
    "session_destroy",
    "txn",
];

/// Histograms of the time until a write is applied, labeled by command.
struct WriteDurations(Family<CommandLabel, Histogram, fn() -> Histogram>);

fn durations() -> Histogram {
    Histogram::new(exponential_buckets(0.000_1, 2.0, 18))
}

impl Default for WriteDurations {
    fn default() -> Self {
        let family =
            Family::<CommandLabel, Histogram, fn() -> Histogram>::new_with_constructor(durations);
        for command in PREREGISTERED_COMMANDS {
            drop(family.get_or_create(&CommandLabel { command }));
        }
        Self(family)
    }
}

/// Metrics of the server role.
#[derive(Default)]
pub(crate) struct ServerMetrics {
    applied: Family<CommandLabel, Counter>,
    writes: WriteDurations,
    state_mismatch: Counter,
    pub(crate) catalog_rows: Family<TableLabel, Gauge>,
    pub(crate) disk_available_bytes: Gauge,
    pub(crate) disk_reserve_bytes: Gauge,
    pub(crate) cluster_version: Gauge,
    pub(crate) clock_wrong: Gauge,
    pub(crate) unfit_handovers: Counter,
    pub(crate) coordinates_refused: Counter,
    pub(crate) expired_keys: Counter,
    history_bytes: Family<TableLabel, Gauge>,
    pub(crate) subscribe: crate::subscribe::SubscribeMetrics,
    pub(crate) observation: ObservationMetrics,
    pub(crate) canary: CanaryMetrics,
    agent_connections: Gauge,
    agent_calls: Family<AgentCallLabel, Counter>,
    lease_reads: Family<LeaseReadLabel, Counter>,
    sidecar_leases: Family<SidecarLeaseLabel, Counter>,
}

/// Outcome of a read that tried to use the leader lease.
#[derive(Clone, Copy, Debug)]
pub(crate) enum LeaseReadOutcome {
    Answered,
    /// The lease had expired, so other servers had to confirm leadership.
    Expired,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct LeaseReadLabel {
    outcome: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct AgentCallLabel {
    kind: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct SidecarLeaseLabel {
    event: &'static str,
}

/// Guard that decrements the agent connection gauge on drop.
pub(crate) struct AgentConnection(Gauge);

impl Drop for AgentConnection {
    fn drop(&mut self) {
        self.0.dec();
    }
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct CommandLabel {
    command: &'static str,
}

/// Metric label for a catalog table.
#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub(crate) struct TableLabel {
    table: &'static str,
}

impl ServerMetrics {
    /// Adds all server metrics to `registry`.
    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register(
            "weft_catalog_applied",
            "Commands applied to the catalog",
            self.applied.clone(),
        );
        registry.register(
            "weft_catalog_write_duration_seconds",
            "Leader: from a write's arrival until it is applied, by command",
            self.writes.0.clone(),
        );
        registry.register(
            "weft_server_state_mismatch",
            "Replicas whose state differed from the others'",
            self.state_mismatch.clone(),
        );
        registry.register(
            "weft_server_cluster_version",
            "The version of the cluster, which rises when an upgrade is finalized",
            self.cluster_version.clone(),
        );
        registry.register(
            "weft_server_clock_wrong",
            "1 while this server's clock disagrees with the majority of the voters",
            self.clock_wrong.clone(),
        );
        registry.register(
            "weft_server_unfit_handovers",
            "Times that this server transferred leadership because of its disk or its clock",
            self.unfit_handovers.clone(),
        );
        registry.register(
            "weft_catalog_rows",
            "Rows in the catalog",
            self.catalog_rows.clone(),
        );
        registry.register(
            "weft_catalog_history_bytes",
            "Size of the history of keys and of config entries; at the limit, the oldest versions are discarded",
            self.history_bytes.clone(),
        );
        registry.register(
            "weft_catalog_expired_keys",
            "Leader: keys that were deleted because their TTL ended",
            self.expired_keys.clone(),
        );
        registry.register(
            "weft_server_coordinates_refused",
            "Network coordinates refused because too many waited to be written",
            self.coordinates_refused.clone(),
        );
        registry.register(
            "weft_server_agent_connections",
            "Open connections of client agents",
            self.agent_connections.clone(),
        );
        registry.register(
            "weft_server_agent_calls",
            "Calls of client agents, by kind: forwarded HTTP, or typed",
            self.agent_calls.clone(),
        );
        registry.register(
            "weft_server_sidecar_leases",
            "Leases of agentless sidecars, by event: acquired, released, expired",
            self.sidecar_leases.clone(),
        );
        registry.register(
            "weft_server_lease_reads",
            "Leader: default reads with performance.lease_reads, by outcome: answered, or expired (others had to confirm)",
            self.lease_reads.clone(),
        );
        registry.register(
            "weft_disk_available_bytes",
            "Free bytes under data_dir",
            self.disk_available_bytes.clone(),
        );
        registry.register(
            "weft_disk_reserve_bytes",
            "Writes are refused when fewer bytes are free under data_dir",
            self.disk_reserve_bytes.clone(),
        );
        self.subscribe.register(registry);
        self.observation.register(registry);
        self.canary.register(registry);
    }

    /// Counts a client agent's connection until the returned value is dropped.
    pub(crate) fn agent_connected(&self) -> AgentConnection {
        self.agent_connections.inc();
        AgentConnection(self.agent_connections.clone())
    }

    pub(crate) fn agent_call(&self, kind: &'static str) {
        self.agent_calls
            .get_or_create(&AgentCallLabel { kind })
            .inc();
    }

    pub(crate) fn sidecar_lease(&self, event: &'static str) {
        self.sidecar_leases
            .get_or_create(&SidecarLeaseLabel { event })
            .inc();
    }

    pub(crate) fn lease_read(&self, outcome: LeaseReadOutcome) {
        let outcome = match outcome {
            LeaseReadOutcome::Answered => "answered",
            LeaseReadOutcome::Expired => "expired",
        };
        self.lease_reads
            .get_or_create(&LeaseReadLabel { outcome })
            .inc();
    }

    pub(crate) fn state_mismatch(&self) {
        self.state_mismatch.inc();
    }

    #[cfg(test)]
    pub(crate) fn state_mismatches(&self) -> u64 {
        self.state_mismatch.get()
    }

    pub(crate) fn applied(&self, stamped: &v1::Stamped) {
        self.applied
            .get_or_create(&CommandLabel {
                command: command_name(stamped),
            })
            .inner()
            .fetch_add(1, Ordering::Relaxed);
    }

    /// Records the duration of a write that this server applied as leader.
    pub(crate) fn written(&self, command: &'static str, took: Duration) {
        self.writes
            .0
            .get_or_create(&CommandLabel { command })
            .observe(took.as_secs_f64());
    }

    /// Updates the sizes of the catalog's tables.
    pub(crate) fn rows(&self, counts: &weft_catalog::RowCounts) {
        let tables = [
            ("nodes", counts.nodes),
            ("services", counts.services),
            ("service_instances", counts.instances),
            ("checks", counts.checks),
            ("kv_entries", counts.kv_entries),
            ("kv_ttls", counts.kv_ttls),
            ("kv_versions", counts.kv_versions),
            ("config_versions", counts.config_versions),
            ("sessions", counts.sessions),
            ("config_entries", counts.config_entries),
            ("prepared_queries", counts.prepared_queries),
            ("namespaces", counts.namespaces),
            ("coordinates", counts.coordinates),
            ("peerings", counts.peerings),
            ("imported_instances", counts.imported_instances),
            ("tombstones", counts.tombstones),
        ];
        for (table, rows) in tables {
            self.table_rows(table, rows);
        }
        for (table, bytes) in [
            ("kv_versions", counts.kv_history_bytes),
            ("config_versions", counts.config_history_bytes),
        ] {
            self.history_bytes
                .get_or_create(&TableLabel { table })
                .set(i64::try_from(bytes).unwrap_or(i64::MAX));
        }
    }

    /// Updates the size of one table.
    pub(crate) fn table_rows(&self, table: &'static str, rows: usize) {
        self.catalog_rows
            .get_or_create(&TableLabel { table })
            .set(i64::try_from(rows).unwrap_or(i64::MAX));
    }
}

/// Returns the metric label for a command.
pub(crate) fn command_name(stamped: &v1::Stamped) -> &'static str {
    use v1::stamped::Command;
    match stamped.command {
        Some(Command::Register(_)) => "register",
        Some(Command::Deregister(_)) => "deregister",
        Some(Command::Kv(_)) => "kv",
        Some(Command::KvExpire(_)) => "kv_expire",
        Some(Command::SessionCreate(_)) => "session_create",
        Some(Command::SessionDestroy(_)) => "session_destroy",
        Some(Command::SessionRenew(_)) => "session_renew",
        Some(Command::SessionExpire(_)) => "session_expire",
        Some(Command::Txn(_)) => "txn",
        Some(Command::TombstoneReap(_)) => "tombstone_reap",
        Some(Command::ClusterVersion(_)) => "cluster_version",
        Some(
            Command::RestoreBegin(_)
            | Command::RestoreChunk(_)
            | Command::RestoreCommit(_)
            | Command::RestoreAbort(_),
        ) => "restore",
        Some(Command::LeaderStart(_)) => "leader_start",
        Some(Command::StateHash(_)) => "state_hash",
        Some(Command::ServerKey(_)) => "server_key",
        Some(Command::Autopilot(_)) => "autopilot",
        Some(Command::ConfigEntry(_) | Command::ConfigEntries(_) | Command::Intention(_)) => {
            "config_entry"
        }
        Some(Command::PreparedQuery(_)) => "prepared_query",
        Some(Command::Coordinates(_)) => "coordinates",
        Some(Command::JoinToken(_)) => "join_token",
        Some(Command::Machine(_)) => "machine",
        Some(Command::RevokeNode(_)) => "revoke_node",
        Some(Command::ClusterCa(_)) => "cluster_ca",
        Some(Command::Namespace(_)) => "namespace",
        Some(Command::Migration(_)) => "migration",
        Some(Command::MeshCa(_)) => "mesh_ca",
        Some(Command::Acl(_)) => "acl",
        Some(Command::Acme(_)) => "acme",
        Some(Command::Peering(_)) => "peering",
        None => "unknown",
    }
}
