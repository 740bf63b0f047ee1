//! Benchmarks client agents: idle cost, reads from cached views, forwarded requests, and the time until a change
//! reaches the views of fifty agents.
//!
//! The agents join a cluster that is already running, and are killed when dropped.

pub(crate) mod production;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use tempfile::TempDir;
use tokio::task::LocalSet;
use weft_harness::process::{Process, agent_command};

use crate::catalog;
use crate::change_board::ChangeBoard;
use crate::cluster::BenchCluster;
use crate::dnsload;
use crate::http::{self, BenchConnection};
use crate::load::{self, LoadSettings};
use crate::metrics::{EARLIER, RowMetrics};
use crate::peer::{ReadMode, SystemKind};
use crate::procfs::{self, ThreadTimes};
use crate::rows::{self, RowSink};
use crate::stopwatch::BenchStopwatch;
use crate::turns;

const READY_LIMIT: Duration = Duration::from_secs(60);
/// Delay before the idle cost is measured.
const SETTLE: Duration = Duration::from_secs(10);
const IDLE_WATCH: Duration = Duration::from_secs(20);
/// DNS record types.
const A: u16 = 1;
const SRV: u16 = 33;
/// Number of agents in the change propagation benchmark.
const MANY: u8 = 50;
const CHANGES: u32 = 40;
/// Delay before the first change, so that agent startup is not counted as the cost of a change.
const STARTING: Duration = Duration::from_secs(24);
const CHANGE_PAUSE: Duration = Duration::from_millis(150);
const CHANGE_LIMIT: Duration = Duration::from_secs(20);

/// Client agents that have joined a cluster.
pub(crate) struct ClientAgents {
    addresses: Vec<IpAddr>,
    processes: Vec<Process>,
    dir: TempDir,
}

impl ClientAgents {
    /// Starts `count` agents, each on its own address, and waits until each of them is healthy in the catalog.
    pub(crate) async fn ready(cluster: &BenchCluster, count: u8, data: &Path) -> Result<Self> {
        let dir = tempfile::Builder::new().prefix("agents").tempdir_in(data)?;
        let config = dir.path().join("agents.json");
        std::fs::write(
            &config,
            r#"{"limits":{"http_max_conns_per_client":15000},"disable_update_check":true}"#,
        )?;
        let mut agents = Self {
            addresses: Vec::new(),
            processes: Vec::new(),
            dir,
        };
        for number in 1..=count {
            agents.start(cluster, number, &config)?;
        }
        for number in 0..usize::from(count) {
            agents.wait_ready(number).await?;
        }
        Ok(agents)
    }

    fn start(&mut self, cluster: &BenchCluster, number: u8, config: &Path) -> Result<()> {
        // Use a separate subnet for each build, because two builds may run concurrently.
        let net = if cluster.name() == EARLIER { 41 } else { 40 };
        let address = IpAddr::V4(Ipv4Addr::new(127, 0, net, number));
        let name = format!("agent{number}");
        let mut command = agent_command(cluster.binary(), &name, address, address);
        command
            .arg("-log-level=warn")
            .args(cluster.client_settings())
            .arg(format!("-config-file={}", config.display()))
            .arg(format!(
                "-data-dir={}",
                self.dir.path().join(&name).display()
            ));
        for server in cluster.addresses() {
            command.arg(format!("-retry-join={server}"));
        }
        let log = self.dir.path().join(format!("{name}.log"));
        self.processes.push(Process::spawn(&mut command, &log)?);
        self.addresses.push(address);
        Ok(())
    }

