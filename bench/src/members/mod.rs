//! Measures how the resource usage of a server and a client agent grows with a gossip pool of 100, 1,000 and 10,000
//! members.
//!
//! The propagation speed of gossip updates is measured by `weft-sim` instead.

mod simulated_pool;

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::task::LocalSet;

use self::simulated_pool::SimulatedPool;
use crate::agents::ClientAgents;
use crate::cluster::{BenchCluster, BenchSystem};
use crate::http::{self, BenchConnection};
use crate::metrics::{RowMetrics, median};
use crate::procfs::{self, ThreadTimes};
use crate::rows::RowSink;
use crate::scale::{self, GrowthLimit, total};
use crate::stopwatch::{BenchStopwatch, millis};

const SIZES: [u16; 3] = [100, 1_000, 10_000];
/// Delay before the measurements. A new leader waits 30 seconds before it looks for catalog nodes that are missing from
/// the gossip pool.
const SETTLE: Duration = Duration::from_secs(32);
const IDLE_WATCH: Duration = Duration::from_secs(20);
/// Number of members that join one at a time.
const SINGLE_JOINS: usize = 5;
const JOIN_PAUSE: Duration = Duration::from_secs(1);
/// Number of members that join in a single burst.
const BURST_JOINS: usize = 100;
const BURST_WATCH: Duration = Duration::from_secs(10);
const CATALOG_LIMIT: Duration = Duration::from_secs(180);

/// Name of the result row that reports the growth exponents.
pub(crate) const EXPONENTS: &str = "members.exponents";

/// Growth limits of the metrics. Every metric may grow linearly, because each member stores the full member list.
pub(crate) const GROWTH: [GrowthLimit; 8] = [
    total("load_s", "load"),
    total("rss_mib", "RSS"),
    total("cpu_percent_per_server", "idle CPU"),
    total("join_ms", "join"),
    total("burst_cpu_ms", "100 joins CPU"),
    total("agent_start_ms", "agent start"),
    total("agent_rss_mib", "agent RSS"),
    total("agent_cpu_percent", "agent idle CPU"),
];

/// Measures each pool size with a new server. The cluster has a single server, because simulated members do not relay
/// gossip.
pub(crate) async fn members(
    system: &BenchSystem,
    host: IpAddr,
    data: &Path,
    found: RowSink<'_>,
) -> Result<()> {
    let mut sizes = Vec::new();
    for size in SIZES {
        let cluster = BenchCluster::ready(system, &[host], data).await?;
        let metrics = LocalSet::new().run_until(one(&cluster, size, data)).await;
        let metrics = metrics.with_context(|| format!("{size} members"))?;
        sizes.push((f64::from(size), metrics.clone()));
        found(format!("members.{size}"), metrics);
    }
    // Skip the smallest pool, whose fixed costs would hide a metric that grows too fast.
    found(EXPONENTS.to_owned(), scale::exponents(&sizes[1..], &GROWTH));
    Ok(())
}

async fn one(cluster: &BenchCluster, size: u16, data: &Path) -> Result<RowMetrics> {
    let server = cluster.client(0);
    let mut pool = SimulatedPool::start(size).await?;
    let clock = BenchStopwatch::start();
    let join = format!("/v1/agent/join/{}", simulated_pool::address(0));
    BenchConnection::open(server).await?.put(&join, "").await?;
    wait_for_newest(server, &pool).await?;
    let mut metrics = RowMetrics::from([("load_s", clock.elapsed().as_secs_f64())]);

    let clock = BenchStopwatch::start();
    let agent = ClientAgents::ready(cluster, 1, data).await?;
    metrics.insert("agent_start_ms", millis(clock.elapsed()));

    tokio::time::sleep(SETTLE).await;
    let (of_server, of_agent) = tokio::try_join!(idle(cluster.pids()[0]), idle(agent.pids()[0]))?;
    metrics.extend([
        ("cpu_percent_per_server", of_server.cpu_percent),
        ("rss_mib", of_server.rss_mib),
        ("anon_mib", of_server.anon_mib),
        ("agent_cpu_percent", of_agent.cpu_percent),
        ("agent_rss_mib", of_agent.rss_mib),
        ("agent_anon_mib", of_agent.anon_mib),
    ]);

    let mut joins = Vec::new();
    for _ in 0..SINGLE_JOINS {
        tokio::time::sleep(JOIN_PAUSE).await;
        let clock = BenchStopwatch::start();
        pool.add_member().await?;
        wait_for_newest(server, &pool).await?;
        joins.push(millis(clock.elapsed()));
    }
    metrics.insert("join_ms", median(&joins));

    let threads = ThreadTimes::of(&cluster.pids())?;
    for _ in 0..BURST_JOINS {
        pool.add_member().await?;
    }
    wait_for_newest(server, &pool).await?;
    tokio::time::sleep(BURST_WATCH).await;
    metrics.insert("burst_cpu_ms", millis(threads.used_since()?));

    let healthy = gossip_checks(server, "/v1/health/state/passing").await?;
    // The server and the agent are members too.
    let all = usize::from(pool.count()) + 2;
    ensure!(healthy == all, "{healthy} of {all} nodes are healthy");
    Ok(metrics)
}

struct IdleCost {
    cpu_percent: f64,
    rss_mib: f64,
    anon_mib: f64,
}

async fn idle(pid: u32) -> Result<IdleCost> {
    let share = crate::turns::idle_cpu_share(&[pid], IDLE_WATCH).await?;
    let memory = procfs::memory(pid)?;
    Ok(IdleCost {
        cpu_percent: 100.0 * share,
        rss_mib: f64::from(u32::try_from(memory.rss_kib)?) / 1024.0,
        anon_mib: f64::from(u32::try_from(memory.anon_kib)?) / 1024.0,
    })
}

/// Waits until the newest member is in the catalog. The leader registers members in the order of their names.
async fn wait_for_newest(server: SocketAddr, pool: &SimulatedPool) -> Result<()> {
    let name = simulated_pool::name(pool.count() - 1);
    let path = format!("/v1/health/node/{name}");
    let waited = BenchStopwatch::start();
    while gossip_checks(server, &path).await? == 0 {
        let waited = waited.elapsed();
        ensure!(waited < CATALOG_LIMIT, "{name} is not in the catalog");
        // Back off in proportion to the elapsed time, which keeps the error within 5 % and the server load low.
        tokio::time::sleep(waited / 20).await;
    }
    Ok(())
}

/// Requests `path` and returns the number of `serfHealth` checks in the response.
async fn gossip_checks(server: SocketAddr, path: &str) -> Result<usize> {
    let mut connection = BenchConnection::open(server).await?;
    let mut request = Vec::new();
    http::request(&mut request, "GET", path, b"");
    let response = tokio::time::timeout(CATALOG_LIMIT, connection.exchange(&request)).await;
    let status = response.with_context(|| format!("no response to {path}"))??;
    ensure!(status == 200, "{path}: status {status}");
    let body = String::from_utf8_lossy(connection.body());
    Ok(body.matches("serfHealth").count())
}
