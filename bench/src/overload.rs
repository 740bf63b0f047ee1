//! Benchmarks overload: sends ten times as many requests as three servers can serve.
//!
//! For each kind of request, this module measures the peak rate, sends a surge of limited duration, and monitors
//! followers and health checks during the surge. Load is sent only to servers that the benchmark started.

use std::cell::Cell;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use tokio::task::{LocalSet, spawn_local};

use crate::catalog;
use crate::cluster::{BenchCluster, BenchSystem};
use crate::dnsload;
use crate::http::{self, BenchConnection};
use crate::mesh::application::{ApplicationProtocol, BenchApplication};
use crate::metrics::{RowMetrics, median, percentile};
use crate::openloop::{
    self, ANSWER_LIMIT, LoadWindow, MakeRequest, OpenLoad, OpenTally, WINDOW, window_at,
};
use crate::peer::ReadMode;
use crate::procfs;
use crate::rows::{self, RowSink};
use crate::stopwatch::BenchStopwatch;

/// Request rate of the first step in the search for the peak rate. Each further step multiplies the rate by `STEP`.
const FIRST_RATE: f64 = 4_000.0;
const STEP: f64 = 1.4;
const STEPS_MAX: usize = 20;
/// Duration of one load step, including `STEP_WARM_UP`.
const STEP_TIME: Duration = Duration::from_secs(2);
const STEP_WARM_UP: Duration = Duration::from_millis(500);
/// Number of peak rate samples taken before the surge, and again after it. The median is reported, because the best
/// step of the search is noisy and the speed of a shared machine changes within a minute.
const PEAK_SAMPLES: usize = 3;
/// Request rate for the peak samples, as a multiple of the highest throughput seen in the search.
const PEAK_EXCESS: f64 = 1.2;
/// Number of connections used to measure the peak rate.
const PEAK_CONNECTIONS: u32 = 500;
const SURGE_CONNECTIONS: u32 = 5_000;
const SURGE_TIMES: f64 = 10.0;
const SURGE_TIME: Duration = Duration::from_secs(30);
const SURGE_RAMP: Duration = ANSWER_LIMIT;
/// Interval between writes to one connection during the surge. With a shorter interval, system call overhead would
/// prevent one CPU from sending ten times the peak rate.
const SURGE_PAUSE: Duration = Duration::from_millis(250);
/// Rate of the background load as a fraction of the peak rate. This load runs before, during and after the surge.
const STEADY_SHARE: f64 = 0.5;
const STEADY_CONNECTIONS: u32 = 100;
const BEFORE: Duration = Duration::from_secs(4);
const AFTER: Duration = Duration::from_secs(12);
/// Number of UDP sockets for DNS load, which replaces the connection counts above.
const DNS_SOCKETS: u32 = 16;
const SRV: u16 = 33;
/// Number of instances that the registration requests cycle through.
const INSTANCES: u64 = 2_000;
/// Number of consecutive windows with normal latency after which the servers count as recovered.
const NORMAL_WINDOWS: usize = 4;
/// Number of initial windows that are excluded from the baseline, because connections are still being opened.
const OPENING_WINDOWS: usize = 4;
const POLL: Duration = Duration::from_millis(20);
const HEALTHY_LIMIT: Duration = Duration::from_secs(20);
const REPORT_EVERY: Duration = Duration::from_millis(500);
const CHECKS: &str = "/v1/health/checks/overloaded?stale";

/// The kind of request that an overload benchmark sends.
#[derive(Debug, Clone, Copy)]
enum OverloadKind {
    Write,
    DefaultRead,
    StaleRead,
    Registration,
    Dns,
}

impl OverloadKind {
    const ALL: [(Self, &str); 5] = [
        (Self::Write, "overload.kv.put"),
        (Self::DefaultRead, "overload.kv.get.default"),
        (Self::StaleRead, "overload.kv.get.stale"),
        (Self::Registration, "overload.register"),
        (Self::Dns, "overload.dns.srv"),
    ];
}

