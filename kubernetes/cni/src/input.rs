//! The network configuration that the container runtime writes to the plugin's standard input.

use std::net::IpAddr;

use serde::Deserialize;
use serde_json::Value;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct PluginInput {
    pub(crate) cni_version: String,
    /// Pods in these namespaces never wait for the agent.
    pub(crate) excluded_namespaces: Vec<String>,
    /// The result of the earlier plugins, which must be passed on with all its fields.
    pub(crate) prev_result: Option<Value>,
}

#[derive(Deserialize)]
struct EarlierResult {
    ips: Vec<AssignedAddress>,
}

#[derive(Deserialize)]
struct AssignedAddress {
    /// An IP address in CIDR notation.
    address: String,
}

impl PluginInput {
    /// Returns the addresses that the earlier plugins assigned to the pod.
    pub(crate) fn addresses(&self) -> Vec<IpAddr> {
        self.prev_result
            .iter()
            .flat_map(EarlierResult::deserialize)
            .flat_map(|result| result.ips)
            .filter_map(|ip| ip.address.split('/').next()?.parse().ok())
            .collect()
    }
}
