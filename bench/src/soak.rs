//! Soak test that writes at full rate for minutes, across snapshots and log compaction.
//!
//! The client records every acknowledged write, and finally reads the keys back from every server. A write without a
//! response counts as unknown rather than failed.

use std::cell::{Cell, RefCell};
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use crate::cluster::{BenchCluster, BenchSystem};
use crate::http::{self, BenchConnection};
use crate::metrics::RowMetrics;
use crate::procfs;
use crate::rows::{RowSink, value};
use crate::stopwatch::BenchStopwatch;

const CONNECTIONS: usize = 64;
/// Number of keys. It is large enough that two writes to the same key are never in flight at once.
const KEYS: u64 = 50_000;
/// Number of keys that one request reads back.
const PAGE: u64 = 1_000;
const ANSWER_LIMIT: Duration = Duration::from_secs(15);
const PROGRESS_EVERY: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(20);

/// The clients' record of their writes. Write number `n` sets key `n % KEYS` to the value `n`.
#[derive(Default)]
struct WriteOracle {
    next: Cell<u64>,
    over: Cell<bool>,
    /// Sequence number of the last acknowledged write to each key, or 0 if there is none.
    acknowledged: RefCell<Vec<u64>>,
    done: Cell<u64>,
    unknown: Cell<u64>,
}

/// Writes to a three-server cluster for `time`, and then reads every key back.
///
/// # Errors
/// Fails if a server exits, or if the cluster is not ready afterwards.
pub(crate) async fn soak(
    system: &BenchSystem,
    hosts: &[IpAddr],
    data: &Path,
    time: Duration,
    found: RowSink<'_>,
) -> Result<()> {
    let mut cluster = BenchCluster::ready(system, hosts, data).await?;
    let leader = cluster.leader().await.context("a leader")?;
    let oracle = Rc::new(WriteOracle {
        next: Cell::new(1),
        acknowledged: RefCell::new(vec![0; usize::try_from(KEYS)?]),
        ..WriteOracle::default()
    });
    let rss_before = rss_mib(&cluster)?;
    let writers = tokio::task::LocalSet::new();
    for _ in 0..CONNECTIONS {
        let oracle = Rc::clone(&oracle);
        let target = cluster.client(leader);
        writers.spawn_local(async move { write(target, &oracle).await });
    }
    let clock = BenchStopwatch::start();
    writers
        .run_until(watch(&mut cluster, &oracle, clock, time))
        .await?;
    oracle.over.set(true);
    writers.await;
    let took = clock.elapsed();
    cluster.wait_ready().await?;
    let lost = lost(&cluster, hosts.len(), &oracle).await?;
    #[expect(clippy::cast_precision_loss, reason = "counts far below 2^52")]
    let metrics = RowMetrics::from([
        ("minutes", took.as_secs_f64() / 60.0),
        ("acknowledged", oracle.done.get() as f64),
        ("rate_per_s", oracle.done.get() as f64 / took.as_secs_f64()),
        ("unknown", oracle.unknown.get() as f64),
        ("lost", lost as f64),
        ("snapshots_fewest", snapshots(&cluster, hosts.len()).await?),
        ("rss_before_mib", rss_before),
        ("rss_after_mib", rss_mib(&cluster)?),
    ]);
    found("soak".to_owned(), metrics);
    Ok(())
}

/// Prints the progress every minute. Fails as soon as a server has ended.
async fn watch(
    cluster: &mut BenchCluster,
    oracle: &WriteOracle,
    clock: BenchStopwatch,
    time: Duration,
) -> Result<()> {
    while clock.elapsed() < time {
        tokio::time::sleep(PROGRESS_EVERY.min(time.saturating_sub(clock.elapsed()))).await;
        cluster.check_alive()?;
        eprintln!(
            "    {:>4.1} min  {} acknowledged  {} unknown  {:.0} MiB",
            clock.elapsed().as_secs_f64() / 60.0,
            oracle.done.get(),
            oracle.unknown.get(),
            rss_mib(cluster)?,
        );
    }
    Ok(())
}

async fn write(target: SocketAddr, oracle: &WriteOracle) {
    let mut request = Vec::new();
    while !oracle.over.get() {
        let Ok(mut connection) = BenchConnection::open(target).await else {
            tokio::time::sleep(PAUSE).await;
            continue;
        };
        while !oracle.over.get() {
            let number = oracle.next.replace(oracle.next.get() + 1);
            http::request(
                &mut request,
                "PUT",
                &format!("/v1/kv/{}", key(number % KEYS)),
                value(number).as_bytes(),
            );
            let answer = tokio::time::timeout(ANSWER_LIMIT, connection.exchange(&request)).await;
            if matches!(answer, Ok(Ok(200))) {
                oracle.done.set(oracle.done.get() + 1);
                oracle.acknowledge(number);
            } else {
                oracle.unknown.set(oracle.unknown.get() + 1);
                tokio::time::sleep(PAUSE).await;
                break;
            }
        }
    }
}

