//! Benchmarks service registration and large catalogs.
//!
//! Covers registration through the agent API and the catalog API, health reads from a follower, and the cost of 10,000
//! instances. These benchmarks fill the catalog, so they must not share servers with a benchmark that needs an empty
//! catalog.

use std::cell::Cell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, bail};

use crate::cluster::BenchCluster;
use crate::http::{self, BenchConnection};
use crate::load::{self, LoadSettings, LoadTally};
use crate::metrics::RowMetrics;
use crate::procfs;
use crate::rows::{self, RowSink};
use crate::stopwatch::BenchStopwatch;

/// Number of instances that the registration benchmarks cycle through. It exceeds the number of concurrent requests.
const INSTANCES: u64 = 2_000;
const VISIBLE_LIMIT: Duration = Duration::from_secs(15);
/// Number of instances per service in the large-catalog benchmarks.
pub(crate) const PER_SERVICE: u64 = 50;
const MANY_CONNECTIONS: u64 = 32;

/// Benchmarks registration at the leader, first through the catalog API over 64 connections and then through the agent
/// API.
pub(crate) async fn register(
    cluster: &BenchCluster,
    time: Duration,
    found: RowSink<'_>,
) -> Result<()> {
    let target = cluster.client(rows::leader(cluster).await?);
    let load = LoadSettings {
        target,
        connections: 64,
        time,
        pids: cluster.pids(),
    };
    let metrics = load::run(&load, |n, out| {
        http::request(
            out,
            "PUT",
            "/v1/catalog/register",
            instance(n % INSTANCES, n).as_bytes(),
        )
    })
    .await?;
    found("register.catalog.64".to_owned(), metrics);
    let metrics = register_with_agent(target, time, cluster.pids()).await?;
    found("register.agent.8".to_owned(), metrics);
    Ok(())
}

/// Benchmarks registration through the agent API over 8 connections. An operation completes when the service appears in
/// the catalog.
pub(crate) async fn register_with_agent(
    target: SocketAddr,
    time: Duration,
    pids: Vec<u32>,
) -> Result<RowMetrics> {
    let tally = Rc::new(LoadTally::default());
    let connections = 8;
    let local = tokio::task::LocalSet::new();
    let failed = Rc::new(Cell::new(None));
    for _ in 0..connections {
        let tally = Rc::clone(&tally);
        let failed = Rc::clone(&failed);
        local.spawn_local(async move {
            if let Err(error) = register_until_visible(target, &tally).await {
                failed.set(Some(error));
            }
        });
    }
    let load = LoadSettings {
        target,
        connections,
        time,
        pids,
    };
    let metrics = load::measure(local, &tally, &load).await?;
    failed.take().map_or(Ok(metrics), Err)
}

