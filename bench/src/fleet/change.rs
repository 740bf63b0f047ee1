//! Measures the cost of one change to a service with 300 instances and to a service with 3,000.
//!
//! Each size has its own cluster. The clusters receive changes alternately, so that the machine's speed does not affect
//! the ratio. The instances exist only in the catalog. A benchmark fails if its changes do not reach the agents.

use std::fs::File;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::agents::{FleetAgent, FleetServers};
use super::api::{HTTP_TIMEOUT, wait_until_ok};
use super::usage::{ResourceUsage, UsageMeter};
use super::{FleetOptions, FleetRowSink};
use crate::cluster::BenchSystem;
use crate::http::BenchConnection;
use crate::metrics::RowMetrics;
use crate::rows::is_wanted;
use crate::stopwatch::BenchStopwatch;

/// Name suffix of the rows that report the large service's metrics divided by the small service's.
pub(crate) const RATIO_SUFFIX: &str = ".ratio";
const SERVICE: &str = "large";
const SIDECAR: &str = "large-sidecar-proxy";
/// Number of instances registered per transaction. Each instance needs five operations, and the limit is 64.
const INSTANCES_PER_TRANSACTION: usize = 12;
/// Interval between changes in the disk benchmarks. It exceeds the time for which an agent batches changes before it
/// writes them to disk.
const DISK_INTERVAL: Duration = Duration::from_secs(3);
/// Minimum fraction of changes that must arrive as separate updates. A short stall of the machine coalesces a few.
const SEPARATE_SHARE_MIN: f64 = 0.95;

const ROWS: [ChangeRow; 4] = [
    ChangeRow {
        name: "cpu.health",
        resource: MeasuredResource::Cpu,
        change: health_change,
    },
    ChangeRow {
        name: "cpu.instance",
        resource: MeasuredResource::Cpu,
        change: instance_change,
    },
    ChangeRow {
        name: "disk.health",
        resource: MeasuredResource::Disk,
        change: health_change,
    },
    ChangeRow {
        name: "disk.instance",
        resource: MeasuredResource::Disk,
        change: instance_change,
    },
];

struct ChangeRow {
    name: &'static str,
    resource: MeasuredResource,
    /// Returns the transaction operations that make an instance available or unavailable.
    change: fn(instance: u32, is_available: bool) -> Vec<Value>,
}

#[derive(Clone, Copy)]
enum MeasuredResource {
    Cpu,
    Disk,
}

/// Starts both clusters and benchmarks them. `wanted` selects the rows to run, as described in [`is_wanted`].
pub(crate) async fn rows(
    system: &BenchSystem,
    options: &FleetOptions,
    data: &Path,
    wanted: &[String],
    found: FleetRowSink<'_>,
) -> Result<()> {
    let rows: Vec<_> = ROWS
        .iter()
        .filter(|row| is_wanted(row.name, wanted))
        .collect();
    ensure!(
        !rows.is_empty(),
        "--rows selects none of: {}",
        ROWS.map(|row| row.name).join(", ")
    );
    let small = ServiceCluster::ready(system, 1, 300, data).await?;
    let large = ServiceCluster::ready(system, 2, 3_000, data).await?;
    sleep(options.settle_time()).await;
    let small_meter = small.meter()?;
    let large_meter = large.meter()?;
    sleep(options.window()).await;
    let small_idle = small_meter.stop()?;
    let large_idle = large_meter.stop()?;
    for row in rows {
        let interval = match row.resource {
            // Use a shorter interval for CPU: at `DISK_INTERVAL`, noise in the idle cost would hide the cost of a
            // change.
            MeasuredResource::Cpu => Duration::from_millis(options.interval_ms.into()),
            MeasuredResource::Disk => DISK_INTERVAL,
        };
        // Round down to an even count, so that each benchmark ends with all instances available.
        let count = u32::try_from(options.window().as_millis() / interval.as_millis())? / 2 * 2;
        small.warm_up(row)?;
        large.warm_up(row)?;
        sleep(DISK_INTERVAL).await;
        let small_meter = small.meter()?;
        let large_meter = large.meter()?;
        tokio::try_join!(small.send_changes(row, count, interval), async {
            sleep(interval / 2).await;
            large.send_changes(row, count, interval).await
        })?;
        sleep(DISK_INTERVAL - interval).await;
        let of_small = small_meter
            .stop()?
            .per_change(&small_idle, row.resource, count);
        let of_large = large_meter
            .stop()?
            .per_change(&large_idle, row.resource, count);
        small.wait_endpoints(small.size)?;
        large.wait_endpoints(large.size)?;
        let both = of_large.as_ref().ok().zip(of_small.as_ref().ok());
        let ratios = both.map(|(large, small)| ratios(large, small));
        found(format!("change.{}.{}", row.name, small.size), of_small);
        found(format!("change.{}.{}", row.name, large.size), of_large);
        if let Some(ratios) = ratios {
            found(format!("change.{}{RATIO_SUFFIX}", row.name), Ok(ratios));
        }
    }
    Ok(())
}

