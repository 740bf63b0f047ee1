//! Gives CLI commands access to the files of a stopped server.

use std::path::Path;
use std::sync::Arc;

use weft_config::RuntimeConfig;
use weft_proto::clock::Clock;
use weft_server::{RpcTls, ServerConfig};

use super::node::{self, DataDirLock};
use super::settings::sealing::sealing_key;
use super::settings::server::server_config;
use super::tls::ConfiguredTls;

/// Locks `data_dir`, so that no agent can start until the returned guard is dropped.
///
/// Returns an error if the directory is in use by another process or cannot be opened.
pub fn lock_data_dir(data_dir: &Path) -> anyhow::Result<DataDirLock> {
    node::lock_data_dir(Some(data_dir))
}

/// Returns server settings for reading a stopped server's files. The node ID is left empty.
pub fn server_settings(config: &RuntimeConfig) -> ServerConfig {
    server_config(config, "", 0)
}

/// Loads the TLS configuration for connections between servers.
///
/// Returns an error if a certificate or key cannot be read.
pub fn rpc_tls(
    config: &RuntimeConfig,
    clock: Arc<dyn Clock>,
) -> anyhow::Result<Option<Arc<dyn RpcTls>>> {
    Ok(ConfiguredTls::load(config, &sealing_key(config)?, clock)?.rpc())
}
