//! Measures how long servers need to start, restart and fail over.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, Result, bail};

use crate::cluster::{BenchCluster, BenchSystem};
use crate::http::BenchConnection;
use crate::metrics::{RowMetrics, percentile};
use crate::peer::ReadMode;
use crate::procfs;
use crate::rows::{RowSink, fill, value};
use crate::stopwatch::{BenchStopwatch, millis};

const POLL: Duration = Duration::from_millis(3);
const START_LIMIT: Duration = Duration::from_secs(60);
/// Interval between writes in the failover benchmark, which gives 50 writes per second.
const WRITE_EVERY: Duration = Duration::from_millis(20);
const WRITE_LIMIT: Duration = Duration::from_secs(10);
/// Minimum time for which writes continue after the leader is killed. They continue longer if they are still failing.
const AFTER_KILL: Duration = Duration::from_secs(6);
const AFTER_KILL_LIMIT: Duration = Duration::from_secs(40);

/// Measures the time from process start to the first successful write, with one server and with three.
pub(crate) async fn start(
    system: &BenchSystem,
    hosts: &[IpAddr],
    data: &Path,
    found: RowSink<'_>,
) -> Result<()> {
    for servers in [1, 3] {
        let clock = BenchStopwatch::start();
        let cluster = BenchCluster::spawn(system, &hosts[..servers], data)?;
        let mut request = Vec::new();
        cluster.kind.put(&mut request, "bench/first", &value(1));
        until(clock, cluster.client(0), &request, |status, _| {
            status == 200
        })
        .await
        .context("the first write")?;
        found(
            format!("start.{servers}"),
            RowMetrics::from([("first_write_ms", millis(clock.elapsed()))]),
        );
    }
    Ok(())
}

/// Measures the time from a restart after `kill -9` to the first stale read, with `keys` keys on disk.
pub(crate) async fn restart(
    system: &BenchSystem,
    hosts: &[IpAddr],
    data: &Path,
    keys: u64,
    found: RowSink<'_>,
) -> Result<()> {
    let mut cluster = BenchCluster::ready(system, &hosts[..1], data).await?;
    fill(&cluster, 0, keys, 256).await?;
    // Pause before the kill, so that a server with 100,000 keys can finish a snapshot as it would in real use.
    tokio::time::sleep(Duration::from_secs(2)).await;
    cluster.kill(0);
    let clock = BenchStopwatch::start();
    cluster.start(0)?;
    let kind = cluster.kind;
    let last = keys - 1;
    let mut request = Vec::new();
    kind.get(&mut request, &format!("bench/{last:05}"), ReadMode::Stale);
    until(clock, cluster.client(0), &request, |status, body| {
        kind.contains_value(status, body, &value(last))
    })
    .await
    .context("the first read")?;
    let took = clock.elapsed();
    let pid = *cluster.pids().first().context("the server runs")?;
    let memory = procfs::memory(pid)?;
    let cpu = procfs::cpu(pid)?;
    kind.put(&mut request, "bench/again", &value(2));
    until(clock, cluster.client(0), &request, |status, _| {
        status == 200
    })
    .await
    .context("the first write after the restart")?;
    #[expect(clippy::cast_precision_loss, reason = "sizes far below 2^52")]
    let rss = memory.rss_kib as f64 / 1024.0;
    let metrics = RowMetrics::from([
        ("first_stale_read_ms", millis(took)),
        ("first_write_ms", millis(clock.elapsed())),
        ("cpu_ms", millis(cpu)),
        ("rss_mib", rss),
    ]);
    found(format!("restart.{keys}"), metrics);
    Ok(())
}

/// Repeats a request until `is_expected` returns true for the response's status and body.
pub(crate) async fn until(
    clock: BenchStopwatch,
    target: SocketAddr,
    request: &[u8],
    is_expected: impl Fn(u16, &[u8]) -> bool,
) -> Result<()> {
    while clock.elapsed() < START_LIMIT {
        if let Ok(mut connection) = BenchConnection::open(target).await
            && let Ok(Ok(status)) =
                tokio::time::timeout(WRITE_LIMIT, connection.exchange(request)).await
            && is_expected(status, connection.body())
        {
            return Ok(());
        }
        tokio::time::sleep(POLL).await;
    }
    bail!("did not happen within 60 s")
}

/// The time and key of each acknowledged write, and the number of failed writes.
#[derive(Debug, Default)]
struct WriterResults {
    accepted: Vec<(Duration, u64)>,
    failed: u64,
}

