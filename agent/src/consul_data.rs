//! Supports starting with the data directory of a Consul agent, for example after a container's image was replaced.

use anyhow::Context as _;
use weft_config::{RuntimeConfig, consul_data};

/// Imports the state saved by a Consul agent, if Consul was the last to use the data directory.
///
/// Returns an error if a file cannot be copied or a registration would be lost.
pub fn take_over_from_consul(config: &RuntimeConfig) -> anyhow::Result<()> {
    check_registrations(config)?;
    config
        .data_dir
        .as_deref()
        .map_or(Ok(()), consul_data::take_over)
        .context("cannot copy the data of Consul's agent")
}

/// Returns an error if a service or check saved by the Consul agent cannot be imported. An instance that lost its check
/// would wrongly be considered healthy.
pub(crate) fn check_registrations(config: &RuntimeConfig) -> anyhow::Result<()> {
    let consul = config
        .data_dir
        .as_deref()
        .and_then(consul_data::newer_consul_directory);
    let Some(consul) = consul else {
        return Ok(());
    };
    let unusable = weft_local::unusable_registrations(consul, config.checks.scripts)
        .with_context(|| format!("cannot read Consul's registrations in {}", consul.display()))?;
    anyhow::ensure!(
        unusable.is_empty(),
        "weft cannot run these registrations of Consul's agent; correct or deregister them there first:\n{}",
        unusable.join("\n")
    );
    Ok(())
}
