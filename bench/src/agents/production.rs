//! Benchmarks a production setup: mutual TLS, encrypted gossip, default-deny ACLs, and requests through a client agent.
//!
//! This module creates a least-privilege token and then reruns the client agent benchmarks.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;

use crate::acl;
use crate::agents;
use crate::cluster::BenchCluster;
use crate::rows::{self, RowSink};

const RULES: &str = r#"key_prefix "bench/" { policy = "write" } node_prefix "" { policy = "read" }
    service_prefix "svc" { policy = "read" } service_prefix "ag-" { policy = "write" }"#;

/// Runs the benchmarks of [`agents::one`] with a least-privilege token.
pub(crate) async fn rows(
    cluster: &BenchCluster,
    time: Duration,
    data: &Path,
    wanted: &[String],
    found: RowSink<'_>,
) -> Result<()> {
    let leader = cluster.client(rows::leader(cluster).await?);
    acl::create_measured_token(leader, RULES).await?;
    let mut found = |row: String, metrics| found(format!("{row}.production"), metrics);
    agents::one(cluster, time, data, wanted, &mut found).await
}
