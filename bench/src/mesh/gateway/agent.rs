//! Benchmarks a gateway that a weft agent configures: its memory in a cluster with many services, and its request
//! latency while routes are added.
//!
//! The cluster has one server, whose agent runs both the gateway and the backend service. Any failed request fails the
//! benchmark.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use serde_json::{Value, json};

use super::super::application::{self, ApplicationProtocol, BenchCaller, CallTarget};
use super::super::proxies::ProxyTestbed;
use super::{PACED, external_client_target, memory};
use crate::cluster::{BenchCluster, BenchSystem};
use crate::http::{self, BenchConnection};
use crate::metrics::{RowMetrics, percentile};
use crate::stopwatch::BenchStopwatch;

/// Name of the benchmark that measures the memory of the gateway process.
pub(super) const SERVICES: &str = "services.10000";
/// Name of the benchmark that adds one route per second under load.
pub(super) const ROUTES: &str = "routes.1000";
const SERVICE_COUNT: usize = 10_000;
pub(super) const FEW_ROUTES: usize = 50;
const MANY_ROUTES: usize = 1_000;
const CHANGE_EVERY: Duration = Duration::from_secs(1);
const READY_LIMIT: Duration = Duration::from_secs(60);
/// Maximum time for a new route to take effect.
const CHANGE_LIMIT: Duration = Duration::from_secs(10);
/// Port on which the gateway listens.
const GATEWAY_PORT: u16 = 20_443;
const SIDECAR_PORT: u16 = 21_000;

/// A server whose agent runs a gateway.
struct AgentWithGateway {
    cluster: BenchCluster,
    api: BenchConnection,
    address: IpAddr,
}

/// Runs the benchmark `row`, which is either `SERVICES` or `ROUTES`.
pub(super) async fn measure(
    row: &str,
    testbed: &ProxyTestbed,
    weft: &BenchSystem,
    hosts: &[IpAddr],
    data: &Path,
    time: Duration,
) -> Result<RowMetrics> {
    let cluster = BenchCluster::ready(weft, &hosts[..1], data).await?;
    let mut agent = AgentWithGateway {
        api: BenchConnection::open(cluster.client(0)).await?,
        address: hosts[0],
        cluster,
    };
    agent.start_service(testbed).await?;
    if row == SERVICES {
        agent.register_services().await?;
    }
    let routes = match row {
        SERVICES => FEW_ROUTES,
        _ => MANY_ROUTES,
    };
    for number in 0..routes {
        agent.add_route(number).await?;
    }
    agent.start_gateway(testbed).await?;
    let entry = SocketAddr::new(agent.address, GATEWAY_PORT);
    let target = external_client_target(testbed, entry, ApplicationProtocol::Http)?;
    // Wait for the last route only, because it takes effect after all the other routes.
    wait_for(&target, routes - 1, READY_LIMIT).await?;
    let pid = agent.gateway_pid().await?;
    if row == SERVICES {
        application::run(PACED, on_route(&target, 0), time, &[pid]).await?;
        return memory(&[pid]);
    }
    let known = on_route(&target, routes / 2);
    let pids = [pid];
    let loading = application::run(PACED, known, time, &pids);
    tokio::pin!(loading);
    let mut added = routes;
    let mut micros = Vec::new();
    let mut seconds = tokio::time::interval(CHANGE_EVERY);
    let mut metrics = loop {
        let change = async {
            seconds.tick().await;
            agent.add_route(added).await?;
            wait_for(&target, added, CHANGE_LIMIT).await
        };
        tokio::select! {
            metrics = &mut loading => break metrics?,
            took = change => {
                micros.push(u32::try_from(took?.as_micros())?);
                added += 1;
            }
        }
    };
    let rate = metrics.get("rate_per_s").copied().unwrap_or_default();
    metrics.insert("requests", rate * time.as_secs_f64());
    #[expect(clippy::cast_precision_loss, reason = "one a second")]
    metrics.insert("changes", micros.len() as f64);
    metrics.insert("effective_ms", percentile(&mut micros, 0.5) / 1e3);
    metrics.extend(memory(&[pid])?);
    Ok(metrics)
}

impl AgentWithGateway {
    async fn put(&mut self, path: &str, body: &Value) -> Result<()> {
        self.api.put(path, &body.to_string()).await
    }

