//! Configures weft's servers to forward requests to Consul, which owns the data during the migration.

use std::net::SocketAddr;

use weft_proto::v1::migration_command::Step;
use weft_proto::v1::{self, MigrationPhase};

use super::ClusterBridge;
use super::keys::KeyListing;
use crate::client::AgentAddress;
use crate::failure::{CliFailure, CliResult};
use crate::migrate::api::{get, refusal, require_management_token, require_none};
use crate::migrate::responses::{AgentDescription, ListedMember};
use crate::migrate::state::{self, PhaseNotice, take_step};

/// Minimum margin by which weft's index must exceed Consul's, so that the indexes seen by a host never decrease when
/// the host is migrated.
const INDEX_LEAD_MIN: u64 = 100_000;
/// Margin added to Consul's index when weft's index is raised. It is large because every raise wakes all blocking
/// queries.
const INDEX_LEAD: u64 = 1_000_000;
/// Upper bound on connections to Consul. Also the default if Consul has no connection limit configured.
const CONNECTIONS_MAX: u32 = 20_000;

/// Enables forwarding to Consul the first time the bridge starts. Fails if forwarding would hide keys that were written
/// in weft.
pub(super) async fn begin(bridge: &ClusterBridge) -> CliResult {
    let migration = state::read(&bridge.weft).await?;
    match migration.phase() {
        MigrationPhase::Finished => {
            return Err(refusal("the migration is finished, and weft owns the data"));
        }
        MigrationPhase::None if migration.has_open_import() => {
            return Err(
                refusal("the last import has not ended").hint("run `weft migrate import` again")
            );
        }
        MigrationPhase::None => {}
        _ => return Ok(()),
    }
    let mut ours = KeyListing::read(&bridge.weft).await?;
    ours.keys
        .retain(|_, key| !migration.is_imported(key.modify_index));
    if !ours.keys.is_empty() {
        require_none(
            "nothing was changed, because Consul's keys would replace these, which were written in weft",
            ours.missing_in(&KeyListing::read(&bridge.consul).await?),
            "write them to Consul (weft kv export, consul kv import), or delete them in weft",
        )?;
    }
    let description = get(&bridge.consul, AgentDescription::PATH, &[]).await?;
    take_step(
        &bridge.weft,
        Step::Bridge(consul_servers(bridge, &description).await?),
    )
    .await
}

/// Updates weft's list of Consul servers, and raises weft's index if Consul's index is catching up.
pub(super) async fn update(bridge: &ClusterBridge) -> CliResult {
    let migration = state::read(&bridge.weft).await?;
    if !migration.phase().is_owned_by_consul() {
        return Err(refusal("the migration has ended"));
    }
    let description = get(&bridge.consul, AgentDescription::PATH, &[]).await?;
    let servers = consul_servers(bridge, &description).await?;
    if migration.consul.as_ref() != Some(&servers) {
        take_step(&bridge.weft, Step::Bridge(servers)).await?;
    }
    let index = description
        .raft_index()
        .ok_or_else(|| refusal("Consul does not report its index"))?;
    if migration.index_floor < index.saturating_add(INDEX_LEAD_MIN) {
        take_step(
            &bridge.weft,
            Step::RaiseIndex(index.saturating_add(INDEX_LEAD)),
        )
        .await?;
    }
    Ok(())
}

/// Resumes requests that an interrupted `-finish` left paused, then publishes the resulting phase in Consul.
pub(super) async fn resume(bridge: &ClusterBridge) -> CliResult {
    take_step(&bridge.weft, Step::Resume(v1::Unit {})).await?;
    write_notice(bridge, state::read(&bridge.weft).await?.phase()).await
}

pub(super) async fn write_notice(bridge: &ClusterBridge, phase: MigrationPhase) -> CliResult {
    let description: AgentDescription = get(&bridge.consul, AgentDescription::PATH, &[]).await?;
    let notice = PhaseNotice {
        phase: phase.name().to_owned(),
        source: description.config.node_name,
        servers: state::consul_urls(&state::read(&bridge.weft).await?),
    };
    notice.write(&bridge.consul).await
}

/// Builds the settings for forwarding to Consul. The `-from` address is listed first, followed by Consul's other
/// servers on the same port.
async fn consul_servers(
    bridge: &ClusterBridge,
    description: &AgentDescription,
) -> Result<v1::ConsulServers, CliFailure> {
    let AgentAddress::Tcp { port, tls, .. } = bridge.consul.address() else {
        return Err(refusal(
            "-from must be an address that all of weft's servers can reach, not a socket",
        ));
    };
    if bridge.consul.is_behind_reverse_proxy() {
        return Err(refusal(
            "-from must be the address of a Consul server, without a path",
        ));
    }
    let members: Vec<ListedMember> = get(&bridge.consul, ListedMember::PATH, &[]).await?;
    let first = bridge.consul.address().host();
    let all = ListedMember::server_addresses(&members)
        .into_iter()
        .map(|server| SocketAddr::new(server.ip(), *port).to_string());
    let mut addresses: Vec<_> = all.filter(|address| *address != first).collect();
    addresses.insert(0, first);
    let roots = tls
        .as_ref()
        .map(|tls| tls.files.roots())
        .transpose()?
        .unwrap_or_default();
    let limit = u32::try_from(description.debug_config.connections_max).ok();
    Ok(v1::ConsulServers {
        addresses,
        uses_tls: tls.is_some(),
        ca_certificates: roots.iter().map(|root| root.to_vec().into()).collect(),
        tls_server_name: tls
            .as_ref()
            .and_then(|tls| tls.files.server_name.clone())
            .unwrap_or_default(),
        connections_max: limit
            .filter(|limit| (1..CONNECTIONS_MAX).contains(limit))
            .unwrap_or(CONNECTIONS_MAX),
        has_acls: require_management_token(&bridge.consul, "Consul").await?,
    })
}
