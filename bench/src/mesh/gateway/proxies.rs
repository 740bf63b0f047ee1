//! Starts the gateways and the backend's sidecar, and writes their configuration files. The processes are killed when
//! dropped.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, Result};
use serde_json::{Value, json};

use super::super::application::{ApplicationProtocol, BenchCaller};
use super::super::proxies::{
    KilledOnDrop, ProxyTestbed, db_uri, envoy_address, envoy_cluster, envoy_command, envoy_http,
    envoy_tls, pair_of,
};
use super::external_client_target;
use crate::stopwatch::BenchStopwatch;

const READY_LIMIT: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum GatewayKind {
    Weft,
    Envoy,
}

impl GatewayKind {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Weft => "weft",
            Self::Envoy => "envoy",
        }
    }
}

/// Returns a loopback address in the subnet of the gateway benchmarks. Fails if the address is in use.
pub(super) fn unused_address(host: u8, port: u16) -> Result<SocketAddr> {
    let address = SocketAddr::from((Ipv4Addr::new(127, 0, 78, host), port));
    TcpListener::bind(address).with_context(|| format!("{address} is in use"))?;
    Ok(address)
}

/// The backend application's sidecar proxy.
#[derive(Debug)]
pub(super) struct Receiver {
    address: SocketAddr,
    _process: KilledOnDrop,
}

impl Receiver {
    pub(super) fn start(testbed: &ProxyTestbed) -> Result<Self> {
        let address = unused_address(1, 20_002)?;
        let mut command = pair_of(testbed, "called", address, testbed.application);
        let process = testbed.spawn("receiver", &mut command, Stdio::null())?;
        Ok(Self {
            address,
            _process: KilledOnDrop(process),
        })
    }
}

/// A running gateway.
#[derive(Debug)]
pub(super) struct BenchGateway {
    pub(super) kind: GatewayKind,
    /// Address to which clients connect.
    pub(super) entry: SocketAddr,
    pub(super) process: KilledOnDrop,
}

impl BenchGateway {
    /// Starts a gateway, and waits until a request succeeds. For Envoy, `routes` is the number of additional unused
    /// routes, each with its own upstream.
    pub(super) async fn ready(
        kind: GatewayKind,
        testbed: &ProxyTestbed,
        receiver: &Receiver,
        routes: usize,
    ) -> Result<Self> {
        let entry = unused_address(2 + kind as u8, 20_001)?;
        let mut command = match kind {
            GatewayKind::Weft => pair_of(testbed, "gateway", entry, receiver.address),
            GatewayKind::Envoy => {
                let config = envoy(testbed, entry, receiver.address, routes);
                fs::write(testbed.path("gateway.json"), config.to_string())?;
                envoy_command(testbed, "gateway.json")
            }
        };
        let name = format!("gateway-{}", kind.name());
        let process = KilledOnDrop(testbed.spawn(&name, &mut command, Stdio::null())?);
        let target = external_client_target(testbed, entry, ApplicationProtocol::Http)?;
        let waited = BenchStopwatch::start();
        let answered = async || BenchCaller::call(&target).await?.exchange().await;
        while let Err(error) = answered().await {
            if waited.elapsed() > READY_LIMIT {
                return Err(error.context("no answer within 30 s"));
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok(Self {
            kind,
            entry,
            process,
        })
    }
}

/// Returns an Envoy configuration equivalent to weft's gateway: TLS termination, one virtual host, path routing,
/// `x-forwarded-for`, and mutual TLS to the service.
fn envoy(testbed: &ProxyTestbed, entry: SocketAddr, to: SocketAddr, routes: usize) -> Value {
    let names: Vec<String> = (0..routes).map(|number| format!("db-{number}")).collect();
    let more = names
        .iter()
        .map(|name| (format!("/{name}/"), name.as_str()));
    let routes = more.chain([("/v1/".to_owned(), "db")]);
    let routes =
        routes.map(|(path, name)| json!({"match": {"prefix": path}, "route": {"cluster": name}}));
    let mut http = envoy_http("db", None);
    let settings = &mut http["typed_config"];
    settings["use_remote_address"] = true.into();
    settings["route_config"]["virtual_hosts"] =
        json!([{"name": "db", "domains": ["db"], "routes": routes.collect::<Vec<_>>()}]);
    let tls = json!({
        "alpn_protocols": ["h2", "http/1.1"],
        "tls_params": {"tls_maximum_protocol_version": "TLSv1_3"},
        "tls_certificates": [{
            "certificate_chain": {"filename": testbed.path("public.pem")},
            "private_key": {"filename": testbed.path("public.key")}
        }]
    });
    let clusters = names.iter().map(String::as_str).chain(["db"]);
    let clusters = clusters
        .map(|name| envoy_cluster(name, to, Some(envoy_tls(testbed, "web", Some(&db_uri())))));
    json!({"static_resources": {
        "listeners": [{"name": "tls", "address": envoy_address(entry), "filter_chains": [{
            "filters": [http],
            "transport_socket": {"name": "tls", "typed_config": {
                "@type": "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.DownstreamTlsContext",
                "common_tls_context": tls
            }}
        }]}],
        "clusters": clusters.collect::<Vec<_>>()
    }})
}
