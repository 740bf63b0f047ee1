//! Refuses changes that would lock out the hosts that still run Consul (ADR 63).
//!
//! Such a host is no member of this cluster, so no replacement waits for it. It moves with the CA and the gossip key in its files.

use http::StatusCode;
use weft_catalog::{CatalogState, ReadTrace};
use weft_proto::v1::MigrationPhase;

use crate::request::call::{ApiCall, parse_bool};
use crate::request::error::ApiError;

/// The report of a bridge. It is all that the bridge of version 0.1 has left in the state.
const BRIDGE_KEY: &[u8] = b"weft/migrate/bridge";

impl ApiCall {
    /// Whether the caller accepts that hosts which run Consul may be unable to move.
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

/// Refuses a step of the replacement of the cluster's CA. `ignores_consul` counts only without a bridge: nothing tells weft when
/// such a move has ended.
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

/// Refuses to use or remove a gossip key. Before its first start, the bridge still copies Consul's keys.
pub(crate) fn check_gossip_key_change(state: &CatalogState) -> Result<(), ApiError> {
    if !state.migration_phase().is_owned_by_consul() {
        return Ok(());
    }
    Err(refusal(
        "gossip keys cannot be replaced during the migration from Consul: hosts that still run Consul join with their current key. Nothing was changed. Run this again after `weft migrate bridge -finish`; or rotate Consul's key in the same way, add -ignore-consul, and restart the bridge".to_owned(),
    ))
}

/// Refuses the first start of a bridge during a replacement of the CA, which could not be completed afterwards.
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

/// Whether data was imported since the last bridge began, or a bridge of version 0.1 has not finished.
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
