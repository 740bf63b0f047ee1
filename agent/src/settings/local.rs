//! Settings of the local registrations and their checks.

use std::sync::Arc;

use weft_acl::{AccessControl, TokenSlot};
use weft_config::RuntimeConfig;
use weft_identity::SealingKey;
use weft_local::{CheckConnector, LocalConfig, RegistrationTokenSource, RegistrationTokens};

use crate::node;
use crate::tls::ConfiguredTls;

pub(crate) fn local_config(
    config: &RuntimeConfig,
    tls: &ConfiguredTls,
    sealing: &SealingKey,
    id: &str,
    seed: u64,
) -> LocalConfig {
    LocalConfig {
        data_dir: config.data_dir.clone(),
        sealing: sealing.clone(),
        check_update_interval: config.checks.update_interval,
        discard_check_output: config.checks.discard_output,
        check_output_max_size: config.checks.output_max_bytes,
        script_checks: config.checks.scripts,
        connector: CheckConnector {
            link_local: config.checks.link_local,
            agent_tls: tls.checks(),
            namespace: None,
        },
        docker_host: std::env::var("DOCKER_HOST").unwrap_or_default(),
        sidecar_ports: config.network.sidecar_ports.clone(),
        bind: config.network.bind,
        seed,
        ..LocalConfig::in_memory(node::record(config, id))
    }
}

/// Returns a source of the agent's registration tokens. The tokens are re-read for every write, because they can change
/// at runtime.
pub(crate) fn registration_tokens(access: &AccessControl) -> RegistrationTokenSource {
    let access = access.clone();
    Arc::new(move || RegistrationTokens {
        agent: access.token(TokenSlot::Agent),
        config_files: access.token(TokenSlot::ConfigFileServiceRegistration),
        default: access.token(TokenSlot::Default),
        are_required: access.is_enabled(),
    })
}