fn ratios(large: &RowMetrics, small: &RowMetrics) -> RowMetrics {
    large
        .iter()
        .map(|(name, value)| (*name, value / small[name]))
        .collect()
}

/// A cluster with one server and two agents. One agent resolves the measured service in DNS, and the other runs a
/// sidecar that has the service as its upstream.
struct ServiceCluster {
    size: u32,
    dns_agent: FleetAgent,
    mesh_agent: FleetAgent,
    /// Declared after the agents, so that the agents are killed before their data is removed.
    server: FleetServers,
}

impl ServiceCluster {
    async fn ready(system: &BenchSystem, network: u8, size: u32, data: &Path) -> Result<Self> {
        let server = FleetServers::ready(system, network, 1, data).await?;
        server.allow_calls("caller", SERVICE)?;
        let instances: Vec<_> = (0..size)
            .map(|number| instance_change(number, true))
            .collect();
        for batch in instances.chunks(INSTANCES_PER_TRANSACTION) {
            server.api().put("/v1/txn", &batch.concat().into())?;
        }
        let caller = json!([{"name": "caller", "port": 9_000}]);
        let cluster = Self {
            size,
            dns_agent: server.start_agent(0, json!([]), None)?,
            mesh_agent: server.start_agent(1, caller, Some(SERVICE))?,
            server,
        };
        cluster.dns_agent.wait_joined()?;
        cluster.mesh_agent.wait_joined()?;
        cluster.dns_agent.api.wait_resolves(SERVICE)?;
        cluster.wait_endpoints(size)?;
        Ok(cluster)
    }

    /// Makes a change and reverts it, and checks that both take effect in the proxy.
    fn warm_up(&self, row: &ChangeRow) -> Result<()> {
        for (is_available, endpoints) in [(false, self.size - 1), (true, self.size)] {
            self.server
                .api()
                .put("/v1/txn", &(row.change)(0, is_available).into())?;
            self.wait_endpoints(endpoints)?;
        }
        Ok(())
    }

    fn wait_endpoints(&self, expected: u32) -> Result<()> {
        wait_until_ok(|| {
            let proxies = self.mesh_agent.api.get("/v1/agent/connect/proxies")?;
            let proxy = &proxies[0];
            let endpoints = proxy["Upstreams"][0]["Endpoints"].as_array();
            let count = endpoints.context("the proxy has no upstream")?.len();
            ensure!(
                count == expected as usize,
                "the proxy has {count} endpoints, expected {expected}"
            );
            ensure!(
                proxy["AppliedIndex"] == proxy["Index"],
                "the proxy has not applied its configuration"
            );
            Ok(())
        })
    }