    /// Registers the service `db` with its proxy.
    async fn start_service(&mut self, testbed: &ProxyTestbed) -> Result<()> {
        let application = testbed.application;
        let address = application.ip();
        let port = application.port();
        let settings = json!({"Kind": "service-defaults", "Name": "db", "Protocol": "http"});
        self.put("/v1/config", &settings).await?;
        let service = json!({"Name": "db", "Address": address, "Port": port});
        let proxy = json!({
            "Name": "db-sidecar-proxy", "Kind": "connect-proxy",
            "Address": self.address, "Port": SIDECAR_PORT,
            "Proxy": {
                "DestinationServiceName": "db", "DestinationServiceID": "db",
                "LocalServiceAddress": address, "LocalServicePort": port
            }
        });
        for one in [service, proxy] {
            self.put("/v1/agent/service/register", &one).await?;
        }
        Ok(())
    }

    /// Registers many services that the gateway does not call.
    async fn register_services(&mut self) -> Result<()> {
        for number in 0..SERVICE_COUNT {
            let name = format!("many-{number}");
            let node = number / 100;
            let address = Ipv4Addr::new(127, 0, 79, u8::try_from(node + 1)?);
            let body = json!({
                "Node": format!("node-{node}"), "Address": address,
                "Service": {"ID": name, "Service": name, "Port": 8_080, "Tags": ["v1"]}
            });
            self.put("/v1/catalog/register", &body).await?;
        }
        Ok(())
    }

    async fn add_route(&mut self, number: usize) -> Result<()> {
        let route = json!({
            "Kind": "http-route", "Name": format!("route-{number}"),
            "Parents": [{"Kind": "api-gateway", "Name": "edge", "SectionName": "tls"}],
            "Rules": [{
                "Matches": [{"Path": {"Match": "prefix", "Value": path(number)}}],
                "Services": [{"Name": "db"}]
            }]
        });
        self.put("/v1/config", &route).await
    }

    async fn start_gateway(&mut self, testbed: &ProxyTestbed) -> Result<()> {
        let certificate = json!({
            "Kind": "inline-certificate", "Name": "public",
            "Certificate": fs::read_to_string(testbed.path("public.pem"))?,
            "PrivateKey": fs::read_to_string(testbed.path("public.key"))?
        });
        let tls = json!({"Certificates": [{"Kind": "inline-certificate", "Name": "public"}]});
        let gateway = json!({
            "Kind": "api-gateway", "Name": "edge",
            "Listeners": [{"Name": "tls", "Port": GATEWAY_PORT, "Protocol": "http", "TLS": tls}]
        });
        for entry in [certificate, gateway] {
            self.put("/v1/config", &entry).await?;
        }
        let service = json!({
            "Name": "edge", "Kind": "api-gateway", "Address": self.address, "Port": GATEWAY_PORT
        });
        self.put("/v1/agent/service/register", &service).await
    }

    /// Returns the PID of the process that runs the agent's proxies.
    async fn gateway_pid(&self) -> Result<u32> {
        let path = "/v1/agent/connect/proxies";
        let (_, body) = http::once(self.cluster.client(0), "GET", path, b"").await?;
        let proxies: Value = serde_json::from_slice(&body)?;
        let pid = proxies[0]["Process"]["PID"].as_u64();
        let pid = pid.with_context(|| format!("{path} names no process: {proxies}"))?;
        Ok(u32::try_from(pid)?)
    }
}

fn path(route: usize) -> String {
    format!("/route/{route}/")
}

fn on_route(target: &CallTarget, route: usize) -> CallTarget {
    CallTarget {
        path: path(route).into(),
        ..target.clone()
    }
}

/// Waits until the gateway forwards requests of this route.
async fn wait_for(target: &CallTarget, route: usize, limit: Duration) -> Result<Duration> {
    let target = on_route(target, route);
    let waited = BenchStopwatch::start();
    let answered = async || BenchCaller::call(&target).await?.exchange().await;
    while let Err(error) = answered().await {
        if waited.elapsed() > limit {
            return Err(error.context(format!("route {route} has no effect after {limit:?}")));
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    Ok(waited.elapsed())
}
