//! Benchmarks configuration changes: 1,000 upstreams of one proxy switch to another endpoint while they carry traffic.
//! Any failed call fails the benchmark.
//!
//! weft's proxy receives the change through the same interface that the agent uses. Envoy receives it through a watched
//! cluster file. In both cases, the inbound proxies are weft's.

use std::cell::{Cell, RefCell};
use std::fs;
use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::{ChildStdin, Command, Stdio};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};
use tokio::task::LocalSet;

use super::application::{ApplicationProtocol, BenchApplication, BenchCaller};
use super::proxies::{
    BenchProxyKind, KilledOnDrop, ProxyTestbed, db_uri, envoy_address, envoy_cluster,
    envoy_command, envoy_tcp_proxy, envoy_tls, pair_of,
};
use super::{MeshBenchmark, MeshRowSink};
use crate::metrics::{RowMetrics, median};
use crate::stopwatch::BenchStopwatch;

pub(super) const ROW: &str = "change.1000";
const UPSTREAMS: u16 = 1_000;
const FIRST_PORT: u16 = 21_000;
const CHANGES: usize = 5;
/// Number of consecutive calls to the new endpoint after which the change counts as complete.
const SETTLED_CALLS: usize = 200;
/// Number of concurrent callers. Together they cycle through all upstreams.
const CALLERS: usize = 4;
const REST: Duration = Duration::from_millis(1);
const READY_LIMIT: Duration = Duration::from_secs(60);
const CHANGE_LIMIT: Duration = Duration::from_secs(60);

/// Benchmarks weft and, if requested, Envoy, one after the other.
pub(super) async fn rows(
    plan: &MeshBenchmark,
    testbed: &ProxyTestbed,
    round: usize,
    found: MeshRowSink<'_>,
) {
    let mut kinds = vec![BenchProxyKind::Weft];
    if plan
        .beside
        .iter()
        .any(|name| name == BenchProxyKind::Envoy.name())
    {
        kinds.push(BenchProxyKind::Envoy);
    }
    let turns = kinds.len();
    kinds.rotate_left((round - 1) % turns);
    for kind in kinds {
        let metrics = row(kind, testbed).await;
        found(kind.name(), format!("mesh.{ROW}"), metrics);
    }
}

/// Starts two applications, each behind an inbound proxy. The content of a response identifies the application.
pub(super) fn endpoints(testbed: &ProxyTestbed) -> Result<(Vec<KilledOnDrop>, Vec<SocketAddr>)> {
    let mut called = Vec::new();
    let mut endpoints = Vec::new();
    for mark in [1, 2] {
        let application = BenchApplication::start(mark, testbed.protocol)?;
        let endpoint = SocketAddr::from((Ipv4Addr::new(127, 0, 77, 10 + mark), 20_002));
        let mut command = pair_of(testbed, "called", endpoint, application.address);
        let name = format!("called-{mark}");
        called.push(KilledOnDrop(testbed.spawn(
            &name,
            &mut command,
            Stdio::null(),
        )?));
        endpoints.push(endpoint);
    }
    Ok((called, endpoints))
}

async fn row(kind: BenchProxyKind, testbed: &ProxyTestbed) -> Result<RowMetrics> {
    let (_called, endpoints) = endpoints(testbed)?;
    let mut proxy = ChangingProxy::start(kind, testbed, &endpoints)?;
    let board = Rc::new(UpstreamChangeBoard::default());
    let local = LocalSet::new();
    let took = local
        .run_until(async {
            board.wait_all(1).await?;
            for _ in 0..CALLERS {
                let board = Rc::clone(&board);
                tokio::task::spawn_local(async move { board.keep_calling().await });
            }
            let mut took = Vec::new();
            for change in 1..=CHANGES {
                tokio::time::sleep(Duration::from_millis(300)).await;
                let endpoint = change % 2;
                #[expect(clippy::cast_possible_truncation, reason = "0 or 1")]
                board.begin(endpoint as u8 + 1);
                proxy.route_to(testbed, endpoint, &endpoints)?;
                took.push(board.settled().await?.as_secs_f64() * 1e3);
            }
            anyhow::Ok(took)
        })
        .await?;
    Ok(RowMetrics::from([("effective_ms", median(&took))]))
}

pub(super) fn entry(number: u16) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::new(127, 0, 77, 10), FIRST_PORT + number))
}

/// Progress of the current endpoint change, shared by all callers.
#[derive(Default)]
struct UpstreamChangeBoard {
    wanted: Cell<u8>,
    changed: Cell<Option<BenchStopwatch>>,
    /// Start time of the last call that still went to the old endpoint.
    last_old: Cell<Duration>,
    /// Number of calls that reached the new endpoint since a call last reached the old endpoint.
    new_since: Cell<usize>,
    next: Cell<u16>,
    failed: RefCell<Option<anyhow::Error>>,
}

