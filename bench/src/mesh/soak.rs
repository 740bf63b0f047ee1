//! Sends requests continuously while the configuration changes, and fails if any request fails.
//!
//! This benchmark runs only when selected: `--rows soak --seconds 100`.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;

use super::application::{
    self, ApplicationProtocol, BenchApplication, BenchCaller, CallTarget, MeshLoad,
};
use super::change::{ChangingProxy, endpoints, entry};
use super::proxies::{BenchProxyKind, ProxyTestbed};
use super::{MeshBenchmark, MeshRowSink};
use crate::metrics::RowMetrics;
use crate::stopwatch::BenchStopwatch;

pub(super) const ROW: &str = "soak";
const CHANGE_EVERY: Duration = Duration::from_secs(2);
const READY_LIMIT: Duration = Duration::from_secs(30);

/// Switches a thousand upstreams to another endpoint every two seconds, while one of them is under full load.
pub(super) async fn row(plan: &MeshBenchmark, data: &Path, found: MeshRowSink<'_>) -> Result<()> {
    let application = BenchApplication::start(1, ApplicationProtocol::Http)?;
    let testbed = ProxyTestbed::new(plan, data, application)?;
    found("weft", format!("mesh.{ROW}"), measure(plan, &testbed).await);
    Ok(())
}

async fn measure(plan: &MeshBenchmark, testbed: &ProxyTestbed) -> Result<RowMetrics> {
    let (called, endpoints) = endpoints(testbed)?;
    let mut proxy = ChangingProxy::start(BenchProxyKind::Weft, testbed, &endpoints)?;
    let waited = BenchStopwatch::start();
    let answered = async || {
        let mut caller = BenchCaller::open(entry(0), testbed.protocol).await?;
        caller.exchange().await
    };
    while let Err(error) = answered().await {
        if waited.elapsed() > READY_LIMIT {
            return Err(error.context("no answer within 30 s"));
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let mut pids: Vec<u32> = called.iter().map(|one| one.0.id()).collect();
    pids.push(proxy.process.0.id());
    let load = MeshLoad::Long { connections: 16 };
    let target = CallTarget::new(entry(0), testbed.protocol);
    let loading = application::run(load, target, plan.time, &pids);
    tokio::pin!(loading);
    let mut changes = 0;
    let mut metrics = loop {
        tokio::select! {
            metrics = &mut loading => break metrics?,
            () = tokio::time::sleep(CHANGE_EVERY) => {
                changes += 1;
                proxy.route_to(testbed, changes % 2, &endpoints)?;
            }
        }
    };
    let rate = metrics.get("rate_per_s").copied().unwrap_or_default();
    metrics.insert("requests", rate * plan.time.as_secs_f64());
    #[expect(clippy::cast_precision_loss, reason = "one every two seconds")]
    metrics.insert("changes", changes as f64);
    Ok(metrics)
}
