//! Settings of the gRPC ports that Envoy proxies connect to.

use std::net::SocketAddr;

use weft_config::RuntimeConfig;
use weft_config::runtime::ListenAddr;
use weft_xds::{GrpcAddress, GrpcTlsSource};

use crate::tls::ConfiguredTls;

/// Returns the addresses on which to accept Envoy connections, which may be empty. On servers, the TLS addresses are
/// returned by [`peering_port_envoys`] instead.
pub(crate) fn grpc_addresses(
    config: &RuntimeConfig,
    tls: &ConfiguredTls,
) -> anyhow::Result<Vec<GrpcAddress>> {
    let mode = config.unix_sockets.mode;
    let clear = config.network.grpc.iter().map(|address| match address {
        ListenAddr::Ip(address) => GrpcAddress::Tcp(*address),
        ListenAddr::Unix(path) => GrpcAddress::Unix(path.clone(), mode),
    });
    let mut addresses: Vec<GrpcAddress> = clear.collect();
    for address in &config.network.grpc_tls {
        match address {
            ListenAddr::Ip(_) if config.server => {}
            ListenAddr::Ip(address) => addresses.push(GrpcAddress::Tls(*address, tls.grpc()?)),
            ListenAddr::Unix(path) => anyhow::bail!(
                "addresses.grpc_tls: {} is a unix socket; set it in addresses.grpc instead",
                path.display()
            ),
        }
    }
    Ok(addresses)
}

/// Returns the TLS configuration and addresses for accepting Envoy connections on a server's peering port, or `None` if
/// this is not enabled.
pub(crate) fn peering_port_envoys(
    config: &RuntimeConfig,
    tls: &ConfiguredTls,
) -> anyhow::Result<Option<(GrpcTlsSource, Vec<SocketAddr>)>> {
    let listeners = config.network.grpc_tls.iter();
    let addresses = listeners.filter_map(|listener| match listener {
        ListenAddr::Ip(address) => Some(*address),
        ListenAddr::Unix(_) => None,
    });
    let addresses: Vec<SocketAddr> = addresses.collect();
    if !config.server || addresses.is_empty() {
        return Ok(None);
    }
    Ok(Some((tls.grpc()?, addresses)))
}