impl UpstreamChangeBoard {
    /// Waits until every upstream routes to the endpoint that responds with `mark`.
    async fn wait_all(&self, mark: u8) -> Result<()> {
        let waited = BenchStopwatch::start();
        for number in 0..UPSTREAMS {
            while call(entry(number)).await.ok() != Some(mark) {
                if waited.elapsed() > READY_LIMIT {
                    bail!("upstream {number} did not answer within 60 s");
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
        self.begin(mark);
        Ok(())
    }

    fn begin(&self, mark: u8) {
        self.wanted.set(mark);
        self.last_old.set(Duration::ZERO);
        self.new_since.set(0);
        self.changed.set(Some(BenchStopwatch::start()));
    }

    async fn keep_calling(&self) {
        while self.failed.borrow().is_none() {
            let number = self.next.get();
            // Step by 7 to avoid calling adjacent upstreams consecutively. 7 and 1,000 are coprime, so every upstream
            // is reached.
            self.next.set((number + 7) % UPSTREAMS);
            let (Some(changed), wanted) = (self.changed.get(), self.wanted.get()) else {
                return;
            };
            let began = changed.elapsed();
            match call(entry(number)).await {
                // The call began before the change, so its result does not matter.
                _ if self.wanted.get() != wanted => {}
                Ok(mark) if mark == wanted => self.new_since.set(self.new_since.get() + 1),
                Ok(_) => {
                    self.last_old.set(self.last_old.get().max(began));
                    self.new_since.set(0);
                }
                Err(error) => {
                    let error = error.context(format!("upstream {number}"));
                    self.failed.borrow_mut().get_or_insert(error);
                }
            }
            tokio::time::sleep(REST).await;
        }
    }

    /// Waits until all calls reach the new endpoint. Returns the time from the change to the start of the last call
    /// that reached the old endpoint.
    async fn settled(&self) -> Result<Duration> {
        let waited = BenchStopwatch::start();
        while self.new_since.get() < SETTLED_CALLS {
            if let Some(error) = self.failed.take() {
                return Err(error.context("a call failed while upstreams changed"));
            }
            if waited.elapsed() > CHANGE_LIMIT {
                bail!("calls still went to the old endpoint after 60 s");
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        Ok(self.last_old.get())
    }
}

async fn call(entry: SocketAddr) -> Result<u8> {
    BenchCaller::open(entry, ApplicationProtocol::Bytes)
        .await?
        .exchange()
        .await
}

/// The outbound proxy whose upstreams are reconfigured.
pub(super) struct ChangingProxy {
    pub(super) process: KilledOnDrop,
    /// Standard input of weft's proxy, which receives the changes.
    commands: Option<ChildStdin>,
}

impl ChangingProxy {
    pub(super) fn start(
        kind: BenchProxyKind,
        testbed: &ProxyTestbed,
        endpoints: &[SocketAddr],
    ) -> Result<Self> {
        if kind == BenchProxyKind::Envoy {
            fs::write(
                testbed.path("clusters.json"),
                clusters(testbed, endpoints[0]).to_string(),
            )?;
            fs::write(testbed.path("many.json"), many(testbed).to_string())?;
            let mut command = envoy_command(testbed, "many.json");
            let process = testbed.spawn("envoy-many", &mut command, Stdio::null())?;
            return Ok(Self {
                process: KilledOnDrop(process),
                commands: None,
            });
        }
        let mut command = Command::new(&testbed.pair);
        if let Some(version) = testbed.protocol.http() {
            command.env("PAIR_HTTP", version.to_string());
        }
        command.arg("many").arg(testbed.dir.path());
        command.args([entry(0).to_string(), UPSTREAMS.to_string()]);
        command.args(endpoints.iter().map(ToString::to_string));
        let mut child = testbed.spawn("weft-many", &mut command, Stdio::piped())?;
        let commands = child.stdin.take();
        Ok(Self {
            process: KilledOnDrop(child),
            commands,
        })
    }

    pub(super) fn route_to(
        &mut self,
        testbed: &ProxyTestbed,
        endpoint: usize,
        endpoints: &[SocketAddr],
    ) -> Result<()> {
        match &mut self.commands {
            Some(commands) => {
                writeln!(commands, "{endpoint}").context("send the change to the proxy")
            }
            None => {
                let next = testbed.path("clusters.next");
                fs::write(&next, clusters(testbed, endpoints[endpoint]).to_string())?;
                // Envoy watches the directory for a file that is moved to this name.
                Ok(fs::rename(next, testbed.path("clusters.json"))?)
            }
        }
    }
}

/// Returns Envoy's bootstrap configuration, with static listeners and with clusters loaded from a file.
fn many(testbed: &ProxyTestbed) -> Value {
    let listeners = (0..UPSTREAMS).map(|number| {
        let name = format!("db-{number}");
        json!({
            "name": name, "address": envoy_address(entry(number)),
            "filter_chains": [{"filters": [envoy_tcp_proxy(&name)]}]
        })
    });
    json!({
        "node": {"id": "web", "cluster": "web"},
        "static_resources": {"listeners": listeners.collect::<Vec<_>>()},
        "dynamic_resources": {"cds_config": {"path_config_source": {"path": testbed.path("clusters.json")}}}
    })
}

fn clusters(testbed: &ProxyTestbed, endpoint: SocketAddr) -> Value {
    let tls = envoy_tls(testbed, "web", Some(&db_uri()));
    let clusters = (0..UPSTREAMS).map(|number| {
        let mut cluster = envoy_cluster(&format!("db-{number}"), endpoint, Some(tls.clone()));
        cluster["@type"] = json!("type.googleapis.com/envoy.config.cluster.v3.Cluster");
        cluster
    });
    json!({"resources": clusters.collect::<Vec<_>>()})
}
