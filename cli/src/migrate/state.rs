//! Migration state. weft's replicated state is authoritative. Two keys in Consul expose the state to hosts that still
//! run Consul.

use std::net::SocketAddr;

use http::Method;
use prost::Message as _;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use weft_proto::v1::migration_command::Step;
use weft_proto::v1::{self, MigrationPhase};

use super::api::{get, json_key, send, send_bytes, write};
use crate::client::AgentHttpClient;
use crate::failure::{CliExit, CliFailure, CliResult};

const PATH: &str = "/v1/internal/migration";
/// Prefix of the migration's internal keys in both clusters.
pub(super) const INTERNAL_KEY_PREFIX: &str = "weft/migrate/";
/// Key that stores the bridge's status report in weft, and the [`BridgeAnnouncement`] in Consul.
pub(super) const BRIDGE_KEY: &str = "weft/migrate/bridge";
const PHASE_KEY: &str = "weft/migrate/phase";
/// Maintenance reason set on a host while it is being rolled back to Consul.
pub(super) const UNDO_REASON: &str = "weft migrate host -undo";

pub(super) async fn read(weft: &AgentHttpClient) -> Result<v1::Migration, CliFailure> {
    let response = send(weft, Method::GET, PATH, &[], &Value::Null).await?;
    if !response.status.is_success() {
        return Err(response.failure_of_status());
    }
    v1::Migration::decode(response.body).map_err(|why| {
        CliFailure::new(
            CliExit::Internal,
            format!("the state of the migration cannot be read: {why}"),
        )
    })
}

/// Returns the name of the current migration phase. The endpoint requires no token.
pub(super) async fn phase_name(weft: &AgentHttpClient) -> Result<String, CliFailure> {
    get(weft, "/v1/status/migration", &[]).await
}

pub(super) async fn take_step(weft: &AgentHttpClient, step: Step) -> CliResult {
    let body = v1::MigrationCommand { step: Some(step) }.encode_to_vec();
    let response = send_bytes(weft, Method::PUT, PATH, &[], body.into()).await?;
    if !response.status.is_success() {
        return Err(response.failure_of_status());
    }
    Ok(())
}

/// Returns the URLs that weft's servers use to reach Consul's servers.
pub(super) fn consul_urls(migration: &v1::Migration) -> Vec<String> {
    let Some(consul) = &migration.consul else {
        return Vec::new();
    };
    let scheme = if consul.uses_tls { "https" } else { "http" };
    consul
        .addresses
        .iter()
        .map(|address| format!("{scheme}://{address}"))
        .collect()
}

/// Information that a host needs in order to migrate. The key is locked by the bridge's session, so it exists only
/// while the bridge is running.
#[derive(Default, Deserialize, Serialize, PartialEq, Eq)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct BridgeAnnouncement {
    /// Gossip addresses of weft's servers.
    pub(super) join: Vec<SocketAddr>,
    #[serde(rename = "SharesCA")]
    pub(super) shares_ca: bool,
    /// Hashes of weft's gossip keys, or `None` if the keyring could not be read.
    pub(super) gossip_keys: Option<Vec<String>>,
}

/// The migration phase, published in Consul for hosts that cannot query weft. The phase is `bridged` only until
/// `-finish` starts.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct PhaseNotice {
    pub(super) phase: String,
    /// Node name of the Consul server that the bridge connects to.
    pub(super) source: String,
    /// See [`consul_urls`].
    pub(super) servers: Vec<String>,
}

impl PhaseNotice {
    /// Reads the phase notice from Consul. Returns `None` if no bridge has ever run.
    pub(super) async fn read(consul: &AgentHttpClient) -> Result<Option<Self>, CliFailure> {
        Ok(json_key(consul, PHASE_KEY).await?.map(|(_, notice)| notice))
    }

    pub(super) async fn write(&self, consul: &AgentHttpClient) -> CliResult {
        write(
            consul,
            Method::PUT,
            &format!("/v1/kv/{PHASE_KEY}"),
            &[],
            &json!(self),
        )
        .await
        .map(drop)
    }

    pub(super) fn is_finished(&self) -> bool {
        self.phase == MigrationPhase::Finished.name()
    }
}