/// Benchmarks each kind of request on a new cluster. `wanted` selects the rows to run, as described in
/// [`rows::is_wanted`].
pub(crate) async fn overload(
    system: &BenchSystem,
    hosts: &[IpAddr],
    data: &Path,
    wanted: &[String],
    found: RowSink<'_>,
) -> Result<()> {
    let cpus = CpuShares::new()?;
    let mut failed = Ok(());
    for (kind, name) in OverloadKind::ALL {
        if !rows::is_wanted(name.trim_start_matches("overload."), wanted) {
            continue;
        }
        let measured = async {
            cpus.run_on(&cpus.servers)?;
            let cluster = BenchCluster::ready(system, hosts, data).await?;
            cpus.run_on(&cpus.generator)?;
            row(&cluster, kind).await
        };
        match measured.await {
            Ok(metrics) => found(name.to_owned(), metrics),
            // Keep the error and continue with the remaining kinds of request.
            Err(error) => failed = Err(error.context(name)),
        }
    }
    failed
}

/// CPU affinity sets that reserve one CPU for the load generator and the rest for the servers. The generator can then
/// send ten times the peak rate without taking CPU time from the servers.
struct CpuShares {
    all: CpuSet,
    servers: CpuSet,
    generator: CpuSet,
}

impl CpuShares {
    fn new() -> Result<Self> {
        let all = sched_getaffinity(None)?;
        let last = (0..CpuSet::MAX_CPU).rev().find(|cpu| all.is_set(*cpu));
        let last = last.context("no CPU")?;
        if all.count() < 2 {
            bail!("overload needs two CPUs: one of them is for the load generator");
        }
        let mut servers = all;
        let mut generator = CpuSet::new();
        servers.unset(last);
        generator.set(last);
        Ok(Self {
            all,
            servers,
            generator,
        })
    }

    /// Pins the current thread to `cpus`. Processes that the thread starts afterwards inherit the affinity.
    fn run_on(&self, cpus: &CpuSet) -> Result<()> {
        Ok(sched_setaffinity(None, cpus)?)
    }
}

impl Drop for CpuShares {
    fn drop(&mut self) {
        // An error leaves this thread on one CPU, which does no harm.
        let _ = self.run_on(&self.all);
    }
}

async fn row(cluster: &BenchCluster, kind: OverloadKind) -> Result<RowMetrics> {
    let leader = rows::leader(cluster).await?;
    let traffic = OverloadTraffic::new(cluster, kind, leader).await?;
    LocalSet::new()
        .run_until(async {
            let rate = traffic.saturating_rate().await;
            let mut peaks = traffic.peak_samples(rate).await;
            let peak = median(&peaks);
            if peak == 0.0 {
                bail!("no request was served");
            }
            let board = watch_health(cluster, leader).await?;
            let term = cluster.term(leader).await?;
            let (served, mut metrics) = traffic.surge(peak).await?;
            board.over.set(true);
            peaks.extend(traffic.peak_samples(rate).await);
            let peak = median(&peaks);
            let leader = rows::leader(cluster).await?;
            let terms = cluster.term(leader).await?.saturating_sub(term);
            let mut memory = 0;
            for pid in cluster.pids() {
                memory = procfs::peak_rss_kib(pid)?.max(memory);
            }
            #[expect(clippy::cast_precision_loss, reason = "numbers far below 2^52")]
            metrics.extend([
                ("peak_per_s", peak),
                ("sent_times_peak", metrics["sent_per_s"] / peak),
                (
                    "unconnected_times_peak",
                    metrics["unconnected_per_s"] / peak,
                ),
                ("goodput_percent", 100.0 * served / peak),
                ("terms_passed", terms as f64),
                ("contact_max_ms", board.contact_max_ms.get() as f64),
                ("unhealthy", board.unhealthy.get() as f64),
                ("ttl_expired", board.ttl_expired.get() as f64),
                ("unanswered", board.unanswered.get() as f64),
                ("report_gap_ms", board.report_gap.get().as_secs_f64() * 1e3),
                ("rss_peak_mib", memory as f64 / 1024.0),
            ]);
            Ok(metrics)
        })
        .await
}

/// Generates one kind of request and sends it to the leader.
struct OverloadTraffic {
    target: SocketAddr,
    requests: RequestTemplate,
}

#[derive(Clone)]
enum RequestTemplate {
    Http(MakeRequest),
    /// The packet of a DNS query.
    Dns(Vec<u8>),
}

