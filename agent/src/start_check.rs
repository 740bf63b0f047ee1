//! Pre-start validation, run both by `weft validate` and on agent startup. It does not write files, open ports or
//! contact servers.

use std::collections::BTreeSet;
use std::sync::Arc;

use weft_config::RuntimeConfig;
use weft_config::runtime::AutoEncryptRole;
use weft_identity::SealingKey;
use weft_proto::clock::{Clock as _, SystemClock};

use crate::server_identity::ServerIdentity;
use crate::settings::sealing::key_file;
use crate::settings::vault_sealing;
use crate::tls::ConfiguredTls;
use crate::{enrolment, socket_owner};

/// Checks that the agent can start with this configuration. The error explains the problem and how to fix it.
pub fn check_start(config: &RuntimeConfig) -> Result<(), String> {
    let exposed = weft_config::exposed_after_join(config, enrolment::gets_keys(config));
    if !exposed.is_empty() {
        let mut refusals: Vec<_> = exposed.iter().map(ToString::to_string).collect();
        let keys: BTreeSet<_> = exposed
            .iter()
            .filter_map(|listener| listener.fix.rsplit(": ").next())
            .collect();
        if keys.len() > 1 {
            refusals.push(format!(
                "to allow all of this, add this line: {}",
                Vec::from_iter(keys).join(", ")
            ));
        }
        return Err(refusals.join("\n"));
    }
    check_files(config).map_err(|cause| format!("error: {cause:#}"))
}

fn check_files(config: &RuntimeConfig) -> anyhow::Result<()> {
    enrolment::check_token(config)?;
    socket_owner::ids(&config.unix_sockets)?;
    crate::consul_data::check_registrations(config)?;
    if let Some(settings) = config.mesh_ca.as_ref().filter(|_| config.server) {
        weft_server::check_ca_settings(settings, config.primary_datacenter == config.datacenter)?;
    }
    vault_sealing::settings(config)?;
    let file = key_file(config)?;
    let sealing = match vault_sealing::known_key() {
        Some(material) => SealingKey::before_file(material.reveal(), file.as_ref()),
        None => file.unwrap_or_default(),
    };
    // An expired server certificate is acceptable if a signer is available, because it is renewed on startup.
    let clock = Arc::new(SystemClock::new());
    if ServerIdentity::of(config, &sealing)
        .is_some_and(|identity| identity.renewal_for_start(clock.wall()).is_some())
    {
        return Ok(());
    }
    let mut config = config.clone();
    if let AutoEncryptRole::Client {
        files: Some((certificate, _)),
        ..
    } = &config.tls.auto_encrypt
    {
        // Skip the `auto_encrypt` certificate, because it is created on startup.
        for options in [&mut config.tls.https, &mut config.tls.grpc] {
            if options.cert_file.as_ref() == Some(certificate) {
                options.cert_file = None;
                options.key_file = None;
                options.verify_incoming = false;
            }
        }
    }
    ConfiguredTls::load(&config, &sealing, clock).map(drop)
}
