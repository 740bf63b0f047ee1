//! Benchmarks blocking queries: how fast all watchers are notified of a change, the cost per watcher, and the effect on
//! other requests.
//!
//! Response bodies are read and discarded, so that the load generator is not the bottleneck.

use std::cell::{Cell, RefCell};
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::task::LocalSet;

use crate::cluster::BenchCluster;
use crate::http;
use crate::load::{self, LoadSettings};
use crate::metrics::{RowMetrics, percentile};
use crate::procfs::{self, ThreadTimes};
use crate::rows::{self, RowSink};
use crate::stopwatch::BenchStopwatch;
use crate::turns;

const SCRATCH_BYTES: usize = 256 << 10;
/// Number of connections opened at once.
const OPENING: usize = 64;
/// Timeout for notifying all watchers.
const ANSWER_LIMIT: Duration = Duration::from_secs(60);
/// Pause after opening the connections, so that all watchers are registered before the first change.
const SETTLE: Duration = Duration::from_secs(2);
/// Number of changes in each benchmark.
const CHANGES: u32 = 5;
/// Number of changes over which CPU time is averaged, because a single change takes less than a clock tick.
const COSTED_CHANGES: u32 = 200;
/// Number of watchers in the benchmark that watches many small services.
const MANY_WATCHES: usize = 10_000;
const MANY_SERVICES: usize = 2_000;

thread_local! {
    static SCRATCH: RefCell<Vec<u8>> = RefCell::new(vec![0; SCRATCH_BYTES]);
}

/// Counters and latencies shared by the watchers of one benchmark.
#[derive(Default)]
struct WatcherBoard {
    /// Number of responses since the last change.
    answered: Cell<usize>,
    /// Time from the change to each response.
    micros: RefCell<Vec<u32>>,
    changed: Cell<Option<BenchStopwatch>>,
    index: Cell<u64>,
    failed: Cell<u64>,
    /// Total size of all responses.
    bytes: Cell<usize>,
}

/// Measures 1,000 and 5,000 watchers of a service with 10 and 100 instances, at the leader.
pub(crate) async fn watchers(cluster: &BenchCluster, found: RowSink<'_>) -> Result<()> {
    for instances in [10, 100] {
        for count in [1_000, 5_000] {
            let metrics = one(cluster, count, instances).await?;
            found(format!("watch.{count}.{instances}"), metrics);
        }
    }
    Ok(())
}

async fn one(cluster: &BenchCluster, count: usize, instances: usize) -> Result<RowMetrics> {
    let leader = rows::leader(cluster).await?;
    let term = cluster.term(leader).await?;
    rows::register(cluster, leader, instances).await?;
    let target = cluster.client(leader);
    let path = format!("/v1/health/service/svc{instances}");
    let board = Rc::new(WatcherBoard::default());
    board.index.set(index_of(target, &path).await?);
    let before = largest_rss(cluster)?;
    let local = LocalSet::new();
    let paths = vec![path; count];
    let mut spread = Vec::new();
    local
        .run_until(async {
            start_watchers(target, paths, &board).await?;
            turns::wait_together(SETTLE).await;
            let waiting = largest_rss(cluster)?;
            let mut last = Vec::new();
            let mut cpu = Duration::ZERO;
            for change in 1..=CHANGES {
                turns::pass_turn().await;
                let threads = ThreadTimes::of(&cluster.pids())?;
                board.answered.set(0);
                board.changed.set(Some(BenchStopwatch::start()));
                rows::touch(cluster, leader, instances, change).await?;
                let took = all_answered(&board, count).await?;
                last.push(u32::try_from(took.as_micros())?);
                tokio::time::sleep(Duration::from_millis(300)).await;
                cpu += threads.used_since()?;
            }
            turns::pass_turn().await;
            spread.push((waiting, last, cpu));
            anyhow::Ok(())
        })
        .await?;
    let (waiting, mut last, cpu) = spread.pop().context("the row ran")?;
    let mut micros = board.micros.take();
    #[expect(clippy::cast_precision_loss, reason = "counts far below 2^52")]
    let metrics = RowMetrics::from([
        ("p50_us", percentile(&mut micros, 0.5)),
        ("p99_us", percentile(&mut micros, 0.99)),
        ("all_answered_ms", percentile(&mut last, 0.5) / 1e3),
        (
            "cpu_us_per_op",
            cpu.as_secs_f64() * 1e6 / (count as f64 * f64::from(CHANGES)),
        ),
        (
            "kib_per_watcher",
            waiting.saturating_sub(before) as f64 / count as f64,
        ),
        ("rss_mib", largest_rss(cluster)? as f64 / 1024.0),
        ("failed", board.failed.get() as f64),
        (
            "terms_passed",
            cluster.term(rows::leader(cluster).await?).await? as f64 - term as f64,
        ),
    ]);
    drop(local);
    Ok(metrics)
}

