//! Settings of the mesh's proxies on this node.

use weft_config::RuntimeConfig;
use weft_mesh::{MeshConfig, ProcessConfig};

pub(crate) fn mesh_config(
    config: &RuntimeConfig,
    seed: u64,
    process: Option<ProcessConfig>,
) -> MeshConfig {
    let (process, left_behind) = match config.dev || config.proxy.in_process {
        true => (None, process),
        false => (process, None),
    };
    MeshConfig {
        node_name: config.node.name.clone(),
        datacenter: config.datacenter.clone(),
        bind: config.network.bind,
        default_policy: config.default_intention_policy,
        builtin_proxy: config.builtin_proxy,
        agent_ports: super::http::places(config).ports,
        seed,
        process,
        previous_process: left_behind,
    }
}
