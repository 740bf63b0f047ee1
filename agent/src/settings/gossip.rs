//! Gossip settings.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use weft_config::RuntimeConfig;
use weft_config::runtime::RuntimeGossipConfig;
use weft_gossip::{GossipCoreConfig, GossipDriverConfig, GossipKeyring, KeyringKey, LanTiming};
use weft_identity::SealingKey;

use super::sealing::KeyringSealing;
use crate::node;

/// Name used for the WAN pool in place of a datacenter name. It cannot collide with a datacenter, because datacenter
/// names are lowercase.
const WAN_POOL: &str = "WAN";

/// Interval between full state syncs in the WAN pool, matching Consul.
const WAN_SYNC_INTERVAL: Duration = Duration::from_secs(60);

/// Builds the configuration of the LAN gossip pool.
pub(crate) fn gossip_config(
    config: &RuntimeConfig,
    id: &str,
    raft_id: Option<&str>,
    sealing: &SealingKey,
) -> anyhow::Result<GossipDriverConfig> {
    let mut core = lan_defaults(config, id);
    core.timing = timing(&config.gossip);
    core.tags = node::tags(config, id, raft_id);
    let mut gossip = GossipDriverConfig::new(core, config.network.serf_lan);
    gossip.rejoin_after_leave = config.join.rejoin_after_leave;
    complete(gossip, config, &config.gossip, "local", sealing)
}

/// Returns the maximum number of members in the LAN pool.
pub(crate) fn members_max(config: &RuntimeConfig) -> usize {
    lan_defaults(config, "").members_max
}

fn lan_defaults(config: &RuntimeConfig, id: &str) -> GossipCoreConfig {
    GossipCoreConfig::new(
        &config.node.name,
        id,
        &config.datacenter,
        config.network.advertise_serf_lan(),
    )
}

/// Builds the configuration of the WAN gossip pool. Returns `None` if WAN gossip is disabled.
pub(crate) fn wan_gossip_config(
    config: &RuntimeConfig,
    id: &str,
    raft_id: Option<&str>,
    sealing: &SealingKey,
) -> anyhow::Result<Option<GossipDriverConfig>> {
    let network = &config.network;
    let Some((bind, advertise)) = network.serf_wan.zip(network.advertise_serf_wan()) else {
        return Ok(None);
    };
    let name = format!("{}.{}", config.node.name, config.datacenter);
    let mut core = GossipCoreConfig::new(&name, id, WAN_POOL, advertise);
    core.timing = LanTiming {
        sync_interval: WAN_SYNC_INTERVAL,
        ..timing(&config.gossip_wan)
    };
    core.peer_coordinates = true;
    core.tags = node::tags(config, id, raft_id);
    core.tags.remove(node::WAN_PORT_TAG);
    let mut gossip = GossipDriverConfig::new(core, bind);
    gossip.rejoin_after_leave = config.join_wan.rejoin_after_leave;
    complete(gossip, config, &config.gossip_wan, "remote", sealing).map(Some)
}

fn timing(settings: &RuntimeGossipConfig) -> LanTiming {
    let small = |n: u32| u8::try_from(n).unwrap_or(u8::MAX);
    LanTiming {
        gossip_nodes: small(settings.gossip_nodes),
        gossip_interval: settings.gossip_interval,
        probe_interval: settings.probe_interval,
        probe_timeout: settings.probe_timeout,
        suspicion_mult: small(settings.suspicion_mult),
        retransmit_mult: small(settings.retransmit_mult),
        ..LanTiming::default()
    }
}

/// Applies the settings shared by the LAN and WAN pools. `files` is the base name of the pool's files in `serf/`,
/// matching Consul.
fn complete(
    mut gossip: GossipDriverConfig,
    config: &RuntimeConfig,
    settings: &RuntimeGossipConfig,
    files: &str,
    sealing: &SealingKey,
) -> anyhow::Result<GossipDriverConfig> {
    gossip.core.reconnect_timeout = settings.reconnect_timeout;
    gossip.core.coordinates = settings.coordinates;
    gossip.core.allowed_networks = settings.allowed_networks.iter().copied().collect();
    gossip.verify_incoming = settings.verify_incoming;
    gossip.verify_outgoing = settings.verify_outgoing;
    let dir = config.data_dir.as_ref().map(|dir| dir.join("serf"));
    gossip.known_path = dir
        .as_ref()
        .map(|dir| dir.join(format!("{files}.snapshot")));
    let keyring = format!("{files}.keyring");
    gossip.keyring_path = dir
        .filter(|_| settings.keyring_file)
        .map(|dir| dir.join(&keyring));
    gossip.keyring_cipher = Some(Arc::new(KeyringSealing {
        key: sealing.clone(),
        file_name: keyring,
    }));
    if let Some(key) = &settings.key {
        gossip.keyring = Some(GossipKeyring::new(
            KeyringKey::from_bytes(key.bytes()).context("encrypt")?,
        ));
    }
    Ok(gossip)
}