/// Measures 10,000 blocking queries over 2,000 services: their idle cost, and their effect on writes of one key.
pub(crate) async fn many(cluster: &BenchCluster, time: Duration, found: RowSink<'_>) -> Result<()> {
    let leader = rows::leader(cluster).await?;
    let target = cluster.client(leader);
    for service in 0..MANY_SERVICES {
        rows::register_one(cluster, leader, service).await?;
    }
    let write = || hot_key(cluster, leader, time);
    let alone = write().await?;
    let board = Rc::new(WatcherBoard::default());
    let newest = index_of(target, "/v1/catalog/services").await?;
    board.index.set(newest);
    let paths = (0..MANY_WATCHES)
        .map(|n| format!("/v1/health/service/one{}", n % MANY_SERVICES))
        .collect();
    let local = LocalSet::new();
    let metrics = local
        .run_until(async {
            start_watchers(target, paths, &board).await?;
            turns::wait_together(SETTLE).await;
            let answered = board.answered.get();
            let idle = turns::idle_cpu_share(&cluster.pids(), Duration::from_secs(5)).await?;
            let watched = write().await?;
            let spurious = board.answered.get() - answered;
            #[expect(clippy::cast_precision_loss, reason = "counts far below 2^52")]
            let metrics = RowMetrics::from([
                (
                    "cpu_percent_per_server",
                    idle * 100.0 / cluster.pids().len() as f64,
                ),
                ("p99_us", watched["p99_us"]),
                ("p99_alone_us", alone["p99_us"]),
                ("rate_per_s", watched["rate_per_s"]),
                ("spurious_wakes", spurious as f64),
                ("rss_mib", largest_rss(cluster)? as f64 / 1024.0),
                ("failed", board.failed.get() as f64),
            ]);
            anyhow::Ok(metrics)
        })
        .await?;
    drop(local);
    found(format!("watch.many.{MANY_WATCHES}"), metrics);
    Ok(())
}

/// Cost of one change.
pub(crate) struct ChangeCost {
    /// CPU time of all servers.
    pub(crate) cpu: Duration,
    /// Total number of bytes sent to all watchers.
    pub(crate) bytes: usize,
}

/// Measures the average cost of a change while `count` watchers of `path` are connected to the leader. `registration`
/// builds the request body of each change.
pub(crate) async fn cost_of_change(
    cluster: &BenchCluster,
    path: &str,
    count: usize,
    registration: impl Fn(u32) -> String,
) -> Result<ChangeCost> {
    let leader = rows::leader(cluster).await?;
    let target = cluster.client(leader);
    let pids = cluster.pids();
    let board = Rc::new(WatcherBoard::default());
    board.index.set(index_of(target, path).await?);
    let local = LocalSet::new();
    let cpu = local
        .run_until(async {
            start_watchers(target, vec![path.to_owned(); count], &board).await?;
            tokio::time::sleep(SETTLE).await;
            let cpu = procfs::cpu_sum(&pids)?;
            for change in 1..=COSTED_CHANGES {
                board.answered.set(0);
                board.changed.set(Some(BenchStopwatch::start()));
                rows::register_with(cluster, leader, &registration(change)).await?;
                all_answered(&board, count).await?;
            }
            anyhow::Ok(procfs::cpu_sum(&pids)? - cpu)
        })
        .await?;
    drop(local);
    Ok(ChangeCost {
        cpu: cpu / COSTED_CHANGES,
        bytes: board.bytes.get() / usize::try_from(COSTED_CHANGES)?,
    })
}

/// Writes a single key continuously.
async fn hot_key(cluster: &BenchCluster, leader: usize, time: Duration) -> Result<RowMetrics> {
    let kind = cluster.kind;
    let load = LoadSettings {
        target: cluster.client(leader),
        connections: 4,
        time,
        pids: cluster.pids(),
    };
    load::run(&load, move |n, out| {
        kind.put(out, "bench/hot", &rows::value(n))
    })
    .await
}

/// Opens a connection for each path, and spawns a task that repeats a blocking query on that connection.
async fn start_watchers(
    target: SocketAddr,
    paths: Vec<String>,
    board: &Rc<WatcherBoard>,
) -> Result<()> {
    let count = paths.len();
    let mut opened = 0;
    let mut paths = paths.into_iter();
    while opened < count {
        let batch: Vec<String> = paths.by_ref().take(OPENING).collect();
        for path in &batch {
            let mut stream = TcpStream::connect(target).await.context("a watcher")?;
            stream.set_nodelay(true)?;
            send_blocking_query(&mut stream, path, board.index.get()).await?;
            let board = Rc::clone(board);
            let path = path.clone();
            tokio::task::spawn_local(async move {
                if watch(stream, &path, &board).await.is_err() {
                    board.failed.set(board.failed.get() + 1);
                }
            });
        }
        opened += batch.len();
        tokio::task::yield_now().await;
    }
    Ok(())
}

async fn watch(mut stream: TcpStream, path: &str, board: &WatcherBoard) -> io::Result<()> {
    loop {
        let (index, bytes) = read_response(&mut stream).await?;
        board.bytes.set(board.bytes.get() + bytes);
        if let Some(changed) = board.changed.get() {
            let took = u32::try_from(changed.elapsed().as_micros()).unwrap_or(u32::MAX);
            board.micros.borrow_mut().push(took);
        }
        board.answered.set(board.answered.get() + 1);
        send_blocking_query(&mut stream, path, index).await?;
    }
}

