//! Benchmarks the xDS control plane: one agent configures 1,000 proxies, and pushes an endpoint change to all of them.
//!
//! The proxies are simulated in this process. No Envoy is started and no traffic is proxied.
//!
//! Source: Envoy docs, "xDS REST and gRPC protocol", "Incremental xDS"; field numbers of `DeltaDiscoveryRequest` and
//! `DeltaDiscoveryResponse`.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use anyhow::Result;
use tokio::net::TcpStream;
use tokio::task::{LocalSet, spawn_local};

use crate::change_board::ChangeBoard;
use crate::cluster::{BenchCluster, BenchFeature, BenchSystem, ENVOY_PORT};
use crate::grpc::{self, GrpcCall};
use crate::http::BenchConnection;
use crate::procfs;
use crate::rows::{self, RowSink};

const PROXIES: u16 = 1_000;
/// First port of the proxies. Their upstream listeners use the same ports on a different address.
const FIRST_PORT: u16 = 21_000;
const CHANGES: u16 = 10;
const CHANGE_PAUSE: Duration = Duration::from_millis(500);
const CHANGE_LIMIT: Duration = Duration::from_secs(30);
const READY_LIMIT: Duration = Duration::from_secs(120);
/// Delay between opening two connections.
const CONNECT_PAUSE: Duration = Duration::from_millis(5);
const RECONNECT_PAUSE: Duration = Duration::from_secs(1);
const METHOD: &str =
    "/envoy.service.discovery.v3.AggregatedDiscoveryService/DeltaAggregatedResources";
const CLUSTERS: &[u8] = b"type.googleapis.com/envoy.config.cluster.v3.Cluster";
const ENDPOINTS: &[u8] = b"type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment";

pub(crate) async fn proxies(
    system: &BenchSystem,
    hosts: &[IpAddr],
    data: &Path,
    found: RowSink<'_>,
) -> Result<()> {
    let system = BenchSystem {
        feature: Some(BenchFeature::EnvoyPort),
        ..system.clone()
    };
    let cluster = BenchCluster::ready(&system, hosts, data).await?;
    let leader = rows::leader(&cluster).await?;
    rows::register_with(&cluster, leader, &database(0)).await?;
    let agent = cluster.client(leader);
    register_proxies(agent).await?;
    let board = Rc::new(ChangeBoard::default());
    let count = usize::from(PROXIES);
    let pid = cluster.pids()[leader];
    let measured = async {
        board.begin();
        for number in 0..PROXIES {
            let board = Rc::clone(&board);
            let agent = SocketAddr::new(agent.ip(), ENVOY_PORT);
            spawn_local(async move {
                let mut seen = 0;
                // Reconnect as Envoy does, because the agent may not have the proxy's configuration yet.
                while let Err(error) = follow(number, agent, &board, &mut seen).await {
                    if seen > 0 {
                        return board.fail(error.context(format!("proxy {number}")));
                    }
                    board.retry(&error);
                    tokio::time::sleep(RECONNECT_PAUSE).await;
                }
            });
            tokio::time::sleep(CONNECT_PAUSE).await;
        }
        board.wait_all(count, READY_LIMIT).await?;
        board.reset();
        let cpu = procfs::cpu(pid)?;
        for change in 1..=CHANGES {
            tokio::time::sleep(CHANGE_PAUSE).await;
            board.begin();
            rows::register_with(&cluster, leader, &database(change)).await?;
            board.wait_all(count, CHANGE_LIMIT).await?;
        }
        let cpu = (procfs::cpu(pid)? - cpu).as_secs_f64() * 1e6;
        let mut metrics = board.metrics();
        let operations = f64::from(CHANGES) * f64::from(PROXIES);
        #[expect(clippy::cast_precision_loss, reason = "sizes far below 2^52")]
        metrics.extend([
            ("cpu_us_per_op", cpu / operations),
            ("rss_mib", procfs::memory(pid)?.rss_kib as f64 / 1024.0),
        ]);
        anyhow::Ok(metrics)
    };
    let metrics = LocalSet::new().run_until(measured).await?;
    found(format!("proxy.change.{PROXIES}"), metrics);
    Ok(())
}

/// Returns the registration body of the sidecar proxy of `db`. Each value of `change` gives a different port.
fn database(change: u16) -> String {
    let port = FIRST_PORT + change;
    format!(
        r#"{{"Node":"db","Address":"127.0.79.1","Service":{{"Kind":"connect-proxy","ID":"db-proxy","Service":"db-sidecar-proxy",
        "Address":"127.0.79.1","Port":{port},"Proxy":{{"DestinationServiceName":"db"}}}}}}"#
    )
}

/// Registers the instances of the service `web` with an agent, each with a proxy that calls `db`.
async fn register_proxies(agent: SocketAddr) -> Result<()> {
    let mut connection = BenchConnection::open(agent).await?;
    for number in 0..PROXIES {
        let port = FIRST_PORT + number;
        let service = format!(r#"{{"ID":"web-{number}","Name":"web","Port":8080}}"#);
        let proxy = format!(
            r#"{{"ID":"{}","Name":"web-sidecar-proxy","Kind":"connect-proxy","Port":{port},"Proxy":{{
            "DestinationServiceName":"web","DestinationServiceID":"web-{number}","LocalServicePort":8080,
            "Upstreams":[{{"DestinationName":"db","LocalBindAddress":"127.0.78.1","LocalBindPort":{port}}}]}}}}"#,
            proxy_id(number)
        );
        for body in [service, proxy] {
            connection.put("/v1/agent/service/register", &body).await?;
        }
    }
    Ok(())
}

fn proxy_id(number: u16) -> String {
    format!("web-{number}-proxy")
}

/// Subscribes to a proxy's configuration over delta xDS, as Envoy does, until the stream ends.
async fn follow(number: u16, agent: SocketAddr, board: &ChangeBoard, seen: &mut u32) -> Result<()> {
    let stream = TcpStream::connect(agent).await?;
    stream.set_nodelay(true)?;
    let node = grpc::field(1, proxy_id(number).as_bytes());
    let first = [grpc::field(1, &node), grpc::field(2, CLUSTERS)].concat();
    let mut call = GrpcCall::open(stream, METHOD, &first).await?;
    let mut has_endpoints = false;
    loop {
        let response = call.receive().await?;
        let field = |number| grpc::contents(&response, number).first().copied();
        let kind = field(4).unwrap_or_default();
        let nonce = field(5).unwrap_or_default();
        call.send(&[grpc::field(2, kind), grpc::field(6, nonce)].concat())?;
        if kind == ENDPOINTS {
            board.receive(seen);
        } else if kind == CLUSTERS && !has_endpoints {
            has_endpoints = true;
            let mut subscription = grpc::field(2, ENDPOINTS);
            for cluster in grpc::contents(&response, 2) {
                let names = grpc::contents(cluster, 3);
                subscription.extend(names.iter().flat_map(|name| grpc::field(3, name)));
            }
            call.send(&subscription)?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proxy_registration_is_valid_json_with_changed_port() {
        let value: serde_json::Value = serde_json::from_str(&database(7)).unwrap();
        assert_eq!(value["Service"]["Port"], 21_007);
    }
}
