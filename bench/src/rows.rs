//! Benchmarks for a running cluster: writes, reads, health queries, DNS and idle cost. Also measures the disk's fsync
//! rate as a baseline.

use std::fs::File;
use std::io::{Seek, SeekFrom, Write};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail};

use crate::cluster::BenchCluster;
use crate::dnsload;
use crate::http;
use crate::load::{self, LoadSettings};
use crate::metrics::{RowMetrics, percentile};
use crate::peer::ReadMode;
use crate::procfs;
use crate::stopwatch::BenchStopwatch;
use crate::turns;

/// Number of keys that the KV benchmarks write and read.
pub(crate) const KEYS: u64 = 10_000;
const VALUE_BYTES: usize = 128;
/// Delay before the idle cost is measured.
const SETTLE: Duration = Duration::from_secs(3);
const IDLE_WATCH: Duration = Duration::from_secs(5);
/// DNS record types.
const A: u16 = 1;
const SRV: u16 = 33;

/// Callback that receives the name and metrics of each finished benchmark.
pub(crate) type RowSink<'f> = &'f mut dyn FnMut(String, RowMetrics);

/// Returns whether a benchmark is selected. `name` is the part of its name after the first dot. `wanted` lists prefixes
/// of such names, and an empty list selects all benchmarks.
pub(crate) fn is_wanted(name: &str, wanted: &[String]) -> bool {
    wanted.is_empty() || wanted.iter().any(|prefix| name.starts_with(prefix))
}

/// Returns a 128-byte value that is unique to `number`. Rewriting an identical value would be a no-op.
pub(crate) fn value(number: u64) -> String {
    // Pad manually: `format!` pads one character at a time, which is too slow for the overload benchmarks.
    let digits = number.to_string();
    "0".repeat(VALUE_BYTES - digits.len()) + &digits
}

pub(crate) fn key(number: u64) -> String {
    format!("bench/{:05}", number % KEYS)
}

/// Measures the memory and CPU usage of idle servers.
pub(crate) async fn idle(cluster: &BenchCluster, found: RowSink<'_>) -> Result<()> {
    turns::wait_together(SETTLE).await;
    let pids = cluster.pids();
    let share = turns::idle_cpu_share(&pids, IDLE_WATCH).await?;
    let memory = pids
        .iter()
        .map(|pid| procfs::memory(*pid))
        .collect::<Result<Vec<_>>>()?;
    #[expect(
        clippy::cast_precision_loss,
        reason = "sizes and counts far below 2^52"
    )]
    let mean = |of: fn(&procfs::ProcessMemory) -> u64| {
        memory.iter().map(of).sum::<u64>() as f64 / memory.len() as f64 / 1024.0
    };
    #[expect(clippy::cast_precision_loss, reason = "three servers")]
    let per_server = share * 100.0 / pids.len() as f64;
    let metrics = RowMetrics::from([
        ("rss_mib", mean(|m| m.rss_kib)),
        ("anon_mib", mean(|m| m.anon_kib)),
        ("pss_mib", mean(|m| m.pss_kib)),
        ("cpu_percent_per_server", per_server),
    ]);
    found("idle".to_owned(), metrics);
    Ok(())
}

/// Benchmarks writes to the leader over 1, 64 and 256 connections.
pub(crate) async fn kv(cluster: &BenchCluster, time: Duration, found: RowSink<'_>) -> Result<()> {
    let kind = cluster.kind;
    let leader = leader(cluster).await?;
    for connections in [1, 64, 256] {
        let load = LoadSettings {
            target: cluster.client(leader),
            connections,
            time,
            pids: cluster.pids(),
        };
        // Use different values for each number of connections, so that no write repeats an existing value.
        let salt = u64::try_from(connections)? * 1_000_000_000;
        let metrics = load::run(&load, move |n, out| {
            kind.put(out, &key(n), &value(salt + n))
        })
        .await?;
        found(format!("kv.put.{connections}"), metrics);
    }
    Ok(())
}

