//! Measures how the servers' resource usage grows with the catalog, by running the same workload with 1,000, 10,000 and
//! 100,000 instances.
//!
//! Reports a growth exponent for each metric. Only weft is measured.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::catalog::{self, PER_SERVICE};
use crate::cluster::{BenchCluster, BenchSystem};
use crate::failover;
use crate::http;
use crate::load::{self, LoadSettings};
use crate::metrics::{RowMetrics, median};
use crate::procfs;
use crate::rows::{self, RowSink};
use crate::stopwatch::{BenchStopwatch, millis};
use crate::watch;

/// Catalog sizes, as (number of instances, number of load repetitions). Loading the smallest catalog takes only 0.2 s,
/// so the noise of a single run would dominate the exponent.
const SIZES: [(u32, u32); 3] = [(1_000, 7), (10_000, 3), (100_000, 1)];
/// Number of watchers of the service that changes.
const WATCHERS: usize = 100;
/// Number of instances that the registration requests cycle through, at every catalog size.
const CHANGED: u64 = 1_000;
/// Delay before the idle cost is measured.
const SETTLE: Duration = Duration::from_secs(5);
const IDLE_WATCH: Duration = Duration::from_secs(10);

/// Name of the result row that reports the growth exponents.
pub(crate) const EXPONENTS: &str = "scale.exponents";

/// The maximum exponent with which a metric may grow with the cluster size. 1 means linear, and 0 means constant.
pub(crate) struct GrowthLimit {
    pub(crate) metric: &'static str,
    pub(crate) heading: &'static str,
    pub(crate) exponent_max: f64,
}

/// Growth limits of the metrics. Totals may grow linearly, and the cost per operation must stay constant. Both limits
/// include a margin for noise.
pub(crate) const GROWTH: [GrowthLimit; 11] = [
    total("rss_mib", "RSS"),
    total("rss_grown_mib", "RSS grown"),
    total("load_s", "load"),
    total("snapshot_ms", "snapshot"),
    total("first_stale_read_ms", "restart"),
    constant("kib_per_instance", "memory/instance"),
    constant("cpu_percent_per_server", "idle CPU"),
    constant("read_cpu_us", "read CPU"),
    constant("registration_cpu_us", "registration CPU"),
    constant("change_cpu_us", "change CPU"),
    constant("change_kib", "change bytes"),
];

pub(crate) const fn total(metric: &'static str, heading: &'static str) -> GrowthLimit {
    GrowthLimit {
        metric,
        heading,
        exponent_max: 1.05,
    }
}

const fn constant(metric: &'static str, heading: &'static str) -> GrowthLimit {
    GrowthLimit {
        metric,
        heading,
        exponent_max: 0.1,
    }
}

/// Measures each catalog size on a new cluster.
pub(crate) async fn scale(
    system: &BenchSystem,
    hosts: &[IpAddr],
    data: &Path,
    time: Duration,
    found: RowSink<'_>,
) -> Result<()> {
    let mut sizes = Vec::new();
    for (instances, loads) in SIZES {
        let mut seconds = Vec::new();
        for _ in 1..loads {
            let cluster = BenchCluster::ready(system, hosts, data).await?;
            seconds.push(catalog::register_many(&cluster, instances.into()).await?["load_s"]);
        }
        let mut cluster = BenchCluster::ready(system, hosts, data).await?;
        let metrics = one(&mut cluster, instances, time).await;
        let mut metrics = metrics.with_context(|| format!("{instances} instances"))?;
        seconds.push(metrics["load_s"]);
        let seconds = median(&seconds);
        metrics.extend([
            ("load_s", seconds),
            ("rate_per_s", f64::from(instances) / seconds),
        ]);
        sizes.push((f64::from(instances), metrics.clone()));
        found(format!("scale.{instances}"), metrics);
    }
    found(EXPONENTS.to_owned(), exponents(&sizes, &GROWTH));
    Ok(())
}

/// Returns the growth exponent of each metric in `limits` that is positive at all sizes.
pub(crate) fn exponents(sizes: &[(f64, RowMetrics)], limits: &[GrowthLimit]) -> RowMetrics {
    let mut exponents = RowMetrics::new();
    for &GrowthLimit { metric, .. } in limits {
        let points = sizes.iter().filter_map(|(size, metrics)| {
            let value = metrics.get(metric).filter(|value| **value > 0.0)?;
            Some((size.ln(), value.ln()))
        });
        let points: Vec<_> = points.collect();
        if points.len() == sizes.len() {
            exponents.insert(metric, slope(&points));
        }
    }
    exponents
}

