//! Starts an agent at each end of the link, and configures the routes between them.
//!
//! The near agent runs the caller's sidecar. The far agent runs the services' sidecars and a gateway. Both processes
//! are killed when dropped.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result};
use serde_json::{Value, json};
use weft_harness::netns::in_namespace;
use weft_harness::process::{Process, log_tail};

use super::link::{FAR, FAR_NAMESPACE, NEAR};
use super::transfer::{TransferClient, TransferProtocol};
use crate::http::BenchConnection;
use crate::stopwatch::BenchStopwatch;

const READY_LIMIT: Duration = Duration::from_secs(60);
const ATTEMPT_LIMIT: Duration = Duration::from_secs(10);

/// A route through the mesh from a client at the near end of the link to an application at the far end.
#[derive(Debug, Clone, Copy)]
pub(super) struct FarRoute {
    /// Name of the route. For a sidecar route, this is also the name and the protocol of the service.
    pub(super) name: &'static str,
    pub(super) protocol: TransferProtocol,
    pub(super) entry: (Ipv4Addr, u16),
}

pub(super) const SIDECARS: [FarRoute; 3] = [
    sidecars("tcp", TransferProtocol::Http1, 5_000),
    sidecars("http", TransferProtocol::Http1, 5_001),
    sidecars("http2", TransferProtocol::Http2, 5_002),
];

pub(super) const GATEWAY: FarRoute = FarRoute {
    name: "gateway",
    protocol: TransferProtocol::Http2,
    entry: (FAR, 8_080),
};

const fn sidecars(name: &'static str, protocol: TransferProtocol, port: u16) -> FarRoute {
    FarRoute {
        name,
        protocol,
        entry: (Ipv4Addr::LOCALHOST, port),
    }
}

/// Starts both agents, and waits until a request succeeds on every route.
pub(super) async fn start(weft: &Path, folder: &Path) -> Result<[Process; 2]> {
    let near = spawn(weft, folder, "near", near_settings())?;
    let far = in_namespace(FAR_NAMESPACE, || spawn(weft, folder, "far", far_settings()))??;
    let logs = || ["near.log", "far.log"].map(|log| log_tail(&folder.join(log), 5));
    configure()
        .await
        .with_context(|| format!("the agents are not ready\n{}", logs().join("\n")))?;
    Ok([near, far])
}

fn spawn(weft: &Path, folder: &Path, node: &str, mut settings: Value) -> Result<Process> {
    settings["node_name"] = node.into();
    settings["data_dir"] = json!(folder.join(node));
    // This setting affects only traffic between agents. Proxies always use mutual TLS.
    settings["allow_unencrypted"] = true.into();
    settings["proxy"] = json!({"in_process": true});
    let file = folder.join(format!("{node}.json"));
    fs::write(&file, settings.to_string())?;
    let mut command = Command::new(weft);
    command
        .env_clear()
        .args(["agent", "-config-file"])
        .arg(&file);
    Ok(Process::spawn(&mut command, &file.with_extension("log"))?)
}

fn near_settings() -> Value {
    let upstreams = SIDECARS
        .map(|route| json!({"destination_name": route.name, "local_bind_port": route.entry.1}));
    let sidecar = json!({"proxy": {"upstreams": upstreams}});
    json!({
        "server": true, "bootstrap_expect": 1, "bind_addr": NEAR,
        "services": [{"name": "caller", "port": 9_000, "connect": {"sidecar_service": sidecar}}]
    })
}

fn far_settings() -> Value {
    let mut services = vec![
        json!({"kind": "api-gateway", "name": "edge", "address": FAR, "port": GATEWAY.entry.1}),
    ];
    services.extend(SIDECARS.map(|route| {
        json!({
            "name": route.name, "port": route.protocol.port(),
            "connect": {"sidecar_service": {}}
        })
    }));
    json!({"bind_addr": FAR, "retry_join": [NEAR], "retry_interval": "1s", "services": services})
}

fn config_entries() -> Vec<Value> {
    // Set a long request timeout, because an endless upload never gets a response.
    let mut entries = Vec::from(SIDECARS.map(|FarRoute { name, .. }| {
        json!({
            "Kind": "service-defaults", "Name": name, "Protocol": name,
            "LocalRequestTimeoutMs": 3_600_000
        })
    }));
    let listener = json!({"Name": "web", "Port": GATEWAY.entry.1, "Protocol": "http2"});
    entries.push(json!({"Kind": "api-gateway", "Name": "edge", "Listeners": [listener]}));
    entries.push(json!({
        "Kind": "http-route", "Name": "all", "Parents": [{"Name": "edge"}],
        "Rules": [{"Services": [{"Name": "http2"}]}]
    }));
    entries
}

async fn configure() -> Result<()> {
    let api = SocketAddr::from((Ipv4Addr::LOCALHOST, 8_500));
    for entry in config_entries() {
        let body = entry.to_string();
        until_ok(async || {
            BenchConnection::open(api)
                .await?
                .put("/v1/config", &body)
                .await
        })
        .await?;
    }
    for route in [GATEWAY].into_iter().chain(SIDECARS) {
        let request = async || {
            let mut client = TransferClient::connect(route.entry.into(), route.protocol).await?;
            client.small_request().await
        };
        until_ok(request).await.context(route.name)?;
    }
    Ok(())
}

async fn until_ok(attempt: impl AsyncFn() -> Result<()>) -> Result<()> {
    let waited = BenchStopwatch::start();
    loop {
        let result = tokio::time::timeout(ATTEMPT_LIMIT, attempt()).await;
        if matches!(result, Ok(Ok(()))) || waited.elapsed() > READY_LIMIT {
            return result?;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