async fn send_blocking_query(stream: &mut TcpStream, path: &str, index: u64) -> io::Result<()> {
    let request = format!("GET {path}?index={index}&wait=600s HTTP/1.1\r\nHost: localhost\r\n\r\n");
    stream.write_all(request.as_bytes()).await
}

/// Reads one response to its end. Returns its index and its size.
async fn read_response(stream: &mut TcpStream) -> io::Result<(u64, usize)> {
    let mut state: Option<(u64, ResponseEnd)> = None;
    let mut bytes = 0;
    loop {
        stream.readable().await?;
        let step = SCRATCH.with_borrow_mut(|scratch| {
            let read = stream.try_read(scratch)?;
            if read == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            bytes += read;
            take(&scratch[..read], &mut state)
        });
        match step {
            Ok(Some(index)) => return Ok((index, bytes)),
            Ok(None) => {}
            Err(cause) if cause.kind() == io::ErrorKind::WouldBlock => {}
            Err(cause) => return Err(cause),
        }
    }
}

/// How the end of a response is recognized.
enum ResponseEnd {
    After(usize),
    LastChunk,
}

/// Processes received data. Returns the index once the response is complete. The header block must arrive in one piece;
/// it is small.
fn take(read: &[u8], state: &mut Option<(u64, ResponseEnd)>) -> io::Result<Option<u64>> {
    let bad = |what: &'static str| io::Error::new(io::ErrorKind::InvalidData, what);
    let mut body = read;
    if state.is_none() {
        let end = http::head_end(read).ok_or_else(|| bad("a head in pieces"))?;
        let head = &read[..end];
        if head.get(9..12) != Some(b"200") {
            return Err(bad("not 200"));
        }
        let index = number(head, b"x-consul-index:").ok_or_else(|| bad("no index"))?;
        let length = number(head, b"content-length:").and_then(|n| usize::try_from(n).ok());
        *state = Some((
            index,
            length.map_or(ResponseEnd::LastChunk, ResponseEnd::After),
        ));
        body = &read[end..];
    }
    let Some((index, end)) = state else {
        return Ok(None);
    };
    let over = match end {
        ResponseEnd::After(left) => {
            *left = left.saturating_sub(body.len());
            *left == 0
        }
        // Detect the terminating chunk. This byte sequence never occurs in JSON, and on loopback it is not split across
        // reads.
        ResponseEnd::LastChunk => body.ends_with(b"0\r\n\r\n"),
    };
    Ok(over.then_some(*index))
}

fn number(head: &[u8], name: &[u8]) -> Option<u64> {
    std::str::from_utf8(http::header(head, name)?)
        .ok()?
        .trim()
        .parse()
        .ok()
}

async fn index_of(target: SocketAddr, path: &str) -> Result<u64> {
    Ok(download(target, path).await?.0)
}

/// Reads a response of any size. Returns its index and its size.
pub(crate) async fn download(target: SocketAddr, path: &str) -> Result<(u64, usize)> {
    let mut stream = TcpStream::connect(target).await?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    Ok(read_response(&mut stream).await?)
}

async fn all_answered(board: &WatcherBoard, count: usize) -> Result<Duration> {
    let clock = board.changed.get().context("a change")?;
    while board.answered.get() < count {
        if clock.elapsed() > ANSWER_LIMIT {
            bail!(
                "{} of {count} watchers were answered within 60 s, {} failed",
                board.answered.get(),
                board.failed.get()
            );
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    Ok(clock.elapsed())
}

fn largest_rss(cluster: &BenchCluster) -> Result<u64> {
    let mut largest = 0;
    for pid in cluster.pids() {
        largest = largest.max(procfs::memory(pid)?.rss_kib);
    }
    Ok(largest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_ends_at_content_length_or_last_chunk() {
        let mut state = None;
        let first = b"HTTP/1.1 200 OK\r\nX-Consul-Index: 7\r\nContent-Length: 4\r\n\r\nab";
        assert_eq!(take(first, &mut state).unwrap(), None);
        assert_eq!(take(b"cd", &mut state).unwrap(), Some(7));
        let mut state = None;
        let chunked = b"HTTP/1.1 200 OK\r\nX-Consul-Index: 8\r\n\
            Transfer-Encoding: chunked\r\n\r\n2\r\n[]\r\n";
        assert_eq!(take(chunked, &mut state).unwrap(), None);
        assert_eq!(take(b"0\r\n\r\n", &mut state).unwrap(), Some(8));
    }

    #[test]
    fn error_status_or_missing_index_is_rejected() {
        assert!(take(b"HTTP/1.1 429 Too Many\r\n\r\n", &mut None).is_err());
        assert!(take(b"HTTP/1.1 200 OK\r\n\r\n", &mut None).is_err());
    }
}
