//! Loads an agent's configuration locally, without starting the agent.
//!
//! Defines the values of `-config-format`, and collects the host information that a configuration may refer to.
//! Validation is done by `weft_config`.

use std::net::ToSocketAddrs as _;

use weft_base::platform;
use weft_config::hcl::ConfigFormat;
use weft_config::{AgentConfigProblems, ConfigSources, MachineFacts, RuntimeConfig};

/// Format of a configuration file (`-config-format`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum FileFormat {
    /// HCL.
    Hcl,
    /// JSON.
    Json,
}

impl From<FileFormat> for ConfigFormat {
    fn from(format: FileFormat) -> Self {
        match format {
            FileFormat::Hcl => Self::Hcl,
            FileFormat::Json => Self::Json,
        }
    }
}

/// Loads the agent configuration from flags, local files and environment variables.
pub fn load_agent_config(request: &ConfigSources) -> Result<RuntimeConfig, AgentConfigProblems> {
    weft_config::load(request, &local_machine())
}

/// Returns the environment variables, which may set configuration keys. Non-UTF-8 values are converted lossily instead
/// of being dropped, so that validation reports them.
#[must_use]
pub fn environment() -> Vec<(String, String)> {
    let all = std::env::vars_os();
    all.filter_map(|(name, value)| {
        Some((
            name.into_string().ok()?,
            value.to_string_lossy().into_owned(),
        ))
    })
    .collect()
}

/// Collects the host information that a configuration may refer to.
pub fn local_machine() -> MachineFacts {
    let host_name = platform::host_name();
    let defaults = platform::service_directories();
    // If the interfaces cannot be listed, address templates later fail with a "no match" error.
    MachineFacts {
        resolve: Some(|name| name.to_socket_addrs().ok()?.next()),
        host_name,
        unsupported_features: platform::UNSUPPORTED_FEATURES,
        default_data_dir: defaults.as_ref().map(|defaults| defaults.data.clone()),
        default_log_file: defaults
            .filter(|_| platform::is_windows_service())
            .map(|defaults| defaults.log_file),
        interfaces: platform::network_interfaces().unwrap_or_default(),
    }
}