    async fn send_changes(&self, row: &ChangeRow, count: u32, interval: Duration) -> Result<()> {
        let mut connection = BenchConnection::open(self.server.cluster.client(0)).await?;
        for number in 0..count {
            let clock = BenchStopwatch::start();
            if matches!(row.resource, MeasuredResource::Disk) {
                // Flush dirty pages first, because the kernel does not count a write to a page that is already dirty.
                rustix::fs::syncfs(File::open(self.server.cluster.folder())?)?;
            }
            // A prime step spreads the changes over the whole service.
            let instance = number / 2 * 997 % self.size;
            let body = serde_json::to_string(&(row.change)(instance, number % 2 == 1))?;
            timeout(HTTP_TIMEOUT, connection.put("/v1/txn", &body)).await??;
            // Sleep for at least half the interval even after a slow write, so that the agents can finish their work.
            sleep(interval.saturating_sub(clock.elapsed()).max(interval / 2)).await;
        }
        Ok(())
    }

    fn meter(&self) -> Result<ClusterMeter<'_>> {
        Ok(ClusterMeter {
            cluster: self,
            // Read the counters before starting the meters, so that these requests are not measured.
            updates: self.update_counters()?,
            server: UsageMeter::start(self.server.cluster.pids())?,
            dns_agent: UsageMeter::start(vec![self.dns_agent.pid()])?,
            mesh_agent: UsageMeter::start(vec![self.mesh_agent.pid()])?,
            proxy: UsageMeter::start(self.mesh_agent.proxy_pids()?)?,
        })
    }

    /// Returns the number of updates that each receiver has processed so far.
    fn update_counters(&self) -> Result<RowMetrics> {
        let dns = self.dns_agent.api;
        let mesh = self.mesh_agent.api;
        Ok(RowMetrics::from([
            ("DNS agent", dns.counter("weft_view_changes_total")?),
            ("mesh agent", mesh.counter("weft_view_changes_total")?),
            ("proxy", mesh.counter("weft_proxy_snapshots_applied_total")?),
        ]))
    }
}

/// A running measurement of each process of a cluster.
struct ClusterMeter<'c> {
    cluster: &'c ServiceCluster,
    updates: RowMetrics,
    server: UsageMeter,
    dns_agent: UsageMeter,
    mesh_agent: UsageMeter,
    proxy: UsageMeter,
}

impl ClusterMeter<'_> {
    fn stop(self) -> Result<ClusterUsage> {
        let since_start = |(receiver, count)| (receiver, count - self.updates[receiver]);
        Ok(ClusterUsage {
            server: self.server.stop()?,
            dns_agent: self.dns_agent.stop()?,
            mesh_agent: self.mesh_agent.stop()?,
            proxy: self.proxy.stop()?,
            updates: self
                .cluster
                .update_counters()?
                .into_iter()
                .map(since_start)
                .collect(),
        })
    }
}

struct ClusterUsage {
    server: ResourceUsage,
    dns_agent: ResourceUsage,
    mesh_agent: ResourceUsage,
    proxy: ResourceUsage,
    /// Number of updates that each receiver processed.
    updates: RowMetrics,
}

impl ClusterUsage {
    /// Returns the average cost of one of `count` changes, minus the idle cost. Fails unless every metric is positive.
    fn per_change(
        &self,
        idle: &Self,
        resource: MeasuredResource,
        count: u32,
    ) -> Result<RowMetrics> {
        let count = f64::from(count);
        for (receiver, updates) in &self.updates {
            ensure!(
                *updates >= count * SEPARATE_SHARE_MIN,
                "{count} changes reached the {receiver} as {updates} updates: raise --interval-ms"
            );
        }
        // Count coalesced changes as one, so that coalescing cannot lower the cost per change.
        let count = self.updates.values().copied().fold(count, f64::min);
        let dns_agent = self.dns_agent.above(idle.dns_agent);
        let mesh_agent = self.mesh_agent.above(idle.mesh_agent);
        let proxy = self.proxy.above(idle.proxy);
        let mut metrics = match resource {
            MeasuredResource::Cpu => RowMetrics::from([
                (
                    "server_cpu_us",
                    self.server.above(idle.server).cpu_seconds * 1e6,
                ),
                ("dns_agent_cpu_us", dns_agent.cpu_seconds * 1e6),
                ("mesh_agent_cpu_us", mesh_agent.cpu_seconds * 1e6),
                ("proxy_cpu_us", proxy.cpu_seconds * 1e6),
            ]),
            MeasuredResource::Disk => RowMetrics::from([
                ("dns_agent_disk_bytes", dns_agent.disk_bytes),
                (
                    "mesh_agent_disk_bytes",
                    mesh_agent.disk_bytes + proxy.disk_bytes,
                ),
            ]),
        };
        for (name, value) in &mut metrics {
            ensure!(
                *value > 0.0,
                "{name} is not above the idle cost: raise --window"
            );
            *value /= count;
        }
        Ok(metrics)
    }
}

