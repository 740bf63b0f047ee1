//! Settings of the server role.

use std::sync::Arc;
use std::time::Duration;

use weft_catalog::intention::DefaultPolicy;
use weft_config::{RuntimeConfig, runtime};
use weft_server::subscribe::SubscribeLimits;
use weft_server::{BootstrapMode, RaftLogBackend, ServerConfig};

use super::acl::server_acl;

pub(crate) fn server_config(config: &RuntimeConfig, id: &str, seed: u64) -> ServerConfig {
    ServerConfig {
        node_name: config.node.name.clone(),
        node_id: id.to_owned(),
        datacenter: config.datacenter.clone(),
        primary_datacenter: primary_datacenter(config).map(str::to_owned),
        data_dir: config.data_dir.clone(),
        rpc_bind: config.network.rpc,
        rpc_advertise: config.network.advertise_rpc(),
        peering: config.network.peering.clone(),
        backend: match (config.data_dir.is_some(), config.raft.backend) {
            (false, _) => RaftLogBackend::Memory,
            (true, runtime::RaftLogstoreBackend::Wal) => RaftLogBackend::Wal,
            (true, runtime::RaftLogstoreBackend::Sled) => RaftLogBackend::Sled,
        },
        bootstrap: match config.bootstrap {
            runtime::BootstrapSetting::Join => BootstrapMode::Join,
            runtime::BootstrapSetting::SingleServer => BootstrapMode::Alone,
            runtime::BootstrapSetting::Expect(n) => BootstrapMode::Expect(n as usize),
        },
        // A running agent replaces this placeholder with the configured or discovered join addresses.
        join: Arc::default(),
        compare_states_interval: Duration::from_mins(1),
        raft_multiplier: config.raft.multiplier,
        snapshot_threshold: config.raft.snapshot_threshold,
        snapshot_interval: config.raft.snapshot_interval,
        trailing_logs: config.raft.trailing_logs,
        hold_timeout: config.raft.rpc_hold_timeout,
        lease_reads: config.raft.lease_reads,
        tombstone_ttl: Duration::from_mins(15),
        rpc_max_conns_per_client: rpc_max_conns(config),
        rpc_handshake_timeout: config.limits.rpc_handshake_timeout,
        views: served_views(config.views.server),
        stabilization: config.autopilot.server_stabilization_time,
        last_contact_threshold: config.autopilot.last_contact_threshold,
        max_trailing_logs: config.autopilot.max_trailing_logs,
        min_quorum: config.autopilot.min_quorum,
        wal_segment_bytes: config.raft.segment_size_bytes,
        cleanup_dead_servers: config.autopilot.cleanup_dead_servers,
        // Shorten the grace period if gossip is tuned for faster failure detection, because the operator then also
        // expects faster failover.
        failure_grace: weft_server::FAILURE_GRACE.min(
            config
                .gossip
                .probe_interval
                .saturating_mul(config.gossip.suspicion_mult.saturating_mul(2)),
        ),
        upgrade_finalize_after: config.autopilot.upgrade_finalize_after,
        awaits_restore: config.autopilot.await_restore,
        acl: server_acl(config),
        auto_encrypt: config.tls.auto_encrypt == weft_config::runtime::AutoEncryptRole::Server,
        intentions_allow_by_default: config.default_intention_policy == DefaultPolicy::Allow,
        seed,
    }
}

/// Returns the name of the primary datacenter, or `None` if this datacenter is the primary.
pub(crate) fn primary_datacenter(config: &RuntimeConfig) -> Option<&str> {
    let primary = config.primary_datacenter.as_str();
    (primary != config.datacenter).then_some(primary)
}

fn served_views(views: runtime::ServedViews) -> SubscribeLimits {
    SubscribeLimits {
        streams: views.agents,
        topics_per_stream: views.per_agent,
        topics: views.views,
        opens_per_second: views.streams_per_second,
        opens_burst: views.streams_burst,
    }
}

/// Returns the per-address connection limit of the server port. A configured value of 0 disables the limit.
pub(crate) fn rpc_max_conns(config: &RuntimeConfig) -> usize {
    match config.limits.rpc_max_conns_per_client {
        0 => usize::MAX,
        max => max,
    }
}
