//! Settings of the mesh's proxies on this node.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use weft_config::RuntimeConfig;
use weft_mesh::{MeshConfig, ProcessConfig};

pub(crate) fn mesh_config(
    config: &RuntimeConfig,
    seed: u64,
    process: Option<ProcessConfig>,
) -> MeshConfig {
    let (process, left_behind) =
        if (config.dev && config.proxy.socket.is_none()) || config.proxy.in_process {
            (None, process)
        } else {
            (process, None)
        };
    MeshConfig {
        node_name: config.node.name.clone(),
        datacenter: config.datacenter.clone(),
        bind: config.network.bind,
        default_policy: config.default_intention_policy,
        builtin_proxy: config.builtin_proxy,
        agent_ports: super::http::places(config).ports,
        dns: config.network.dns.first().map(|dns| match dns.ip() {
            IpAddr::V4(ip) if ip.is_unspecified() => {
                SocketAddr::new(Ipv4Addr::LOCALHOST.into(), dns.port())
            }
            IpAddr::V6(ip) if ip.is_unspecified() => {
                SocketAddr::new(Ipv6Addr::LOCALHOST.into(), dns.port())
            }
            _ => *dns,
        }),
        domain: super::dns::dns_options(config).domain,
        seed,
        threads: None,
        process,
        previous_process: left_behind,
    }
}
