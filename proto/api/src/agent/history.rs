//! The response of `/v1/agent/history`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// Facts that the agent derives by observing its state over time. The response is `null` while the agent is starting or
/// stopping.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AgentHistory {
    pub counters: Vec<RecentCounter>,
    /// True if the agent has been running for less than one sample interval.
    pub has_just_started: bool,
    /// Ids of new instances with a health check that has not passed yet.
    pub starting_instances: BTreeSet<String>,
    /// True if no sync has failed since the agent's registrations were last in sync with the catalog.
    pub is_sync_working: bool,
    /// True if the system resolver has forwarded a query to the agent since the agent started.
    pub resolver_has_forwarded: bool,
    /// Changes to the host's IP addresses. `None` if the addresses cannot be read.
    pub addresses: Option<MachineAddresses>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct MachineAddresses {
    /// Addresses that the agent advertises or listens on, and that the machine no longer has.
    pub lost: BTreeSet<IpAddr>,
    /// Current addresses that have probably replaced the lost addresses.
    pub present: BTreeSet<IpAddr>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct CounterSeries {
    pub name: String,
    pub labels: BTreeMap<String, String>,
}

/// A counter series that has increased recently.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct RecentCounter {
    pub series: CounterSeries,
    /// The increase in each sample interval, starting with the current interval.
    pub increases: Vec<f64>,
}
