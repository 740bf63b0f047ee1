//! Benchmarks on a high-latency link: bulk transfers, and small requests during downloads.
//!
//! Each result is compared with a direct connection over the same link. A benchmark fails if any transfer or request
//! fails.

mod agents;
pub(crate) mod link;
mod transfer;

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use futures::future::try_join_all;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use weft_harness::netns::in_namespace;

use self::agents::{FarRoute, GATEWAY, SIDECARS};
use self::link::{FAR, FAR_NAMESPACE, FarLink, LinkSettings};
use self::transfer::{ReceivedBytes, TransferClient, TransferProtocol};
use super::{MeshBenchmark, MeshRowSink};
use crate::cluster::BenchSystem;
use crate::metrics::{RowMetrics, percentile};
use crate::stopwatch::BenchStopwatch;

const BULK: &[FarLoad] = &[FarLoad::Download, FarLoad::Upload];
const LINKS: [(&str, LinkSettings, &[FarLoad]); 3] = [
    ("40ms", link_with(40, None), BULK),
    ("80ms", link_with(80, None), BULK),
    ("20mbit", link_with(10, Some(20)), &[FarLoad::Small]),
];
/// Warm-up period before a measurement, during which flow control windows grow and queues fill.
const WARM_UP: Duration = Duration::from_secs(2);
/// Maximum time by which a benchmark may exceed its configured duration.
const OVERRUN_LIMIT: Duration = Duration::from_secs(30);

const fn link_with(round_trip_ms: u64, megabits_per_second: Option<u32>) -> LinkSettings {
    LinkSettings {
        round_trip: Duration::from_millis(round_trip_ms),
        megabits_per_second,
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FarLoad {
    Download,
    Upload,
    /// Sequential small requests, concurrent with four downloads.
    Small,
}

struct DelayRow {
    name: String,
    load: FarLoad,
    route: FarRoute,
}

struct FarMeasurement {
    mib_per_s: f64,
    /// Median latency of the small requests, if the load has any.
    p50_us: Option<f64>,
}

/// Runs all high-latency benchmarks once. The process must be in its own network namespace: see
/// [`link::rerun_in_own_network`].
pub(crate) async fn round(
    plan: &MeshBenchmark,
    weft: &BenchSystem,
    data: &Path,
    found: MeshRowSink<'_>,
) {
    for (name, link, loads) in LINKS {
        let mut rows = rows_of(name, loads);
        rows.retain(|row| plan.wants(&row.name));
        if rows.is_empty() {
            continue;
        }
        if let Err(error) = run_on_link(link, &rows, weft, data, plan.time, found).await {
            found(weft.name, format!("delay.{name}"), Err(error));
        }
    }
}

fn rows_of(link: &str, loads: &[FarLoad]) -> Vec<DelayRow> {
    let mut rows = Vec::new();
    for &load in loads {
        // Skip the gateway for small requests. Its clients do not share a connection over the link, so downloads cannot
        // cause head-of-line blocking.
        let gateway = (load != FarLoad::Small).then_some(GATEWAY);
        for route in SIDECARS.into_iter().chain(gateway) {
            let name = format!("{link}.{load:?}.{}", route.name).to_lowercase();
            rows.push(DelayRow { name, load, route });
        }
    }
    rows
}

/// Runs `rows` over one link. Starts new agents, so that no tunnel is still tuned to the previous link.
async fn run_on_link(
    link: LinkSettings,
    rows: &[DelayRow],
    weft: &BenchSystem,
    data: &Path,
    time: Duration,
    found: MeshRowSink<'_>,
) -> Result<()> {
    let folder = tempfile::Builder::new().prefix("delay").tempdir_in(data)?;
    let received = ReceivedBytes::default();
    let _link = FarLink::start(link, folder.path())?;
    let _servers = start_servers(&received)?;
    let _agents = agents::start(&weft.binary, folder.path()).await?;
    for alike in rows.chunk_by(|a, b| (a.load, a.route.protocol) == (b.load, b.route.protocol)) {
        let load = alike[0].load;
        let protocol = alike[0].route.protocol;
        let run = |address| measure(load, SocketAddr::from(address), protocol, time, &received);
        let direct = run((FAR, protocol.port())).await.context("directly")?;
        for row in alike {
            let metrics = run(row.route.entry)
                .await
                .map(|mesh| compare(&mesh, &direct));
            found(weft.name, format!("delay.{}", row.name), metrics);
        }
    }
    Ok(())
}

fn start_servers(received: &ReceivedBytes) -> Result<JoinSet<Result<()>>> {
    let mut servers = JoinSet::new();
    for protocol in TransferProtocol::ALL {
        let address = (Ipv4Addr::UNSPECIFIED, protocol.port());
        let listener = in_namespace(FAR_NAMESPACE, || TcpListener::bind(address))??;
        listener.set_nonblocking(true)?;
        servers.spawn(transfer::serve(
            listener.try_into()?,
            protocol,
            received.clone(),
        ));
    }
    Ok(servers)
}

async fn measure(
    load: FarLoad,
    address: SocketAddr,
    protocol: TransferProtocol,
    time: Duration,
    received: &ReceivedBytes,
) -> Result<FarMeasurement> {
    let connect = || TransferClient::connect(address, protocol);
    let transfer_count = if load == FarLoad::Small { 4 } else { 1 };
    let transfers = (0..transfer_count).map(|_| async {
        match load {
            FarLoad::Upload => connect().await?.upload().await,
            FarLoad::Download | FarLoad::Small => connect().await?.download(received).await,
        }
    });
    let measurement = async {
        sleep(WARM_UP).await;
        received.store(0, Ordering::Relaxed);
        let stopwatch = BenchStopwatch::start();
        let p50_us = if load == FarLoad::Small {
            Some(median_request_us(connect, time).await?)
        } else {
            sleep(time).await;
            None
        };
        let mib = received.load(Ordering::Relaxed) as f64 / f64::from(1 << 20);
        let mib_per_s = mib / stopwatch.elapsed().as_secs_f64();
        Ok(FarMeasurement { mib_per_s, p50_us })
    };
    tokio::select! {
        result = timeout(time + OVERRUN_LIMIT, measurement) => result.context("no response")?,
        Err(error) = try_join_all(transfers) => bail!("a transfer has ended: {error:#}"),
    }
}

/// Returns the median latency of small requests. Each request uses a new connection, because a single connection might
/// stay on a proxy thread that carries no download.
async fn median_request_us(
    connect: impl AsyncFn() -> Result<TransferClient>,
    time: Duration,
) -> Result<f64> {
    let row = BenchStopwatch::start();
    let mut micros = Vec::new();
    while row.elapsed() < time {
        let request = BenchStopwatch::start();
        connect().await?.small_request().await?;
        micros.push(u32::try_from(request.elapsed().as_micros())?);
    }
    Ok(percentile(&mut micros, 0.5))
}

fn compare(mesh: &FarMeasurement, direct: &FarMeasurement) -> RowMetrics {
    let mut metrics = RowMetrics::from([
        ("mib_per_s", mesh.mib_per_s),
        ("direct_mib_per_s", direct.mib_per_s),
        (
            "rate_percent_of_direct",
            100.0 * mesh.mib_per_s / direct.mib_per_s,
        ),
    ]);
    if let Some((mesh, direct)) = mesh.p50_us.zip(direct.p50_us) {
        metrics.extend([
            ("p50_us", mesh),
            ("direct_p50_us", direct),
            ("p50_times_direct", mesh / direct),
        ]);
    }
    metrics
}
