//! Rejects changes that would lock out hosts that still run Consul (ADR 63).
//!
//! These hosts are not members of this cluster, so a CA or gossip key rotation does not wait for them. When such a host
//! is migrated, it joins with the CA and the gossip key from its existing files.

use http::StatusCode;
use weft_catalog::{CatalogState, ReadTrace};
use weft_proto::v1::MigrationPhase;

use crate::request::call::{ApiCall, parse_bool};
use crate::request::error::ApiError;

/// KV key of the bridge's status report. This key is the only trace that a version 0.1 bridge leaves in the state.
const BRIDGE_KEY: &[u8] = b"weft/migrate/bridge";

impl ApiCall {
    /// Returns `true` if the request sets `ignore-consul`, which accepts that the remaining Consul hosts may no longer
    /// be able to migrate.
    pub(crate) fn ignores_consul(&self) -> Result<bool, ApiError> {
        match self.query.get("ignore-consul") {
            None => Ok(false),
            Some("") => Ok(true),
            Some(text) => parse_bool(text).ok_or_else(|| {
                let text = format!("ignore-consul must be true or false, not {text:?}");
                ApiError::bad_request("migration.step", text)
            }),
        }
    }
}

/// Rejects a step of the cluster CA replacement while a migration is in progress. `ignores_consul` overrides the check
/// only for a migration without a bridge, because weft cannot detect when such a migration has finished.
pub(crate) fn check_ca_change(state: &CatalogState, ignores_consul: bool) -> Result<(), ApiError> {
    let remedy = if state.migration_phase().is_owned_by_consul() {
        "Run this again after `weft migrate bridge -finish`"
    } else if has_begun_without_bridge(state) && !ignores_consul {
        "Finish the migration first; if no host runs Consul any more, add -ignore-consul"
    } else {
        return Ok(());
    };
    Err(refusal(format!(
        "the CA cannot be changed during the migration from Consul: hosts that still run Consul trust only the current CA, and could no longer be migrated. Nothing was changed. {remedy}"
    )))
}

/// Rejects activating or removing a gossip key while Consul owns the data. Earlier changes are allowed, because the
/// bridge copies Consul's keys when it first starts.
pub(crate) fn check_gossip_key_change(state: &CatalogState) -> Result<(), ApiError> {
    if !state.migration_phase().is_owned_by_consul() {
        return Ok(());
    }
    Err(refusal(
        "gossip keys cannot be replaced during the migration from Consul: hosts that still run Consul join with their current key. Nothing was changed. Run this again after `weft migrate bridge -finish`; or rotate Consul's key in the same way, add -ignore-consul, and restart the bridge".to_owned(),
    ))
}

/// Rejects the first start of a bridge while the CA is being replaced, because the replacement could not be completed
/// once the bridge runs.
pub(crate) fn check_bridge_start(state: &CatalogState) -> Result<(), ApiError> {
    if state.migration_phase() != MigrationPhase::None || !is_replacing_ca(state) {
        return Ok(());
    }
    let text = "weft's CA is being replaced. Complete that with `weft tls ca replace` and `retire`, each with -ignore-consul, and give Consul's hosts the new CA and certificates that it has signed";
    Err(ApiError::new(StatusCode::CONFLICT, "migration.step", text))
}

pub(crate) fn is_replacing_ca(state: &CatalogState) -> bool {
    (state.cluster_ca()).is_some_and(|record| !record.earlier_roots.is_empty())
}

/// Returns `true` if a migration is in progress without a current bridge: either data was imported after the last
/// bridge started, or a version 0.1 bridge has not finished.
fn has_begun_without_bridge(state: &CatalogState) -> bool {
    let is_imported = state.migration().is_some_and(|migration| {
        (migration.imports.last()).is_some_and(|import| import.first > migration.bridged_index)
    });
    let trace = ReadTrace::off();
    state.migration_phase() == MigrationPhase::None
        && (is_imported || state.read(&trace).kv_get(BRIDGE_KEY).rows.is_some())
}

fn refusal(text: String) -> ApiError {
    ApiError::new(StatusCode::CONFLICT, "migration.unavailable", text)
}
