//! Starts the gRPC ports, at which external Envoys get their configuration.
//!
//! Never: serves a request; `weft_xds` does.

use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use weft_config::RuntimeConfig;
use weft_server::{EnvoyConnections, Server};
use weft_xds::{XdsDependencies, XdsServer};

use crate::settings::xds::{grpc_addresses, peering_port_envoys};
use crate::tls::ConfiguredTls;

/// Connections from the peering port that wait for their first request.
const CONNECTIONS_WAITING_MAX: usize = 64;

/// Listens on the configured gRPC ports until `stop`. `role`: on a server, which also accepts Envoys at its peering port.
///
/// Errors: a port is in use, or TLS is not configured.
pub(crate) async fn start(
    config: &RuntimeConfig,
    tls: &ConfiguredTls,
    role: Option<&Server>,
    deps: XdsDependencies,
    registry: &Mutex<Registry>,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    let addresses = grpc_addresses(config, tls)?;
    let at_peering_port = peering_port_envoys(config, tls)?;
    if addresses.is_empty() && at_peering_port.is_none() {
        return Ok(());
    }
    let mut server = match XdsServer::bind(&addresses).await {
        Ok(server) => server,
        // With -dev, the port is on without being configured, perhaps beside another agent.
        Err(why) if config.dev => {
            tracing::warn!(error = %why, "Envoy cannot connect to this agent");
            return Ok(());
        }
        Err(why) => return Err(why.into()),
    };
    if let (Some(role), Some((tls, addresses))) = (role, at_peering_port) {
        let (accepted, connections) = mpsc::channel(CONNECTIONS_WAITING_MAX);
        server.accept_from(connections);
        role.attach_envoys(EnvoyConnections {
            tls,
            addresses,
            accepted,
        });
    }
    server.register_metrics(&mut registry.lock());
    tokio::spawn(server.run(deps, stop));
    Ok(())
}
