//! Measures the overhead of ACLs and of the audit log.
//!
//! This module creates the policies and the token for the measured requests. It then reruns the benchmarks of other
//! groups, so that the results can be compared.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Result, bail};
use serde_json::json;

use crate::acl_settings::{MANAGEMENT, MEASURED};
use crate::cluster::BenchCluster;
use crate::http;
use crate::rows::{self, RowSink};
use crate::stopwatch::BenchStopwatch;

const POLICIES: usize = 1_000;
const RULES: usize = 20;
/// Maximum time to wait for the ACL system to become ready after the first leader election.
const READY_LIMIT: Duration = Duration::from_secs(30);

/// Runs the `get` and `health` benchmarks with 1,000 policies and a token that has 20 rules.
pub(crate) async fn reads(
    cluster: &BenchCluster,
    time: Duration,
    found: RowSink<'_>,
) -> Result<()> {
    let leader = cluster.client(rows::leader(cluster).await?);
    create_measured_token(leader, &rules()).await?;
    for number in 1..POLICIES {
        let rules = format!(r#"key_prefix "team-{number}/" {{ policy = "write" }}"#);
        put(leader, "/v1/acl/policy", &policy(number, &rules)).await?;
    }
    for address in cluster.addresses() {
        let agent = SocketAddr::new(address, leader.port());
        let token = json!({"Token": MEASURED});
        put(agent, "/v1/agent/token/default", &token).await?;
    }
    let mut found = |row: String, metrics| found(format!("{row}.acl"), metrics);
    rows::get(cluster, time, &mut found).await?;
    rows::health(cluster, time, &mut found).await
}

/// Runs the `kv` benchmarks with the audit log enabled.
pub(crate) async fn audited_writes(
    cluster: &BenchCluster,
    time: Duration,
    found: RowSink<'_>,
) -> Result<()> {
    let mut found = |row: String, metrics| found(format!("{row}.audit"), metrics);
    rows::kv(cluster, time, &mut found).await
}

/// Returns ACL rules that grant only the permissions that the benchmarks need.
fn rules() -> String {
    let mut rules = vec![
        r#"key_prefix "bench/" { policy = "write" }"#.to_owned(),
        r#"node_prefix "bench-" { policy = "write" }"#.to_owned(),
        r#"service_prefix "svc" { policy = "write" }"#.to_owned(),
    ];
    for resource in ["key", "node", "service"] {
        rules.push(format!(r#"{resource}_prefix "" {{ policy = "deny" }}"#));
    }
    for number in rules.len()..RULES {
        rules.push(format!(r#"service "app-{number}" {{ policy = "write" }}"#));
    }
    rules.join("\n")
}

fn policy(number: usize, rules: &str) -> serde_json::Value {
    json!({"Name": format!("bench-{number}"), "Rules": rules})
}

/// Creates the token [`MEASURED`] with these rules.
pub(crate) async fn create_measured_token(server: SocketAddr, rules: &str) -> Result<()> {
    put(server, "/v1/acl/policy", &policy(0, rules)).await?;
    let token = json!({"SecretID": MEASURED, "Policies": [{"Name": "bench-0"}]});
    put(server, "/v1/acl/token", &token).await
}

/// Sends a PUT request with the management token. Retries on an error status, because the ACL system becomes ready some
/// time after the first election.
pub(crate) async fn put(agent: SocketAddr, path: &str, body: &serde_json::Value) -> Result<()> {
    let target = format!("{path}?token={MANAGEMENT}");
    let waited = BenchStopwatch::start();
    loop {
        let (status, answer) =
            http::once(agent, "PUT", &target, body.to_string().as_bytes()).await?;
        if status == 200 {
            return Ok(());
        }
        if waited.elapsed() > READY_LIMIT {
            bail!(
                "{path}: status {status}: {}",
                String::from_utf8_lossy(&answer)
            );
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}