/// Returns the slope of the least-squares line through `points`.
fn slope(points: &[(f64, f64)]) -> f64 {
    #[expect(clippy::cast_precision_loss, reason = "a few points")]
    let count = points.len() as f64;
    let mean_x = points.iter().map(|(x, _)| x).sum::<f64>() / count;
    let mean_y = points.iter().map(|(_, y)| y).sum::<f64>() / count;
    let products = points.iter().map(|(x, y)| (x - mean_x) * (y - mean_y));
    let squares = points.iter().map(|(x, _)| (x - mean_x).powi(2));
    products.sum::<f64>() / squares.sum::<f64>()
}

async fn one(cluster: &mut BenchCluster, instances: u32, time: Duration) -> Result<RowMetrics> {
    let mut metrics = catalog::register_many(cluster, instances.into()).await?;
    let each = metrics["rss_grown_mib"] * 1024.0 / f64::from(instances);
    metrics.insert("kib_per_instance", each);
    metrics.insert("cpu_percent_per_server", idle(cluster).await?);

    let leader = rows::leader(cluster).await?;
    let load = |connections| LoadSettings {
        target: cluster.client(leader),
        connections,
        time,
        pids: cluster.pids(),
    };
    let path = "/v1/health/service/many-0";
    let read = move |_: u64, out: &mut Vec<u8>| http::request(out, "GET", path, b"");
    let read = load::run(&load(8), read).await?;
    let register = |n: u64, out: &mut Vec<u8>| {
        let body = catalog::instance(n % CHANGED, n + 1);
        http::request(out, "PUT", "/v1/catalog/register", body.as_bytes());
    };
    let registered = load::run(&load(32), register).await?;
    metrics.insert("read_cpu_us", read["cpu_us_per_op"]);
    metrics.insert("registration_cpu_us", registered["cpu_us_per_op"]);

    // Choose ports that the registrations above did not leave in place, so that each request is a real change.
    let change = |number: u32| catalog::instance(0, CHANGED / 2 + u64::from(number));
    let cost = watch::cost_of_change(cluster, path, WATCHERS, change).await?;
    metrics.insert("change_cpu_us", cost.cpu.as_secs_f64() * 1e6);
    #[expect(clippy::cast_precision_loss, reason = "some MiB")]
    metrics.insert("change_kib", cost.bytes as f64 / 1024.0);

    let clock = BenchStopwatch::start();
    watch::download(cluster.client(leader), "/v1/snapshot").await?;
    metrics.insert("snapshot_ms", millis(clock.elapsed()));
    let restarted = restart(cluster, (leader + 1) % 3, instances).await?;
    metrics.insert("first_stale_read_ms", millis(restarted));
    Ok(metrics)
}

/// Returns the average CPU usage of an idle server, in percent of one CPU.
async fn idle(cluster: &BenchCluster) -> Result<f64> {
    tokio::time::sleep(SETTLE).await;
    let pids = cluster.pids();
    let before = procfs::cpu_sum(&pids)?;
    let clock = BenchStopwatch::start();
    tokio::time::sleep(IDLE_WATCH).await;
    let used = procfs::cpu_sum(&pids)? - before;
    let servers = f64::from(u32::try_from(pids.len())?);
    Ok(100.0 * used.as_secs_f64() / clock.elapsed().as_secs_f64() / servers)
}

/// Kills and restarts a server. Returns the time until a stale read returns all instances of the last registered
/// service.
async fn restart(cluster: &mut BenchCluster, server: usize, instances: u32) -> Result<Duration> {
    cluster.kill(server);
    let clock = BenchStopwatch::start();
    cluster.start(server)?;
    let last = (u64::from(instances) - 1) / PER_SERVICE;
    let mut request = Vec::new();
    let all = usize::try_from(PER_SERVICE)?;
    let path = format!("/v1/health/service/many-{last}?stale");
    http::request(&mut request, "GET", &path, b"");
    let is_complete = |status: u16, body: &[u8]| {
        let text = String::from_utf8_lossy(body);
        status == 200 && text.matches(r#""ServiceName""#).count() == all
    };
    let answered = failover::until(clock, cluster.client(server), &request, is_complete);
    answered.await.context("the first read after the restart")?;
    Ok(clock.elapsed())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_log_slope_equals_power_law_exponent() {
        for exponent in [0.0, 0.5, 1.0, 2.0] {
            let points = SIZES.map(|(size, _)| f64::from(size));
            let points = points.map(|size| (size.ln(), (3.0 * size.powf(exponent)).ln()));
            assert!((slope(&points) - exponent).abs() < 1e-9);
        }
    }
}