impl OverloadTraffic {
    async fn new(cluster: &BenchCluster, kind: OverloadKind, leader: usize) -> Result<Self> {
        let target = cluster.client(leader);
        let system = cluster.kind;
        let requests = match kind {
            OverloadKind::Write => numbered(move |n, out| {
                system.put(out, &scattered_key(n), &rows::value(n));
            }),
            OverloadKind::DefaultRead | OverloadKind::StaleRead => {
                rows::fill(cluster, leader, rows::KEYS, 64).await?;
                let mode = match kind {
                    OverloadKind::StaleRead => ReadMode::Stale,
                    _ => ReadMode::Default,
                };
                repeated(rows::KEYS, |n, out| {
                    system.get(out, &scattered_key(n), mode)
                })
            }
            OverloadKind::Registration => numbered(|n, out| {
                let body = catalog::instance(n % INSTANCES, n);
                http::request(out, "PUT", "/v1/catalog/register", body.as_bytes());
            }),
            OverloadKind::Dns => {
                rows::register(cluster, leader, 10).await?;
                return Ok(Self {
                    target: cluster.dns(leader),
                    requests: RequestTemplate::Dns(dnsload::question("svc10.service.consul", SRV)),
                });
            }
        };
        Ok(Self { target, requests })
    }

    fn load(&self, per_second: f64, connections: u32, time: Duration) -> OpenLoad {
        let connections = match self.requests {
            RequestTemplate::Http(_) => connections,
            RequestTemplate::Dns(_) => DNS_SOCKETS,
        };
        OpenLoad {
            target: self.target,
            per_second,
            connections,
            pause: Duration::from_millis(5),
            ramp: Duration::ZERO,
            time,
        }
    }

    /// Spawns a task that sends the load. The task ends when every request has been answered or has failed.
    fn start(&self, load: OpenLoad) -> (Rc<OpenTally>, tokio::task::JoinHandle<()>) {
        let tally = Rc::new(OpenTally::default());
        let requests = self.requests.clone();
        let results = Rc::clone(&tally);
        let task = spawn_local(async move {
            match requests {
                RequestTemplate::Http(make) => openloop::send(load, make, results).await,
                RequestTemplate::Dns(packet) => dnsload::send(load, packet, results).await,
            }
        });
        (tally, task)
    }

    /// Sends `rate` requests per second for one step, and returns the number served per second.
    async fn step(&self, rate: f64) -> f64 {
        let (tally, task) = self.start(self.load(rate, PEAK_CONNECTIONS, STEP_TIME));
        // Ignore a panic of the task, which shows up as a low rate.
        let _ = task.await;
        tally.served_per_second(STEP_WARM_UP, STEP_TIME)
    }

    /// Finds a request rate slightly above the servers' capacity, so that the servers are never idle.
    async fn saturating_rate(&self) -> f64 {
        let mut rate = FIRST_RATE;
        let mut best = 0.0_f64;
        for _ in 0..STEPS_MAX {
            let served = self.step(rate).await;
            best = best.max(served);
            if served < 0.7 * rate {
                break;
            }
            rate *= STEP;
        }
        best * PEAK_EXCESS
    }

    async fn peak_samples(&self, rate: f64) -> Vec<f64> {
        let mut samples = Vec::new();
        for _ in 0..PEAK_SAMPLES {
            samples.push(self.step(rate).await);
        }
        samples
    }

    /// Sends the surge. Returns the number of requests served per second during the surge, and the remaining metrics.
    async fn surge(&self, peak: f64) -> Result<(f64, RowMetrics)> {
        let steady = self.load(
            STEADY_SHARE * peak,
            STEADY_CONNECTIONS,
            BEFORE + SURGE_TIME + AFTER,
        );
        let surge = OpenLoad {
            pause: SURGE_PAUSE,
            ramp: SURGE_RAMP,
            ..self.load(
                (SURGE_TIMES - STEADY_SHARE) * peak,
                SURGE_CONNECTIONS,
                SURGE_TIME,
            )
        };
        let clock = BenchStopwatch::start();
        let (steady, steady_task) = self.start(steady);
        tokio::time::sleep(BEFORE).await;
        let from = clock.elapsed();
        let (surge, surge_task) = self.start(surge);
        tokio::time::sleep(SURGE_TIME).await;
        let to = clock.elapsed();
        surge_task.await?;
        steady_task.await?;
        let served = surge.served_per_second(Duration::ZERO, SURGE_TIME)
            + steady.served_per_second(from, to);
        let (sent, refused) = surge.sent_and_refused();
        // On average, a connection begins in the middle of the ramp.
        let seconds = SURGE_TIME.saturating_sub(SURGE_RAMP / 2).as_secs_f64();
        let windows = steady.windows();
        let recovery = recovery(&windows, window_at(from), window_at(to));
        let metrics = RowMetrics::from([
            (
                "sent_per_s",
                f64::from(sent) / seconds + STEADY_SHARE * peak,
            ),
            (
                "unconnected_per_s",
                f64::from(surge.unconnected()) / seconds,
            ),
            ("refused_per_s", f64::from(refused) / seconds),
            ("recovery_s", recovery.unwrap_or(AFTER).as_secs_f64()),
        ]);
        Ok((served, metrics))
    }
}