/// Repeatedly registers a service with the agent and polls the catalog until the new port appears.
async fn register_until_visible(target: SocketAddr, tally: &LoadTally) -> Result<()> {
    let mut connection = BenchConnection::open(target).await?;
    let mut request = Vec::new();
    while !tally.over.get() {
        let n = tally.number();
        let id = n % INSTANCES;
        let port = 1_024 + n % 60_000;
        let body = format!(r#"{{"ID":"ag-{id}","Name":"ag-{id}","Tags":["v1"],"Port":{port}}}"#);
        let clock = BenchStopwatch::start();
        http::request(
            &mut request,
            "PUT",
            "/v1/agent/service/register",
            body.as_bytes(),
        );
        let status = connection.exchange(&request).await?;
        if status != 200 {
            bail!("agent/service/register: status {status}");
        }
        http::request(
            &mut request,
            "GET",
            &format!("/v1/catalog/service/ag-{id}?stale"),
            b"",
        );
        let wanted = format!("\"ServicePort\":{port},");
        loop {
            let status = connection.exchange(&request).await?;
            let body = String::from_utf8_lossy(connection.body());
            // Both weft and Consul return compact JSON by default, so the pattern needs no whitespace.
            if status == 200 && body.contains(&wanted) {
                break;
            }
            if clock.elapsed() > VISIBLE_LIMIT {
                bail!("ag-{id} was not in the catalog after 15 s");
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        tally.record(clock.elapsed(), true);
    }
    Ok(())
}

/// Reads `/v1/health/service` with 100 instances from a follower, over 8 connections.
pub(crate) async fn health_at_follower(
    cluster: &BenchCluster,
    time: Duration,
    found: RowSink<'_>,
) -> Result<()> {
    let leader = rows::leader(cluster).await?;
    rows::register(cluster, leader, 100).await?;
    let load = LoadSettings {
        target: cluster.client((leader + 1) % 3),
        connections: 8,
        time,
        pids: cluster.pids(),
    };
    let metrics = load::run(&load, |_, out| {
        http::request(out, "GET", "/v1/health/service/svc100", b"")
    })
    .await?;
    found("health.100.follower".to_owned(), metrics);
    Ok(())
}

/// Registers many instances, 50 per service. Measures the time, and the servers' memory afterwards.
pub(crate) async fn load_many(
    cluster: &BenchCluster,
    instances: u64,
    found: RowSink<'_>,
) -> Result<()> {
    let metrics = register_many(cluster, instances).await?;
    found(format!("load.{instances}"), metrics);
    Ok(())
}

/// Registers the instances for [`load_many`], and returns the load time and the memory usage.
pub(crate) async fn register_many(cluster: &BenchCluster, instances: u64) -> Result<RowMetrics> {
    let target = cluster.client(rows::leader(cluster).await?);
    let before = rss(cluster)?;
    let clock = BenchStopwatch::start();
    let mut tasks = tokio::task::JoinSet::new();
    for first in 0..MANY_CONNECTIONS {
        tasks.spawn(async move {
            let mut connection = BenchConnection::open(target).await?;
            let mut request = Vec::new();
            for n in (first..instances).step_by(usize::try_from(MANY_CONNECTIONS)?) {
                http::request(
                    &mut request,
                    "PUT",
                    "/v1/catalog/register",
                    instance(n, 0).as_bytes(),
                );
                let status = connection.exchange(&request).await?;
                if status != 200 {
                    bail!("instance {n}: status {status}");
                }
            }
            Ok(())
        });
    }
    while let Some(ended) = tasks.join_next().await {
        ended??;
    }
    let took = clock.elapsed();
    tokio::time::sleep(Duration::from_secs(3)).await;
    let (status, body) = http::once(
        target,
        "GET",
        &format!("/v1/health/service/many-{}", (instances - 1) / PER_SERVICE),
        b"",
    )
    .await?;
    let seen = String::from_utf8_lossy(&body)
        .matches("\"ServiceName\"")
        .count();
    if status != 200 || seen != usize::try_from(PER_SERVICE)? {
        bail!("the last service has {seen} checks of {PER_SERVICE}, status {status}");
    }
    let now = rss(cluster)?;
    #[expect(clippy::cast_precision_loss, reason = "counts far below 2^52")]
    let metrics = RowMetrics::from([
        ("load_s", took.as_secs_f64()),
        ("rate_per_s", instances as f64 / took.as_secs_f64()),
        ("rss_mib", now),
        ("rss_grown_mib", now - before),
    ]);
    Ok(metrics)
}

fn rss(cluster: &BenchCluster) -> Result<f64> {
    let mut all = Vec::new();
    for pid in cluster.pids() {
        #[expect(clippy::cast_precision_loss, reason = "sizes far below 2^52")]
        all.push(procfs::memory(pid)?.rss_kib as f64 / 1024.0);
    }
    all.into_iter().reduce(f64::max).context("running servers")
}

/// Returns the registration body of instance `n`, on its own node and with one check. `salt` determines the port.
pub(crate) fn instance(n: u64, salt: u64) -> String {
    let service = n / PER_SERVICE;
    let address = format!("10.{}.{}.{}", 1 + n / 62_500, n / 250 % 250, n % 250 + 1);
    let port = 1_024 + salt % 60_000;
    format!(
        r#"{{"Node":"many-{n}","Address":"{address}","NodeMeta":{{"rack":"r{}"}},
        "Service":{{"ID":"many-{service}-{n}","Service":"many-{service}","Tags":["v1","http"],"Address":"{address}","Port":{port},"Meta":{{"version":"1"}}}},
        "Check":{{"CheckID":"service:many-{service}-{n}","Name":"alive","Status":"passing","ServiceID":"many-{service}-{n}","Output":"HTTP GET: 200 OK"}}}}"#,
        n % 4
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instance_registrations_are_valid_json_and_distinct() {
        for (n, salt) in [(0, 0), (99_999, 70_000)] {
            let value: serde_json::Value = serde_json::from_str(&instance(n, salt)).unwrap();
            assert_eq!(value["Node"], format!("many-{n}"));
        }
        assert_ne!(instance(1, 0), instance(1, 1));
        assert_ne!(instance(1, 0), instance(2, 0));
    }
}