/// Benchmarks reads over 64 connections in every consistency mode, from the leader and from a follower. Also benchmarks
/// default reads over a single connection.
pub(crate) async fn get(cluster: &BenchCluster, time: Duration, found: RowSink<'_>) -> Result<()> {
    let kind = cluster.kind;
    let leader = leader(cluster).await?;
    let follower = (leader + 1) % 3;
    fill(cluster, leader, KEYS, 64).await?;
    for (place, server) in [("leader", leader), ("follower", follower)] {
        for mode in ReadMode::ALL {
            if mode == ReadMode::Default && !kind.has_catalog() {
                // The default mode of etcd is its consistent mode.
                continue;
            }
            let load = LoadSettings {
                target: cluster.client(server),
                connections: 64,
                time,
                pids: cluster.pids(),
            };
            let metrics = load::run(&load, move |n, out| {
                kind.get(out, &key(n.wrapping_mul(7_919)), mode)
            })
            .await?;
            found(format!("kv.get.{}.64.{place}", mode.name()), metrics);
        }
    }
    let metrics = read_one_by_one(cluster, leader, time).await?;
    found("kv.get.default.1.leader".to_owned(), metrics);
    Ok(())
}

/// Benchmarks default reads over one connection with lease reads enabled. The leader then answers without contacting
/// the followers, as Consul's leader does.
pub(crate) async fn lease_reads(
    cluster: &BenchCluster,
    time: Duration,
    found: RowSink<'_>,
) -> Result<()> {
    let leader = leader(cluster).await?;
    fill(cluster, leader, KEYS, 64).await?;
    let metrics = read_one_by_one(cluster, leader, time).await?;
    found("kv.get.lease.1.leader".to_owned(), metrics);
    Ok(())
}

async fn read_one_by_one(
    cluster: &BenchCluster,
    leader: usize,
    time: Duration,
) -> Result<RowMetrics> {
    let kind = cluster.kind;
    let load = LoadSettings {
        target: cluster.client(leader),
        connections: 1,
        time,
        pids: cluster.pids(),
    };
    load::run(&load, move |n, out| {
        kind.get(out, &key(n.wrapping_mul(7_919)), ReadMode::Default)
    })
    .await
}

/// Writes `count` keys, starting at `bench/00000`, as fast as possible over `connections` connections.
pub(crate) async fn fill(
    cluster: &BenchCluster,
    server: usize,
    count: u64,
    connections: u64,
) -> Result<()> {
    fill_prefix(cluster, server, "bench/", count, connections).await
}

/// Like [`fill`], but for the keys under `prefix`.
pub(crate) async fn fill_prefix(
    cluster: &BenchCluster,
    server: usize,
    prefix: &str,
    count: u64,
    connections: u64,
) -> Result<()> {
    let mut tasks = tokio::task::JoinSet::new();
    for first in 0..connections {
        let kind = cluster.kind;
        let target = cluster.client(server);
        let prefix = prefix.to_owned();
        tasks.spawn(async move {
            let mut connection = http::BenchConnection::open(target).await?;
            let mut request = Vec::new();
            for n in (first..count).step_by(usize::try_from(connections)?) {
                kind.put(&mut request, &format!("{prefix}{n:05}"), &value(n));
                let status = connection.exchange(&request).await?;
                if status != 200 {
                    bail!("write of key {n}: status {status}");
                }
            }
            Ok(())
        });
    }
    while let Some(ended) = tasks.join_next().await {
        ended??;
    }
    Ok(())
}

/// Reads `/v1/health/service` with 10 and 100 instances from the leader, over 8 connections.
pub(crate) async fn health(
    cluster: &BenchCluster,
    time: Duration,
    found: RowSink<'_>,
) -> Result<()> {
    let leader = leader(cluster).await?;
    for instances in [10, 100] {
        let target = format!("/v1/health/service/svc{instances}");
        register(cluster, leader, instances).await?;
        let (status, body) = http::once(cluster.client(leader), "GET", &target, b"").await?;
        let seen = String::from_utf8_lossy(&body)
            .matches("\"CheckID\"")
            .count();
        if status != 200 || seen != instances {
            bail!("{target}: status {status}, {seen} checks of {instances}");
        }
        let load = LoadSettings {
            target: cluster.client(leader),
            connections: 8,
            time,
            pids: cluster.pids(),
        };
        let mut metrics =
            load::run(&load, move |_, out| http::request(out, "GET", &target, b"")).await?;
        #[expect(clippy::cast_precision_loss, reason = "some 70 kB")]
        metrics.insert("body_bytes", body.len() as f64);
        found(format!("health.{instances}"), metrics);
    }
    Ok(())
}

/// Benchmarks A and SRV queries to the leader for a service with 10 instances, with 32 queries in flight.
pub(crate) async fn dns(cluster: &BenchCluster, time: Duration, found: RowSink<'_>) -> Result<()> {
    let leader = leader(cluster).await?;
    register(cluster, leader, 10).await?;
    for (name, kind) in [("dns.a", A), ("dns.srv", SRV)] {
        let load = LoadSettings {
            target: cluster.dns(leader),
            connections: 32,
            time,
            pids: cluster.pids(),
        };
        let metrics = dnsload::run(&load, dnsload::question("svc10.service.consul", kind)).await?;
        found(name.to_owned(), metrics);
    }
    Ok(())
}

