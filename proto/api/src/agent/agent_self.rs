//! The response of `/v1/agent/self`.

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::agent::members::GossipMemberEntry;

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AgentSelfResponse {
    pub config: AgentSelfConfig,
    pub debug_config: EffectiveAgentSettings,
    /// A description of each key that is set twice in a configuration file.
    pub duplicate_config_keys: Vec<String>,
    pub member: GossipMemberEntry,
    /// Runtime information by section and name.
    pub stats: BTreeMap<String, BTreeMap<String, String>>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AgentSelfConfig {
    pub datacenter: String,
    pub node_name: String,
    pub server: bool,
}

impl AgentSelfResponse {
    /// Returns a value from `stats`, such as `encrypted` in the section `serf_lan`.
    #[must_use]
    pub fn stat(&self, section: &str, name: &str) -> Option<&str> {
        self.stats.get(section)?.get(name).map(String::as_str)
    }
}

/// The agent's effective settings from files, flags and defaults.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct EffectiveAgentSettings {
    pub node_name: String,
    pub data_dir: String,
    pub dev_mode: bool,
    /// A warning for each interface that the configuration allows to be exposed without TLS.
    pub exposed: Vec<String>,
    #[serde(rename = "ACLsEnabled")]
    pub acls_enabled: bool,
    #[serde(rename = "ACLResolverSettings")]
    pub acl_resolver: EffectiveAclSettings,
    /// DNS listeners, such as `udp://127.0.0.1:8600`.
    #[serde(rename = "DNSAddrs")]
    pub dns_addresses: Vec<String>,
    /// The DNS domain, including the trailing dot.
    #[serde(rename = "DNSDomain")]
    pub dns_domain: String,
    #[serde(rename = "DNSRecursors")]
    pub dns_recursors: Vec<String>,
    /// HTTPS listeners, such as `tcp://0.0.0.0:8501`.
    #[serde(rename = "HTTPSAddrs")]
    pub https_addresses: Vec<String>,
    /// Consul and older agents omit this field.
    #[serde(rename = "HTTPMaxBlockingQueries")]
    pub max_blocking_queries: Option<u64>,
    #[serde(rename = "TLS")]
    pub tls: EffectiveTlsSettings,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct EffectiveAclSettings {
    /// `allow` or `deny`.
    #[serde(rename = "ACLDefaultPolicy")]
    pub default_policy: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct EffectiveTlsSettings {
    #[serde(rename = "InternalRPC")]
    pub internal_rpc: InterfaceTlsSettings,
    #[serde(rename = "HTTPS")]
    pub https: InterfaceTlsSettings,
    #[serde(rename = "GRPC")]
    pub grpc: InterfaceTlsSettings,
}

/// The TLS settings of one interface. A path is empty if it is not configured.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct InterfaceTlsSettings {
    pub cert_file: String,
    #[serde(rename = "CAFile")]
    pub ca_file: String,
    pub verify_incoming: bool,
}