/// Returns a non-sequential key for a request. Sequential keys are cheaper to write in one batch, which would favour
/// the peak measurement: in a surge most requests fail, so the served keys are not sequential.
fn scattered_key(number: u64) -> String {
    rows::key(number.wrapping_mul(7_919))
}

/// Returns a template that builds each request from a unique sequence number.
fn numbered(make: impl Fn(u64, &mut Vec<u8>) + 'static) -> RequestTemplate {
    let next = Cell::new(0);
    RequestTemplate::Http(Rc::new(move |out| {
        let number = next.get();
        next.set(number + 1);
        make(number, out);
    }))
}

/// Returns a template that cycles through `count` prebuilt requests, which leaves more CPU time for sending.
fn repeated(count: u64, make: impl Fn(u64, &mut Vec<u8>)) -> RequestTemplate {
    let requests = (0..count).map(|number| {
        let mut request = Vec::new();
        make(number, &mut request);
        request
    });
    let requests = requests.collect::<Vec<_>>();
    let next = Cell::new(0);
    RequestTemplate::Http(Rc::new(move |out| {
        out.clone_from(&requests[next.get()]);
        next.update(|index| (index + 1) % requests.len());
    }))
}

/// Returns the time from the end of the surge until the background load recovers, or `None` if it never does.
///
/// The load has recovered when 95 % of the requests complete within twice the p99 latency from before the surge. `from`
/// and `to` are the windows in which the surge began and ended.
fn recovery(windows: &[LoadWindow], from: usize, to: usize) -> Option<Duration> {
    let before = windows.get(OPENING_WINDOWS..from)?;
    let mut micros: Vec<u32> = before.iter().flat_map(|w| w.micros.clone()).collect();
    // Use a limit of at least 20 ms, because shorter latencies can double through noise alone.
    let limit = (2.0 * percentile(&mut micros, 0.99)).max(20_000.0);
    let is_normal = |window: &LoadWindow| {
        let micros = window.micros.iter();
        let fast = micros.filter(|took| f64::from(**took) <= limit).count();
        window.due > 0 && fast * 100 >= window.due * 95
    };
    let mut after = windows.get(to..)?.windows(NORMAL_WINDOWS);
    let first = after.position(|successive| successive.iter().all(is_normal))?;
    Some(WINDOW * u32::try_from(first).ok()?)
}

/// Health check and leader contact statistics that are observed during the surge.
#[derive(Default)]
struct HealthBoard {
    over: Cell<bool>,
    /// Longest time since a follower's last contact with the leader.
    contact_max_ms: Cell<u64>,
    /// Number of polls that did not show both checks as passing.
    unhealthy: Cell<u64>,
    /// Number of unhealthy polls that showed an expired TTL.
    ttl_expired: Cell<u64>,
    unanswered: Cell<u64>,
    /// Longest interval between two accepted updates of the TTL check.
    report_gap: Cell<Duration>,
}