/// Registers the service `svcN` with N instances, each on its own node with one passing check.
pub(crate) async fn register(
    cluster: &BenchCluster,
    server: usize,
    instances: usize,
) -> Result<()> {
    for n in 0..instances {
        put_instance(cluster, server, instances, n, 0).await?;
    }
    Ok(())
}

/// Changes the check output of one instance of the service `svcN`.
pub(crate) async fn touch(
    cluster: &BenchCluster,
    server: usize,
    instances: usize,
    change: u32,
) -> Result<()> {
    put_instance(cluster, server, instances, 0, change).await
}

async fn put_instance(
    cluster: &BenchCluster,
    server: usize,
    instances: usize,
    n: usize,
    change: u32,
) -> Result<()> {
    let address = format!("10.{}.{}.{}", instances % 250, n / 250, n % 250 + 1);
    let body = format!(
        r#"{{"Node":"bench-{instances}-{n}","Address":"{address}","TaggedAddresses":{{"lan":"{address}","wan":"{address}"}},
        "NodeMeta":{{"rack":"r{}"}},
        "Service":{{"ID":"svc{instances}-{n}","Service":"svc{instances}","Tags":["v1","http"],"Address":"{address}","Port":8080,"Meta":{{"version":"1"}}}},
        "Check":{{"CheckID":"service:svc{instances}-{n}","Name":"alive","Status":"passing","ServiceID":"svc{instances}-{n}","Output":"HTTP GET: 200 OK, {change}"}}}}"#,
        n % 4
    );
    register_with(cluster, server, &body).await
}

/// Registers the service `oneN` with one instance on its own node.
pub(crate) async fn register_one(cluster: &BenchCluster, server: usize, n: usize) -> Result<()> {
    let body = format!(
        r#"{{"Node":"one-{n}","Address":"10.9.{}.{}","Service":{{"ID":"one{n}","Service":"one{n}","Port":80}}}}"#,
        n / 250,
        n % 250 + 1
    );
    register_with(cluster, server, &body).await
}

pub(crate) async fn register_with(cluster: &BenchCluster, server: usize, body: &str) -> Result<()> {
    let mut connection = http::BenchConnection::open(cluster.client(server)).await?;
    connection.put("/v1/catalog/register", body).await
}

pub(crate) async fn leader(cluster: &BenchCluster) -> Result<usize> {
    cluster
        .leader()
        .await
        .context("no leader all servers agree on")
}

/// Measures the disk as a baseline for the write benchmarks. Three concurrent writers each repeat a 4 KiB write and an
/// fdatasync on a preallocated file.
pub(crate) fn fsync(data: &Path, time: Duration) -> Result<RowMetrics> {
    let writers: Vec<_> = (0..3)
        .map(|_| {
            std::thread::spawn({
                let data = data.to_owned();
                move || sync_loop(&data, time)
            })
        })
        .collect();
    let mut micros = Vec::new();
    for writer in writers {
        micros.extend(writer.join().expect("a writer returns its error")?);
    }
    #[expect(clippy::cast_precision_loss, reason = "counts far below 2^52")]
    let rate = micros.len() as f64 / time.as_secs_f64();
    Ok(RowMetrics::from([
        ("rate_per_s", rate),
        ("p50_us", percentile(&mut micros, 0.5)),
        ("p99_us", percentile(&mut micros, 0.99)),
    ]))
}

fn sync_loop(data: &Path, time: Duration) -> Result<Vec<u32>> {
    const BLOCK: usize = 4096;
    const BLOCKS: usize = 1024;
    let mut file: File = tempfile::tempfile_in(data)?;
    file.write_all(&vec![0; BLOCK * BLOCKS])?;
    file.sync_all()?;
    let mut micros = Vec::new();
    let clock = BenchStopwatch::start();
    while clock.elapsed() < time {
        if micros.len() % BLOCKS == 0 {
            file.seek(SeekFrom::Start(0))?;
        }
        let one = BenchStopwatch::start();
        file.write_all(&[1; BLOCK])?;
        rustix::fs::fdatasync(&file)?;
        micros.push(u32::try_from(one.elapsed().as_micros()).unwrap_or(u32::MAX));
    }
    Ok(micros)
}
