//! Settings of the cached catalog views.

use weft_client::views::{VIEWS_DIRECTORY, ViewsConfig};
use weft_config::RuntimeConfig;

pub(crate) fn views_config(config: &RuntimeConfig, cluster_id: &str, seed: u64) -> ViewsConfig {
    ViewsConfig {
        node_name: config.node.name.clone(),
        datacenter: config.datacenter.clone(),
        dir: config
            .data_dir
            .as_ref()
            .map(|dir| dir.join(VIEWS_DIRECTORY)),
        cluster_id: cluster_id.to_owned(),
        max: config.views.max,
        max_bytes: config.views.max_bytes,
        idle_ttl: config.views.idle_ttl,
        missing_idle_ttl: config.views.missing_idle_ttl,
        first_wait: config.views.first_wait,
        seed,
        denial_message: None,
    }
}
