//! Builds the join addresses and gossip timing for the WAN pool, which contains the servers of all datacenters.

use std::net::{IpAddr, SocketAddr};

use super::values::ConfigBuilder;
use crate::raw::RawGossip;
use crate::runtime::{JoinConfig, RuntimeGossipConfig};

impl ConfigBuilder<'_> {
    /// Builds the WAN join settings from `start_join_wan` and `retry_join_wan`. `own` contains this server's advertised
    /// and bound WAN addresses.
    pub(super) fn join_wan(
        &mut self,
        own: [Option<SocketAddr>; 2],
        [start_join, retry_join]: [Option<Vec<String>>; 2],
        interval: Option<&str>,
        max: Option<i64>,
        rejoin_after_leave: Option<bool>,
    ) -> JoinConfig {
        let max = self.count_u32("retry_max_wan", max, 0, 0..=i64::from(u32::MAX));
        let [mut start_join, mut retry_join] =
            [start_join, retry_join].map(Option::unwrap_or_default);
        let mut clouds = self.take_cloud_join_entries("retry_join_wan", &mut retry_join);
        clouds.extend(self.take_cloud_join_entries("start_join_wan", &mut start_join));
        let mut addresses = self.join_addresses("retry_join_wan", retry_join);
        addresses.extend(self.join_addresses("start_join_wan", start_join));
        let is_own = |text: &String| {
            let parsed = text.parse::<SocketAddr>().ok();
            let own = own.iter().flatten();
            let mut matching = own.filter(|own| match parsed {
                Some(address) => address == **own,
                None => {
                    let address = text.trim_matches(['[', ']']).parse::<IpAddr>();
                    address.is_ok_and(|address| address == own.ip())
                }
            });
            matching.next().is_some()
        };
        addresses.retain(|address| !is_own(address));
        JoinConfig {
            retry_join: addresses,
            clouds,
            retry_interval: self.duration_at_least("retry_interval_wan", interval, "30s", "1s"),
            retry_max: (max > 0).then_some(max),
            rejoin_after_leave: rejoin_after_leave.unwrap_or(false),
        }
    }

    /// Builds the WAN gossip settings with Consul's defaults. The encryption key is shared with the LAN settings in
    /// `lan`.
    pub(super) fn gossip_wan(
        &mut self,
        raw: RawGossip,
        lan: &RuntimeGossipConfig,
        reconnect: Option<&str>,
    ) -> RuntimeGossipConfig {
        let mut duration = |key: &str, given: Option<String>, default: &str, least: &str| {
            let key = format!("gossip_wan.{key}");
            self.duration_at_least(&key, given.as_deref(), default, least)
        };
        let gossip_interval = duration("gossip_interval", raw.gossip_interval, "500ms", "10ms");
        let probe_interval = duration("probe_interval", raw.probe_interval, "5s", "50ms");
        let probe_timeout = duration("probe_timeout", raw.probe_timeout, "3s", "10ms");
        let mut count = |key: &str, given: Option<i64>, default: i64| {
            self.count_u32(&format!("gossip_wan.{key}"), given, default, 1..=64)
        };
        RuntimeGossipConfig {
            gossip_nodes: count("gossip_nodes", raw.gossip_nodes, 4),
            suspicion_mult: count("suspicion_mult", raw.suspicion_mult, 6),
            retransmit_mult: count("retransmit_mult", raw.retransmit_mult, 4),
            gossip_interval,
            probe_interval,
            probe_timeout,
            reconnect_timeout: self.duration_at_least(
                "reconnect_timeout_wan",
                reconnect,
                "72h",
                "8h",
            ),
            ..lan.clone()
        }
    }
}
