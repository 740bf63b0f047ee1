//! Reads an agent's configuration on this machine, without starting the agent.
//!
//! Defines the values of `-config-format`, and collects the facts about this machine that a configuration may refer to.
//! `weft_config` validates the values.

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

/// Reads the configuration from flags, files and environment on this machine.
pub fn load_agent_config(request: &ConfigSources) -> Result<RuntimeConfig, AgentConfigProblems> {
    weft_config::load(request, &local_machine())
}

/// The variables of this process that may set a key. A value that is not UTF-8 is kept, so that its check reports it.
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

/// Facts about this machine that a configuration may refer to.
pub fn local_machine() -> MachineFacts {
    let host_name = platform::host_name();
    // Without interfaces, address templates report that nothing matches.
    MachineFacts {
        resolve: Some(|name| name.to_socket_addrs().ok()?.next()),
        host_name,
        unsupported_features: platform::UNSUPPORTED_FEATURES,
        interfaces: platform::network_interfaces().unwrap_or_default(),
    }
}
