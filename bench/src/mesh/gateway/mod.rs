//! Gateway benchmarks: clients outside the mesh call a service over TLS, through weft's gateway and through Envoy.
//!
//! Both gateways use one thread for traffic, and reach the service over mutual TLS through the same weft sidecar. The
//! sidecar's CPU time is not counted. Any failed request fails the benchmark.
//!
//! `proxies` starts the gateways, `token` measures token verification, and `agent` measures a gateway that a weft agent
//! configures.

mod agent;
mod proxies;
mod token;

use std::fs;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use tokio_rustls::rustls::crypto::aws_lc_rs;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use self::proxies::{BenchGateway, GatewayKind};
use super::application::{self, ApplicationProtocol, BenchApplication, CallTarget, MeshLoad};
use super::proxies::ProxyTestbed;
use super::{CONNECT, LONG, MeshBenchmark, MeshRow, MeshRowSink, memory, paced};
use crate::cluster::BenchSystem;
use crate::metrics::RowMetrics;

/// The gateway benchmarks in order, with memory first. Each entry has the client's protocol; the backend always uses
/// HTTP/1.1.
const ROWS: [(&str, ApplicationProtocol, MeshRow); 6] = [
    ("rss", ApplicationProtocol::Http, MeshRow::Rss),
    ("http.long.16", ApplicationProtocol::Http, LONG),
    ("http.paced.2000", ApplicationProtocol::Http, paced(2_000)),
    ("http.connect.8", ApplicationProtocol::Http, CONNECT),
    ("http2.long.16", ApplicationProtocol::Http2, LONG),
    ("http2.paced.2000", ApplicationProtocol::Http2, paced(2_000)),
];

/// Runs all gateway benchmarks once. `weft` holds the executable and the addresses for the benchmarks that need an
/// agent.
pub(crate) async fn round(
    plan: &MeshBenchmark,
    round: usize,
    data: &Path,
    weft: Option<(&BenchSystem, &[IpAddr])>,
    found: MeshRowSink<'_>,
) -> Result<()> {
    let application = BenchApplication::start(1, ApplicationProtocol::Http)?;
    let testbed = ProxyTestbed::new(plan, data, application)?;
    let rows = ROWS.iter().filter(|(name, ..)| plan.wants(name));
    let rows: Vec<_> = rows.collect();
    if !rows.is_empty() {
        turns(plan, round, &testbed, &rows, found).await?;
    }
    if plan.wants(token::ROW) {
        let metrics = token::measure(&testbed, plan.time).await;
        found("weft", format!("gateway.{}", token::ROW), metrics);
    }
    for row in [agent::SERVICES, agent::ROUTES] {
        if !plan.wants(row) {
            continue;
        }
        let metrics = match weft {
            Some((weft, hosts)) => {
                agent::measure(row, &testbed, weft, hosts, data, plan.time).await
            }
            None => Err(anyhow::anyhow!("needs --weft PATH")),
        };
        found("weft", format!("gateway.{row}"), metrics);
        if row == agent::SERVICES && plan.beside.iter().any(|name| name == "envoy") {
            let metrics = envoy_with_routes(&testbed, plan.time).await;
            found("envoy", format!("gateway.{row}"), metrics);
        }
    }
    Ok(())
}

async fn turns(
    plan: &MeshBenchmark,
    round: usize,
    testbed: &ProxyTestbed,
    rows: &[&(&'static str, ApplicationProtocol, MeshRow)],
    found: MeshRowSink<'_>,
) -> Result<()> {
    let receiver = proxies::Receiver::start(testbed)?;
    let mut gateways = Vec::new();
    for kind in [GatewayKind::Weft, GatewayKind::Envoy] {
        let is_wanted =
            kind == GatewayKind::Weft || plan.beside.iter().any(|name| name == kind.name());
        if !is_wanted {
            continue;
        }
        match BenchGateway::ready(kind, testbed, &receiver, 0).await {
            Ok(gateway) => gateways.push(gateway),
            Err(error) => found(kind.name(), "gateway.start".to_owned(), Err(error)),
        }
    }
    let turns = gateways.len().max(1);
    gateways.rotate_left((round - 1) % turns);
    for (name, protocol, row) in rows {
        for gateway in &gateways {
            let metrics = measure(*row, gateway, testbed, *protocol, plan.time).await;
            found(gateway.kind.name(), format!("gateway.{name}"), metrics);
        }
    }
    Ok(())
}

async fn measure(
    row: MeshRow,
    gateway: &BenchGateway,
    testbed: &ProxyTestbed,
    protocol: ApplicationProtocol,
    time: Duration,
) -> Result<RowMetrics> {
    let pids = [gateway.process.0.id()];
    match row {
        MeshRow::Rss | MeshRow::Quiet => memory(&pids),
        MeshRow::Load(load) => {
            let target = external_client_target(testbed, gateway.entry, protocol)?;
            let metrics = application::run(load, target, time, &pids).await;
            metrics.with_context(|| format!("through {}", gateway.kind.name()))
        }
    }
}

/// Measures the memory of an Envoy with the same number of routes and the same load as weft's gateway.
async fn envoy_with_routes(testbed: &ProxyTestbed, time: Duration) -> Result<RowMetrics> {
    let receiver = proxies::Receiver::start(testbed)?;
    let gateway = BenchGateway::ready(GatewayKind::Envoy, testbed, &receiver, agent::FEW_ROUTES);
    let gateway = gateway.await?;
    let pids = [gateway.process.0.id()];
    let target = external_client_target(testbed, gateway.entry, ApplicationProtocol::Http)?;
    application::run(PACED, target, time, &pids).await?;
    memory(&pids)
}

const PACED: MeshLoad = MeshLoad::Paced {
    connections: 16,
    per_second: 1_000,
};

/// Returns the call settings of a client outside the mesh, which uses TLS and trusts the gateway's certificate.
fn external_client_target(
    testbed: &ProxyTestbed,
    address: std::net::SocketAddr,
    protocol: ApplicationProtocol,
) -> Result<CallTarget> {
    let certificate = fs::read(testbed.path("public.pem"))?;
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(&certificate)?)?;
    let provider = Arc::new(aws_lc_rs::default_provider());
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    let version: &[u8] = match protocol.http() {
        Some(2) => b"h2",
        _ => b"http/1.1",
    };
    config.alpn_protocols = vec![version.to_vec()];
    Ok(CallTarget {
        tls: Some(Arc::new(config)),
        ..CallTarget::new(address, protocol)
    })
}
