//! A start on the data directory of Consul's agent, as in a container whose image was replaced.

use anyhow::Context as _;
use weft_config::{RuntimeConfig, consul_data};

/// Copies what Consul's agent has saved, if it was the last to use the data directory.
///
/// Errors: a file cannot be copied, or a registration would be lost.
pub fn take_over_from_consul(config: &RuntimeConfig) -> anyhow::Result<()> {
    check_registrations(config)?;
    config
        .data_dir
        .as_deref()
        .map_or(Ok(()), consul_data::take_over)
        .context("cannot copy the data of Consul's agent")
}

/// Refuses a start without a service or a check of Consul's agent: an instance without its check would count as healthy.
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
