//! Defines [`LocalConfig`], the settings of the agent's local state, with Consul's default values.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use weft_config::definition::{OUTPUT_MAX_DEFAULT, SIDECAR_PORTS, ScriptCheckPolicy, SidecarPorts};
use weft_identity::SealingKey;
use weft_proto::v1;

use super::check::connector::CheckConnector;

/// Settings of the agent's local state.
#[derive(Clone, Debug)]
pub struct LocalConfig {
    /// The node record to register in the catalog: id, name, address, datacenter, tagged addresses, metadata.
    pub node: v1::Node,
    /// Directory in which registrations are saved. `None` keeps them in memory only (`-dev`).
    pub data_dir: Option<std::path::PathBuf>,
    /// Encrypts saved registrations. Default: no key.
    pub sealing: SealingKey,
    /// Delay before a check's new output is written to the catalog if its status is unchanged (`check_update_interval`,
    /// default 5 min). Zero disables the delay.
    pub check_update_interval: Duration,
    /// If true, check output is not written to the catalog (`discard_check_output`).
    pub discard_check_output: bool,
    /// Maximum bytes of output kept per check (`check_output_max_size`, default 4096).
    pub check_output_max_size: usize,
    /// Policy that controls which checks may run commands (`enable_script_checks`, `enable_local_script_checks`).
    /// Default: disabled.
    pub script_checks: ScriptCheckPolicy,
    /// Addresses that checks may connect to, and the TLS identity they use. Default: no link-local addresses, no
    /// client certificate.
    pub connector: CheckConnector,
    /// Value of `DOCKER_HOST`, used by Docker checks. If empty, the engine's default socket is used.
    pub docker_host: String,
    /// Port range for sidecars that are registered without a port. Default: 21000 to 21255.
    pub sidecar_ports: SidecarPorts,
    /// Address on which proxies without a bind address listen (`bind_addr`). Default: all addresses.
    pub bind: IpAddr,
    /// Interval between full catalog syncs in a cluster of up to 128 nodes. Default: 1 min.
    pub sync_interval: Duration,
    /// Seed of the random number generator that spreads check runs and syncs over time.
    pub seed: u64,
    /// True if the machine has rebooted since the agent last started, which invalidates the saved check results.
    pub has_rebooted: bool,
}

impl LocalConfig {
    /// Returns Consul's default settings, with registrations kept in memory only.
    #[must_use]
    pub fn in_memory(node: v1::Node) -> Self {
        Self {
            node,
            data_dir: None,
            sealing: SealingKey::none(),
            check_update_interval: Duration::from_mins(5),
            discard_check_output: false,
            check_output_max_size: OUTPUT_MAX_DEFAULT,
            script_checks: ScriptCheckPolicy::Disabled,
            connector: CheckConnector::default(),
            docker_host: String::new(),
            sidecar_ports: Some(SIDECAR_PORTS),
            bind: IpAddr::V4(Ipv4Addr::UNSPECIFIED),
            sync_interval: Duration::from_mins(1),
            seed: 0,
            has_rebooted: false,
        }
    }
}