/// Returns the transaction operations that set the check status of an instance and its sidecar.
fn health_change(instance: u32, is_passing: bool) -> Vec<Value> {
    let status = if is_passing { "passing" } else { "critical" };
    let operation = |service| {
        json!({"Check": {"Verb": "set", "Check": {
            "Node": node_name(instance), "CheckID": service, "Name": service, "ServiceID": service, "Status": status
        }}})
    };
    [SERVICE, SIDECAR].map(operation).into()
}

/// Returns the transaction operations that register or deregister a node with an instance and its sidecar.
fn instance_change(instance: u32, is_registered: bool) -> Vec<Value> {
    let node = node_name(instance);
    if !is_registered {
        return vec![json!({"Node": {"Verb": "delete", "Node": {"Node": node}}})];
    }
    let address = Ipv4Addr::from_bits(Ipv4Addr::new(127, 9, 0, 1).to_bits() + instance);
    let service = json!({"ID": SERVICE, "Service": SERVICE, "Port": 9_000});
    let sidecar = json!({
        "ID": SIDECAR, "Service": SIDECAR, "Kind": "connect-proxy", "Port": 21_000,
        "Proxy": {"DestinationServiceName": SERVICE, "DestinationServiceID": SERVICE}
    });
    let mut operations = vec![
        json!({"Node": {"Verb": "set", "Node": {"Node": node, "Address": address}}}),
        json!({"Service": {"Verb": "set", "Node": node, "Service": service}}),
        json!({"Service": {"Verb": "set", "Node": node, "Service": sidecar}}),
    ];
    operations.extend(health_change(instance, true));
    operations
}

fn node_name(instance: u32) -> String {
    format!("machine-{instance:04}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cost_of_100_changes(cpu_seconds: f64, updates: f64) -> Result<RowMetrics> {
        let usage = |cpu_seconds| {
            let each = ResourceUsage {
                seconds: 10.0,
                cpu_seconds,
                disk_bytes: 0.0,
            };
            ClusterUsage {
                server: each,
                dns_agent: each,
                mesh_agent: each,
                proxy: each,
                updates: [("proxy", updates)].into(),
            }
        };
        usage(cpu_seconds).per_change(&usage(1.0), MeasuredResource::Cpu, 100)
    }

    #[test]
    fn costs_and_ratios_exclude_the_idle_cost() {
        let small = cost_of_100_changes(1.5, 100.0).unwrap();
        let large = cost_of_100_changes(3.0, 100.0).unwrap();
        assert_eq!(small["proxy_cpu_us"], 5_000.0);
        assert_eq!(ratios(&large, &small)["proxy_cpu_us"], 4.0);
    }

    #[test]
    fn coalesced_changes_do_not_lower_cost_per_change() {
        let cost = cost_of_100_changes(97.0, 96.0).unwrap();
        assert_eq!(cost["proxy_cpu_us"], 1e6);
    }

    #[test]
    fn measurement_fails_when_too_many_changes_are_coalesced() {
        let error = cost_of_100_changes(1.5, 94.0).unwrap_err().to_string();
        assert!(error.contains("reached the proxy as 94 updates"), "{error}");
    }

    #[test]
    fn measurement_fails_when_cost_does_not_exceed_idle_cost() {
        let error = cost_of_100_changes(1.0, 100.0).unwrap_err().to_string();
        assert!(error.contains("not above the idle cost"), "{error}");
    }
}