impl WriteOracle {
    fn acknowledge(&self, number: u64) {
        let mut acknowledged = self.acknowledged.borrow_mut();
        let slot = usize::try_from(number % KEYS).map(|at| &mut acknowledged[at]);
        if let Ok(slot) = slot {
            *slot = number.max(*slot);
        }
    }
}

fn key(slot: u64) -> String {
    format!("soak/{:03}/{:03}", slot / PAGE, slot % PAGE)
}

/// Counts the keys that are missing on a server or are older than their last acknowledged write.
async fn lost(cluster: &BenchCluster, servers: usize, oracle: &WriteOracle) -> Result<u64> {
    let acknowledged = oracle.acknowledged.take();
    let mut lost = 0;
    for server in 0..servers {
        let mut connection = BenchConnection::open(cluster.client(server)).await?;
        for page in 0..KEYS / PAGE {
            let mut request = Vec::new();
            let target = format!("/v1/kv/soak/{page:03}/?recurse&consistent");
            http::request(&mut request, "GET", &target, b"");
            let status = connection.exchange(&request).await?;
            if status != 200 && status != 404 {
                bail!("{target}: status {status}");
            }
            let held = if status == 200 {
                numbers(&dechunked(connection.body()))?
            } else {
                Vec::new()
            };
            for slot in page * PAGE..(page + 1) * PAGE {
                let floor = acknowledged[usize::try_from(slot)?];
                let name = key(slot);
                let value = held
                    .iter()
                    .find(|(held, _)| *held == name)
                    .map_or(0, |(_, value)| *value);
                if value < floor {
                    eprintln!(
                        "    LOST {name} at server {}: {value}, {floor} was acknowledged",
                        server + 1
                    );
                    lost += 1;
                }
            }
        }
    }
    Ok(lost)
}

/// Returns the key and the write sequence number of each entry in a KV response.
fn numbers(body: &[u8]) -> Result<Vec<(String, u64)>> {
    let entries: Vec<Value> = serde_json::from_slice(body).context("a KV answer")?;
    let number = |entry: &Value| {
        let key = entry["Key"].as_str()?.to_owned();
        let value = STANDARD.decode(entry["Value"].as_str()?).ok()?;
        Some((key, std::str::from_utf8(&value).ok()?.parse().ok()?))
    };
    entries
        .iter()
        .map(|entry| number(entry).with_context(|| format!("not what we wrote: {entry}")))
        .collect()
}

/// Decodes a chunked body. A body that starts with `[` is already a plain JSON array, and is returned unchanged.
fn dechunked(body: &[u8]) -> Vec<u8> {
    if body.first() == Some(&b'[') {
        return body.to_vec();
    }
    let mut rest = body;
    let mut whole = Vec::with_capacity(body.len());
    while let Some(line) = rest.windows(2).position(|two| two == b"\r\n") {
        let size = std::str::from_utf8(&rest[..line])
            .ok()
            .and_then(|text| usize::from_str_radix(text.trim(), 16).ok())
            .unwrap_or(0);
        let Some(chunk) = rest.get(line + 2..line + 2 + size).filter(|_| size > 0) else {
            break;
        };
        whole.extend_from_slice(chunk);
        rest = rest.get(line + 4 + size..).unwrap_or(&[]);
    }
    whole
}

/// Returns the lowest number of snapshots that any server has built.
async fn snapshots(cluster: &BenchCluster, servers: usize) -> Result<f64> {
    let mut fewest = f64::INFINITY;
    for server in 0..servers {
        let target = "/v1/agent/metrics?format=prometheus";
        let (_, body) = http::once(cluster.client(server), "GET", target, b"").await?;
        let text = String::from_utf8_lossy(&body).into_owned();
        let line = text
            .lines()
            .find(|line| line.starts_with("weft_raft_snapshots_built_total"))
            .context("no metric weft_raft_snapshots_built_total")?;
        let count: f64 = line
            .rsplit(' ')
            .next()
            .and_then(|n| n.parse().ok())
            .context(line.to_owned())?;
        fewest = fewest.min(count);
    }
    Ok(fewest)
}

fn rss_mib(cluster: &BenchCluster) -> Result<f64> {
    let mut largest = 0;
    for pid in cluster.pids() {
        largest = largest.max(procfs::memory(pid)?.rss_kib);
    }
    #[expect(clippy::cast_precision_loss, reason = "sizes far below 2^52")]
    Ok(largest as f64 / 1024.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunked_response_body_is_reassembled() {
        assert_eq!(dechunked(b"3\r\n[1,\r\n2\r\n2]\r\n0\r\n\r\n"), b"[1,2]");
        assert_eq!(dechunked(b"[1]"), b"[1]");
    }

    #[test]
    fn oracle_keeps_newest_acknowledged_write_per_key() {
        let oracle = WriteOracle {
            acknowledged: RefCell::new(vec![0; usize::try_from(KEYS).unwrap()]),
            ..WriteOracle::default()
        };
        for number in [7, KEYS + 7, 7] {
            oracle.acknowledge(number);
        }
        assert_eq!(oracle.acknowledged.borrow()[7], KEYS + 7);
    }
}