/// Kills the leader repeatedly under a load of 50 writes per second. Measures the longest gap between acknowledgements,
/// and finally checks that no acknowledged write was lost.
pub(crate) async fn failover(
    system: &BenchSystem,
    hosts: &[IpAddr],
    data: &Path,
    kills: usize,
    found: RowSink<'_>,
) -> Result<()> {
    let mut cluster = BenchCluster::ready(system, hosts, data).await?;
    let mut gaps = Vec::new();
    let mut accepted = Vec::new();
    let mut failed = 0;
    for kill in 0..kills {
        let leader = cluster
            .leader()
            .await
            .context("no leader before the kill")?;
        let written =
            write_during_leader_kill(&mut cluster, leader, u64::try_from(kill)? * 1_000_000)
                .await?;
        let mut last = Duration::ZERO;
        let mut gap = Duration::ZERO;
        for (at, _) in &written.accepted {
            gap = gap.max(at.saturating_sub(last));
            last = *at;
        }
        eprintln!(
            "    kill {}: longest gap {} ms, {} failed",
            kill + 1,
            gap.as_millis(),
            written.failed
        );
        gaps.push(u32::try_from(gap.as_millis())?);
        failed += written.failed;
        accepted.extend(written.accepted.iter().map(|(_, key)| *key));
        cluster.start(leader)?;
        cluster.wait_ready().await?;
    }
    let lost = lost(&cluster, &accepted).await?;
    #[expect(clippy::cast_precision_loss, reason = "counts far below 2^52")]
    let metrics = RowMetrics::from([
        ("gap_p50_ms", percentile(&mut gaps, 0.5)),
        ("gap_max_ms", percentile(&mut gaps, 1.0)),
        ("kills", kills as f64),
        ("accepted", accepted.len() as f64),
        ("failed", failed as f64),
        ("lost", lost as f64),
    ]);
    found("failover".to_owned(), metrics);
    Ok(())
}

/// Writes to the two followers for one second, kills the leader, and keeps writing until writes succeed again.
async fn write_during_leader_kill(
    cluster: &mut BenchCluster,
    leader: usize,
    first_key: u64,
) -> Result<WriterResults> {
    let written = Arc::new(Mutex::new(WriterResults::default()));
    let clock = BenchStopwatch::start();
    let mut tasks = tokio::task::JoinSet::new();
    let mut killed_at = None;
    let mut number = 0u64;
    loop {
        let target = cluster.client((leader + 1 + usize::try_from(number % 2)?) % 3);
        let kind = cluster.kind;
        let key = first_key + number;
        let results = Arc::clone(&written);
        tasks.spawn(async move {
            let mut request = Vec::new();
            kind.put(&mut request, &format!("kill/{key}"), &value(key));
            let ok = tokio::time::timeout(WRITE_LIMIT, async {
                BenchConnection::open(target)
                    .await?
                    .exchange(&request)
                    .await
            })
            .await;
            let mut results = results.lock().expect("no writer panics");
            match ok {
                Ok(Ok(200)) => results.accepted.push((clock.elapsed(), key)),
                _ => results.failed += 1,
            }
        });
        number += 1;
        if killed_at.is_none() && clock.elapsed() > Duration::from_secs(1) {
            cluster.kill(leader);
            killed_at = Some(clock.elapsed());
        }
        if let Some(at) = killed_at {
            let since = clock.elapsed() - at;
            let recent = written
                .lock()
                .expect("no writer panics")
                .accepted
                .last()
                .is_some_and(|(t, _)| clock.elapsed() - *t < 5 * WRITE_EVERY);
            if since > AFTER_KILL_LIMIT || (since > AFTER_KILL && recent) {
                break;
            }
        }
        tokio::time::sleep(WRITE_EVERY).await;
    }
    while tasks.join_next().await.is_some() {}
    let mut written = std::mem::take(&mut *written.lock().expect("no writer panics"));
    written.accepted.sort_unstable();
    Ok(written)
}

/// Counts the acknowledged writes that a consistent read does not return.
async fn lost(cluster: &BenchCluster, accepted: &[u64]) -> Result<usize> {
    let leader = cluster
        .leader()
        .await
        .context("no leader after the kills")?;
    let mut connection = BenchConnection::open(cluster.client(leader)).await?;
    let mut request = Vec::new();
    let mut lost = 0;
    for key in accepted {
        cluster
            .kind
            .get(&mut request, &format!("kill/{key}"), ReadMode::Consistent);
        let status = connection.exchange(&request).await?;
        if !cluster
            .kind
            .contains_value(status, connection.body(), &value(*key))
        {
            lost += 1;
        }
    }
    Ok(lost)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn request_is_retried_until_response_is_expected() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target = listener.local_addr().unwrap();
        tokio::spawn(async move {
            use tokio::io::{AsyncReadExt, AsyncWriteExt};
            for status in ["500 No", "200 OK"] {
                let (mut stream, _) = listener.accept().await.unwrap();
                let _ = stream.read(&mut [0; 1024]).await.unwrap();
                stream
                    .write_all(format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n").as_bytes())
                    .await
                    .unwrap();
            }
        });
        let mut request = Vec::new();
        crate::http::request(&mut request, "GET", "/", b"");
        until(BenchStopwatch::start(), target, &request, |status, _| {
            status == 200
        })
        .await
        .unwrap();
    }
}