/// Registers a service with a TTL check and an HTTP check at the leader. Spawns a task that updates the TTL check, and
/// a task per follower that polls both checks. The tasks run until `over` is set on the returned board.
async fn watch_health(cluster: &BenchCluster, leader: usize) -> Result<Rc<HealthBoard>> {
    let application = BenchApplication::start(1, ApplicationProtocol::Http)?;
    let body = format!(
        r#"{{"ID":"overloaded","Name":"overloaded","Port":80,"Checks":[
        {{"CheckID":"overloaded-ttl","Name":"ttl","TTL":"5s","Status":"passing"}},
        {{"CheckID":"overloaded-http","Name":"http","HTTP":"http://{}/","Interval":"1s","Timeout":"1s"}}]}}"#,
        application.address
    );
    let target = cluster.client(leader);
    let mut connection = BenchConnection::open(target).await?;
    connection.put("/v1/agent/service/register", &body).await?;
    let board = Rc::new(HealthBoard::default());
    spawn_local(report_health(target, Rc::clone(&board)));
    for follower in (0..cluster.pids().len()).filter(|server| *server != leader) {
        let target = cluster.client(follower);
        let waited = BenchStopwatch::start();
        while !are_passing(&http::once(target, "GET", CHECKS, b"").await?.1) {
            if waited.elapsed() > HEALTHY_LIMIT {
                bail!("the checks did not pass within 20 s");
            }
            tokio::time::sleep(POLL).await;
        }
        spawn_local(watch_follower(target, Rc::clone(&board)));
    }
    Ok(board)
}

fn are_passing(body: &[u8]) -> bool {
    let text = String::from_utf8_lossy(body);
    text.matches(r#""Status":"passing""#).count() == 2
}

async fn report_health(target: SocketAddr, board: Rc<HealthBoard>) {
    let mut request = Vec::new();
    let path = "/v1/agent/check/pass/overloaded-ttl";
    http::request(&mut request, "PUT", path, b"");
    let accepted = Cell::new(BenchStopwatch::start());
    repeat(target, &request, REPORT_EVERY, &board, |connection| {
        if connection.is_some() {
            let gap = accepted.replace(BenchStopwatch::start()).elapsed();
            board.report_gap.update(|longest| longest.max(gap));
        }
    })
    .await;
}

async fn watch_follower(target: SocketAddr, board: Rc<HealthBoard>) {
    let mut request = Vec::new();
    http::request(&mut request, "GET", CHECKS, b"");
    repeat(target, &request, POLL, &board, |connection| {
        let contact = connection.and_then(|it| it.number(b"x-consul-lastcontact:"));
        let longest = board.contact_max_ms.get().max(contact.unwrap_or_default());
        board.contact_max_ms.set(longest);
        let count = |polls: &Cell<u64>| polls.update(|before| before + 1);
        let body = connection.map(BenchConnection::body);
        if !body.is_some_and(are_passing) {
            count(&board.unhealthy);
            match body.map(String::from_utf8_lossy) {
                Some(text) if text.contains("TTL expired") => count(&board.ttl_expired),
                Some(_) => {}
                None => count(&board.unanswered),
            }
        }
    })
    .await;
}

/// Repeats a request until `board.over` is set. Calls `seen` with the connection after each successful response, or
/// with `None` after a failure or a timeout of [`ANSWER_LIMIT`].
async fn repeat(
    target: SocketAddr,
    request: &[u8],
    pause: Duration,
    board: &HealthBoard,
    seen: impl Fn(Option<&BenchConnection>),
) {
    let mut open = None;
    while !board.over.get() {
        let exchanged = tokio::time::timeout(ANSWER_LIMIT, async {
            let mut connection = match open.take() {
                Some(connection) => connection,
                None => BenchConnection::open(target).await?,
            };
            let status = connection.exchange(request).await?;
            std::io::Result::Ok((connection, status))
        });
        if let Ok(Ok((connection, 200))) = exchanged.await {
            seen(Some(&connection));
            open = Some(connection);
        } else {
            seen(None);
        }
        tokio::time::sleep(pause).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn window(due: usize, took: u32) -> LoadWindow {
        let mut window = LoadWindow::default();
        window.due = due;
        window.micros = vec![took; due];
        window
    }

    #[test]
    fn recovery_requires_consecutive_windows_with_normal_latency() {
        let normal = || window(100, 30_000);
        let mut windows: Vec<_> = (0..8).map(|_| normal()).collect();
        windows.extend((0..4).map(|_| window(100, 900_000)));
        // A window with low latency in which most requests failed.
        let mut failed = normal();
        failed.micros.truncate(10);
        windows.extend([failed, normal(), normal(), window(100, 61_000)]);
        windows.extend((0..4).map(|_| normal()));
        assert_eq!(recovery(&windows, 8, 12), Some(WINDOW * 4));
        assert_eq!(recovery(&windows[..19], 8, 12), None);
    }
}
