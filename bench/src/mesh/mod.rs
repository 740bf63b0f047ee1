//! Mesh benchmarks: a pair of proxies between a caller and an application.
//!
//! Compares weft with Envoy, HAProxy and Consul's built-in proxy. All proxies run at the same time, and each benchmark
//! alternates between them. Any failed call fails the benchmark. `proxies` starts the proxies; `gateway` and `delay`
//! define further benchmarks.
//!
//! Every proxy uses one thread for traffic (Consul's has no such setting) and certificates from the same CA. weft,
//! Envoy and Consul verify the SPIFFE ID on both sides; HAProxy can verify only the certificate chain.

pub(crate) mod application;
mod change;
pub(crate) mod delay;
pub(crate) mod gateway;
mod http2;
mod proxies;
mod soak;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};

use self::application::{ApplicationProtocol, BenchApplication, CallTarget, MeshLoad};
use self::proxies::{BenchProxyKind, ProxyPair, ProxyTestbed};
use crate::metrics::RowMetrics;
use crate::procfs;
use crate::turns::in_turns;

/// Number of idle connections in the benchmark that measures memory per connection.
const QUIET: usize = 2_000;

/// Settings of a mesh benchmark.
#[derive(Debug)]
pub(crate) struct MeshBenchmark {
    /// Path of the compiled example `proxy/examples/pair`.
    pub(crate) pair: PathBuf,
    /// Path of the `pair` example of an earlier build.
    pub(crate) earlier_pair: Option<PathBuf>,
    /// Directory that contains the Envoy and Consul executables.
    pub(crate) peers: PathBuf,
    /// Names of the other proxies and of the alternative weft configurations to measure.
    pub(crate) beside: Vec<String>,
    /// Prefixes that select the benchmarks to run, matched against the name after the first dot. An empty list selects
    /// all.
    pub(crate) rows: Vec<String>,
    /// Duration of each load benchmark.
    pub(crate) time: Duration,
}

