//! A closed-loop load generator: N connections with one request in flight each, for a limited time.
//!
//! The generator runs on one thread, and records request counts, latencies and the servers' CPU time.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Result, bail};

use crate::http::BenchConnection;
use crate::metrics::{RowMetrics, percentile};
use crate::procfs;
use crate::stopwatch::BenchStopwatch;
use crate::turns;

/// Maximum number of latency samples per benchmark (4 MiB). Benchmarks normally record far fewer.
const LATENCIES_MAX: usize = 1 << 20;
const WARM_UP: Duration = Duration::from_millis(700);
const ANSWER_LIMIT: Duration = Duration::from_secs(15);

/// Parameters of the load for one benchmark.
#[derive(Debug, Clone)]
pub(crate) struct LoadSettings {
    pub(crate) target: SocketAddr,
    pub(crate) connections: usize,
    pub(crate) time: Duration,
    /// PIDs of the processes whose CPU time per operation is reported.
    pub(crate) pids: Vec<u32>,
}

/// Counters and latencies shared by all connections.
#[derive(Debug, Default)]
pub(crate) struct LoadTally {
    pub(crate) measuring: Cell<bool>,
    pub(crate) over: Cell<bool>,
    done: Cell<u64>,
    failed: Cell<u64>,
    next: Cell<u64>,
    /// Status of the most recent error response, or 0 if there was none.
    refused: Cell<u16>,
    micros: RefCell<Vec<u32>>,
}

impl LoadTally {
    /// Returns the next request sequence number.
    pub(crate) fn number(&self) -> u64 {
        self.next.replace(self.next.get() + 1)
    }

    /// Records a finished operation.
    pub(crate) fn record(&self, took: Duration, ok: bool) {
        if !self.measuring.get() {
            return;
        }
        if !ok {
            return self.failed.set(self.failed.get() + 1);
        }
        self.done.set(self.done.get() + 1);
        let mut micros = self.micros.borrow_mut();
        if micros.len() < LATENCIES_MAX {
            micros.push(u32::try_from(took.as_micros()).unwrap_or(u32::MAX));
        }
    }
}

/// Sends HTTP requests that `make` builds from a sequence number. A status of 300 or more counts as a failure.
pub(crate) async fn run(
    load: &LoadSettings,
    make: impl Fn(u64, &mut Vec<u8>) + 'static,
) -> Result<RowMetrics> {
    let tally = Rc::new(LoadTally::default());
    let make = Rc::new(make);
    let local = tokio::task::LocalSet::new();
    for _ in 0..load.connections {
        let tally = Rc::clone(&tally);
        let make = Rc::clone(&make);
        let target = load.target;
        local.spawn_local(async move { drive(target, &tally, &*make).await });
    }
    measure(local, &tally, load).await
}

/// Runs the tasks of `local` for the warm-up and the measurement period, and computes the metrics.
pub(crate) async fn measure(
    local: tokio::task::LocalSet,
    tally: &LoadTally,
    load: &LoadSettings,
) -> Result<RowMetrics> {
    let measured = turns::measure(&local, WARM_UP, load.time, &load.pids, &tally.measuring).await?;
    tally.over.set(true);
    summarize(
        tally,
        measured.elapsed,
        measured.cpu,
        measured.generator_cpu,
        &load.pids,
    )
}

fn summarize(
    tally: &LoadTally,
    took: Duration,
    cpu: Duration,
    generator_cpu: Duration,
    pids: &[u32],
) -> Result<RowMetrics> {
    let done = tally.done.get();
    let failed = tally.failed.get();
    if done == 0 {
        let status = tally.refused.get();
        bail!("no operation succeeded, {failed} failed, the last with status {status}");
    }
    #[expect(clippy::cast_precision_loss, reason = "counts far below 2^52")]
    let done = done as f64;
    let failed = failed as f64;
    let mut micros = tally.micros.borrow_mut();
    let mut rss: Vec<f64> = Vec::new();
    for pid in pids {
        #[expect(clippy::cast_precision_loss, reason = "sizes far below 2^52")]
        rss.push(procfs::memory(*pid)?.rss_kib as f64 / 1024.0);
    }
    Ok(RowMetrics::from([
        ("rate_per_s", done / took.as_secs_f64()),
        ("p50_us", percentile(&mut micros, 0.5)),
        ("p99_us", percentile(&mut micros, 0.99)),
        ("cpu_us_per_op", cpu.as_secs_f64() * 1e6 / done),
        (
            "generator_cpu_us_per_op",
            generator_cpu.as_secs_f64() * 1e6 / done,
        ),
        ("rss_mib", rss.into_iter().fold(0.0, f64::max)),
        ("failed", failed),
    ]))
}

async fn drive(target: SocketAddr, tally: &LoadTally, make: &dyn Fn(u64, &mut Vec<u8>)) {
    let mut request = Vec::new();
    while !tally.over.get() {
        let Ok(mut connection) = BenchConnection::open(target).await else {
            tally.record(Duration::ZERO, false);
            tokio::time::sleep(Duration::from_millis(20)).await;
            continue;
        };
        while !tally.over.get() {
            make(tally.number(), &mut request);
            let clock = BenchStopwatch::start();
            let answer = tokio::time::timeout(ANSWER_LIMIT, connection.exchange(&request)).await;
            let ok = matches!(answer, Ok(Ok(status)) if status < 300);
            tally.record(clock.elapsed(), ok);
            if let Ok(Ok(status)) = answer
                && !ok
            {
                tally.refused.set(status);
            }
            if !matches!(answer, Ok(Ok(_))) {
                break;
            }
        }
    }
}