    async fn wait_ready(&mut self, number: usize) -> Result<()> {
        let waited = BenchStopwatch::start();
        let target = format!("/v1/health/node/agent{}", number + 1);
        while waited.elapsed() < READY_LIMIT {
            if let Some(status) = self.processes[number].exit_status() {
                bail!("agent{} ended ({status})", number + 1);
            }
            let answer = http::once(self.http(number), "GET", &target, b"").await;
            if answer.is_ok_and(|(_, body)| String::from_utf8_lossy(&body).contains("serfHealth")) {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        bail!("agent{} was not ready within 60 s", number + 1)
    }

    fn http(&self, number: usize) -> SocketAddr {
        SocketAddr::new(self.addresses[number], 8500)
    }

    fn dns(&self, number: usize) -> SocketAddr {
        SocketAddr::new(self.addresses[number], 8600)
    }

    pub(crate) fn pids(&self) -> Vec<u32> {
        self.processes.iter().map(Process::id).collect()
    }
}

/// Benchmarks a single client agent. `wanted` selects the rows to run, as described in [`rows::is_wanted`].
pub(crate) async fn one(
    cluster: &BenchCluster,
    time: Duration,
    data: &Path,
    wanted: &[String],
    found: RowSink<'_>,
) -> Result<()> {
    let agents = ClientAgents::ready(cluster, 1, data).await?;
    if rows::is_wanted("idle", wanted) {
        idle(&agents, found).await?;
    }
    let leader = rows::leader(cluster).await?;
    rows::register(cluster, leader, 10).await?;
    rows::register(cluster, leader, 100).await?;
    if rows::is_wanted("health", wanted) {
        health(&agents, time, found).await?;
    }
    if rows::is_wanted("dns", wanted) {
        names(&agents, time, found).await?;
    }
    if rows::is_wanted("kv", wanted) {
        keys(cluster, &agents, time, found).await?;
    }
    if rows::is_wanted("register", wanted) {
        let pids = [agents.pids(), cluster.pids()].concat();
        let metrics = catalog::register_with_agent(agents.http(0), time, pids).await?;
        found("agent.register.8".to_owned(), metrics);
    }
    Ok(())
}

async fn idle(agents: &ClientAgents, found: RowSink<'_>) -> Result<()> {
    turns::wait_together(SETTLE).await;
    let pid = agents.pids()[0];
    let share = turns::idle_cpu_share(&[pid], IDLE_WATCH).await?;
    let memory = procfs::memory(pid)?;
    #[expect(clippy::cast_precision_loss, reason = "sizes far below 2^52")]
    let metrics = RowMetrics::from([
        ("rss_mib", memory.rss_kib as f64 / 1024.0),
        ("anon_mib", memory.anon_kib as f64 / 1024.0),
        ("pss_mib", memory.pss_kib as f64 / 1024.0),
        ("cpu_percent_per_server", share * 100.0),
    ]);
    found("agent.idle".to_owned(), metrics);
    Ok(())
}

/// Benchmarks `?cached` health reads, both as plain queries and as blocking queries that return immediately.
async fn health(agents: &ClientAgents, time: Duration, found: RowSink<'_>) -> Result<()> {
    let load = LoadSettings {
        target: agents.http(0),
        connections: 8,
        time,
        pids: agents.pids(),
    };
    let target = "/v1/health/service/svc100?cached";
    let waited = BenchStopwatch::start();
    loop {
        let (status, body) = http::once(load.target, "GET", target, b"").await?;
        let text = String::from_utf8_lossy(&body);
        let seen = text.matches("\"CheckID\"").count();
        if status == 200 && seen == 100 {
            break;
        }
        if waited.elapsed() > READY_LIMIT {
            bail!("{target}: status {status}, {seen} checks of 100");
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    for (row, more) in [
        ("agent.health.100", ""),
        ("agent.health.100.index", "&index=1&wait=10s"),
    ] {
        let target = format!("{target}{more}");
        let metrics =
            load::run(&load, move |_, out| http::request(out, "GET", &target, b"")).await?;
        found(row.to_owned(), metrics);
    }
    Ok(())
}

async fn names(agents: &ClientAgents, time: Duration, found: RowSink<'_>) -> Result<()> {
    for (row, kind) in [("agent.dns.a", A), ("agent.dns.srv", SRV)] {
        let load = LoadSettings {
            target: agents.dns(0),
            connections: 32,
            time,
            pids: agents.pids(),
        };
        let question = dnsload::question("svc10.service.consul", kind);
        found(row.to_owned(), dnsload::run(&load, question).await?);
    }
    Ok(())
}

/// Benchmarks KV reads and writes that the agent forwards to the servers. The CPU time includes both the agent and the
/// servers.
async fn keys(
    cluster: &BenchCluster,
    agents: &ClientAgents,
    time: Duration,
    found: RowSink<'_>,
) -> Result<()> {
    let kind = cluster.kind;
    rows::fill(cluster, rows::leader(cluster).await?, rows::KEYS, 64).await?;
    let mut pids = agents.pids();
    pids.extend(cluster.pids());
    let load = |connections| LoadSettings {
        target: agents.http(0),
        connections,
        time,
        pids: pids.clone(),
    };
    for (mode, connections) in [
        (ReadMode::Default, 64),
        (ReadMode::Stale, 64),
        (ReadMode::Default, 1),
    ] {
        let load = load(connections);
        let get = move |n: u64, out: &mut Vec<u8>| {
            kind.get(out, &rows::key(n.wrapping_mul(7_919)), mode);
        };
        let row = format!("agent.kv.get.{}.{connections}", mode.name());
        found(row, load::run(&load, get).await?);
    }
    let load = load(64);
    let put = move |n, out: &mut Vec<u8>| kind.put(out, &rows::key(n), &rows::value(n));
    found("agent.kv.put.64".to_owned(), load::run(&load, put).await?);
    Ok(())
}

/// Measures the time from a change at the leader until each of fifty agents has answered a blocking query from its
/// cached view.
pub(crate) async fn changes(cluster: &BenchCluster, data: &Path, found: RowSink<'_>) -> Result<()> {
    let agents = ClientAgents::ready(cluster, MANY, data).await?;
    let leader = rows::leader(cluster).await?;
    rows::register(cluster, leader, 10).await?;
    let board = Rc::new(ChangeBoard::default());
    let count = agents.addresses.len();
    let local = LocalSet::new();
    for number in 0..count {
        let target = agents.http(number);
        let board = Rc::clone(&board);
        local.spawn_local(async move {
            if let Err(error) = watch_service(target, &board).await {
                board.fail(error);
            }
        });
    }
    let cpu = local
        .run_until(async {
            board.begin();
            board.wait_all(count, CHANGE_LIMIT).await?;
            turns::wait_together(STARTING).await;
            let mut cpu = Duration::ZERO;
            for change in 1..=1 + CHANGES {
                turns::pass_turn().await;
                let threads = ThreadTimes::of(&agents.pids())?;
                board.begin();
                rows::touch(cluster, leader, 10, change).await?;
                board.wait_all(count, CHANGE_LIMIT).await?;
                tokio::time::sleep(CHANGE_PAUSE).await;
                // The first change is a warm-up.
                match change {
                    1 => board.reset(),
                    _ => cpu += threads.used_since()?,
                }
            }
            anyhow::Ok(cpu)
        })
        .await?;
    let changes = f64::from(CHANGES) * f64::from(MANY);
    let mut metrics = board.metrics();
    metrics.insert("cpu_us_per_op", cpu.as_secs_f64() * 1e6 / changes);
    found(format!("agent.change.{MANY}"), metrics);
    Ok(())
}

/// Watches a service with cached blocking queries to one agent, and records each response on `board`.
async fn watch_service(target: SocketAddr, board: &ChangeBoard) -> Result<()> {
    let mut connection = BenchConnection::open(target).await?;
    let mut request = Vec::new();
    let mut index = 0;
    let mut seen = 0;
    loop {
        let path = format!("/v1/health/service/svc10?cached&index={index}&wait=60s");
        http::request(&mut request, "GET", &path, b"");
        let status = connection.exchange(&request).await?;
        if status != 200 {
            bail!("{path}: status {status}");
        }
        index = connection.index().context("an answer without an index")?;
        board.receive(&mut seen);
    }
}

/// Returns whether the change propagation benchmark applies to this system. Consul is excluded, because the way its
/// agents watch services differs between versions.
pub(crate) fn has_views(kind: SystemKind) -> bool {
    kind == SystemKind::Weft
}