/// Callback that receives the system, the benchmark name, and the metrics or error.
pub(crate) type MeshRowSink<'f> = &'f mut dyn FnMut(&'static str, String, Result<RowMetrics>);

/// The mesh benchmarks in order. Memory is measured first, because load increases a proxy's memory usage.
const ROWS: [(&str, ApplicationProtocol, MeshRow); 14] = [
    ("rss", ApplicationProtocol::Bytes, MeshRow::Rss),
    ("quiet.2000", ApplicationProtocol::Bytes, MeshRow::Quiet),
    ("long.16", ApplicationProtocol::Bytes, LONG),
    ("paced.1000", ApplicationProtocol::Bytes, paced(1_000)),
    ("connect.8", ApplicationProtocol::Bytes, CONNECT),
    ("bulk.1", ApplicationProtocol::Bytes, bulk(1)),
    ("bulk.8", ApplicationProtocol::Bytes, bulk(8)),
    ("http.long.16", ApplicationProtocol::Http, LONG),
    ("http.paced.2000", ApplicationProtocol::Http, paced(2_000)),
    ("http.connect.8", ApplicationProtocol::Http, CONNECT),
    ("http2.long.16", ApplicationProtocol::Http2, LONG),
    ("http2.paced.2000", ApplicationProtocol::Http2, paced(2_000)),
    ("grpc.long.16", ApplicationProtocol::Grpc, LONG),
    ("grpc.paced.2000", ApplicationProtocol::Grpc, paced(2_000)),
];

const LONG: MeshRow = MeshRow::Load(MeshLoad::Long { connections: 16 });
const CONNECT: MeshRow = MeshRow::Load(MeshLoad::Connect { callers: 8 });

const fn paced(per_second: u32) -> MeshRow {
    MeshRow::Load(MeshLoad::Paced {
        connections: 16,
        per_second,
    })
}

const fn bulk(connections: usize) -> MeshRow {
    MeshRow::Load(MeshLoad::Bulk { connections })
}

#[derive(Clone, Copy)]
enum MeshRow {
    /// Resident and anonymous memory of both proxies before any traffic.
    Rss,
    /// Memory of both proxies per idle open connection.
    Quiet,
    Load(MeshLoad),
}

/// Runs all mesh benchmarks once. `round` determines which system goes first.
pub(crate) async fn round(
    plan: &MeshBenchmark,
    round: usize,
    data: &Path,
    found: MeshRowSink<'_>,
) -> Result<()> {
    for protocol in ApplicationProtocol::ALL {
        let rows: Vec<_> = ROWS
            .iter()
            .filter(|(name, its, _)| *its == protocol && plan.wants(name))
            .collect();
        if !rows.is_empty() {
            turns(plan, round, data, protocol, &rows, found).await?;
        }
    }
    if plan.names(soak::ROW) {
        soak::row(plan, data, found).await?;
    }
    if plan.wants(change::ROW) {
        let application = BenchApplication::start(1, ApplicationProtocol::Bytes)?;
        let testbed = ProxyTestbed::new(plan, data, application)?;
        change::rows(plan, &testbed, round, found).await;
    }
    Ok(())
}

/// Runs the benchmarks for one application protocol on every selected proxy.
async fn turns(
    plan: &MeshBenchmark,
    round: usize,
    data: &Path,
    protocol: ApplicationProtocol,
    rows: &[&(&'static str, ApplicationProtocol, MeshRow)],
    found: MeshRowSink<'_>,
) -> Result<()> {
    let application = BenchApplication::start(1, protocol)?;
    let testbed = ProxyTestbed::new(plan, data, application)?;
    let mut pairs = Vec::new();
    for kind in BenchProxyKind::ALL {
        let is_wanted = match kind {
            BenchProxyKind::Weft => true,
            BenchProxyKind::WeftEarlier => plan.earlier_pair.is_some(),
            _ => plan.beside.iter().any(|name| name == kind.option()),
        };
        if !is_wanted || !kind.supports(protocol) {
            continue;
        }
        match ProxyPair::ready(kind, &testbed).await {
            Ok(pair) => pairs.push(pair),
            Err(error) => found(kind.name(), "mesh.start".to_owned(), Err(error)),
        }
    }
    if pairs.is_empty() {
        bail!("no pair of proxies came up");
    }
    let turns = pairs.len();
    pairs.rotate_left((round - 1) % turns);
    for (name, _, row) in rows {
        let each = pairs
            .iter()
            .map(|pair| measure(*row, pair, protocol, plan.time));
        let mut results = Vec::new();
        if let MeshRow::Load(MeshLoad::Long { .. } | MeshLoad::Connect { .. }) = row {
            results = in_turns(each).await;
        } else {
            // Do not interleave these loads: fixed-rate requests would pile up between time slices, and bulk data would
            // fill buffers.
            for one in each {
                results.push(one.await);
            }
        }
        for (pair, metrics) in pairs.iter().zip(results) {
            found(pair.kind.name(), format!("mesh.{name}"), metrics);
        }
    }
    Ok(())
}

impl MeshBenchmark {
    fn wants(&self, row: &str) -> bool {
        crate::rows::is_wanted(row, &self.rows)
    }

    /// Returns whether the benchmark was explicitly selected. Long benchmarks do not run by default.
    fn names(&self, row: &str) -> bool {
        self.rows.iter().any(|wanted| row.starts_with(&**wanted))
    }
}

async fn measure(
    row: MeshRow,
    pair: &ProxyPair,
    protocol: ApplicationProtocol,
    time: Duration,
) -> Result<RowMetrics> {
    match row {
        MeshRow::Rss => memory(&pair.pids()),
        MeshRow::Quiet => {
            let before = kib(&pair.pids())?;
            let held = application::open_idle_connections(pair.entry, QUIET).await?;
            tokio::time::sleep(Duration::from_millis(300)).await;
            let after = kib(&pair.pids())?;
            drop(held);
            #[expect(clippy::cast_precision_loss, reason = "thousands")]
            let each = (after - before) / QUIET as f64;
            Ok(RowMetrics::from([("kib_per_connection", each)]))
        }
        MeshRow::Load(load) => {
            let target = CallTarget::new(pair.entry, protocol);
            let metrics = application::run(load, target, time, &pair.pids()).await;
            metrics.with_context(|| format!("through {}", pair.kind.name()))
        }
    }
}

/// Returns the total resident and anonymous memory of the processes.
fn memory(pids: &[u32]) -> Result<RowMetrics> {
    let mut anon_kib = 0;
    for pid in pids {
        anon_kib += u32::try_from(procfs::memory(*pid)?.anon_kib)?;
    }
    Ok(RowMetrics::from([
        ("rss_mib", kib(pids)? / 1024.0),
        ("anon_mib", f64::from(anon_kib) / 1024.0),
    ]))
}

/// Returns the total resident memory of the processes, in KiB.
fn kib(pids: &[u32]) -> Result<f64> {
    let mut sum = 0;
    for pid in pids {
        sum += procfs::memory(*pid)?.rss_kib;
    }
    #[expect(clippy::cast_precision_loss, reason = "sizes far below 2^52")]
    Ok(sum as f64)
}
