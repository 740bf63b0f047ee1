//! Benchmarks a fleet of real agents: resource usage when idle and while instances change, and convergence times.
//!
//! These benchmarks use blocking requests, so they cannot run concurrently with other benchmarks.

mod agents;
mod api;
pub(crate) mod change;
mod usage;

use std::net::SocketAddr;
use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use self::agents::{FleetAgent, FleetServers};
use self::api::wait_until_ok;
use self::usage::UsageMeter;
use crate::cluster::BenchSystem;
use crate::mesh::application::{ApplicationProtocol, BenchApplication};
use crate::metrics::RowMetrics;
use crate::procfs;
use crate::rows::is_wanted;
use crate::stopwatch::BenchStopwatch;

const SERVERS: u8 = 3;
/// The service that every agent runs and looks up.
const EVERYWHERE: &str = "everywhere";
const START_PAUSE: Duration = Duration::from_millis(50);

/// Callback that receives the name of each benchmark row and its metrics or error.
pub(crate) type FleetRowSink<'f> = &'f mut dyn FnMut(String, Result<RowMetrics>);

type FleetRow = fn(&mut RunningFleet, &FleetOptions) -> Result<RowMetrics>;

/// Benchmarks that run after `join`, in order. The benchmarks that kill processes come last.
const ROWS: [(&str, FleetRow); 5] = [
    ("idle", |fleet, options| fleet.idle(options.window())),
    ("changes", |fleet, options| fleet.changes(options.window)),
    ("new-service", |fleet, _| fleet.new_service()),
    ("outage", |fleet, options| {
        fleet.outage(options.window() / 2)
    }),
    ("dead-third", |fleet, _| fleet.dead_third()),
];

/// Options of the fleet and change rows.
#[derive(Debug, clap::Args)]
pub(crate) struct FleetOptions {
    /// Number of client agents in the fleet rows.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u16).range(3..=1_000))]
    agents: u16,
    /// Give each agent of the fleet rows a sidecar; weft only.
    #[arg(long)]
    pub(crate) mesh: bool,
    /// Duration of each measurement of the fleet and change rows in seconds. The outage lasts half as long.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u32).range(6..=3_600))]
    window: u32,
    /// Milliseconds between two changes in the change rows that measure CPU time.
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(10..=3_000))]
    interval_ms: u32,
}

impl FleetOptions {
    fn window(&self) -> Duration {
        Duration::from_secs(self.window.into())
    }

    /// Returns the delay between startup and the first measurement.
    fn settle_time(&self) -> Duration {
        self.window() / 4
    }
}

/// Starts a fleet and benchmarks it. `wanted` selects the rows to run, as described in [`is_wanted`].
pub(crate) async fn rows(
    system: &BenchSystem,
    options: &FleetOptions,
    data: &Path,
    wanted: &[String],
    found: FleetRowSink<'_>,
) -> Result<()> {
    let names = ROWS.map(|(row, _)| row);
    ensure!(
        is_wanted("join", wanted) || names.iter().any(|row| is_wanted(row, wanted)),
        "--rows selects none of: join, {}",
        names.join(", ")
    );
    let mesh = if options.mesh { ".mesh" } else { "" };
    let name = |row: &str| format!("fleet.{row}.{}{mesh}", options.agents);
    let mut fleet = RunningFleet {
        agents: Vec::new(),
        servers: FleetServers::ready(system, 1, SERVERS, data).await?,
    };
    found(name("join"), Ok(fleet.join(options)?));
    sleep(options.settle_time());
    for (row, measure) in ROWS.into_iter().filter(|(row, _)| is_wanted(row, wanted)) {
        fleet
            .wait_healthy()
            .with_context(|| format!("before {row}"))?;
        found(name(row), measure(&mut fleet, options));
    }
    Ok(())
}

struct RunningFleet {
    /// Declared before `servers`, so that the agents are killed before their data is removed.
    agents: Vec<FleetAgent>,
    servers: FleetServers,
}

impl RunningFleet {
    fn join(&mut self, options: &FleetOptions) -> Result<RowMetrics> {
        let application = BenchApplication::start(b'1', ApplicationProtocol::Http)?.address;
        let upstream = options.mesh.then_some(EVERYWHERE);
        if options.mesh {
            self.servers.allow_calls(EVERYWHERE, EVERYWHERE)?;
        }
        let clock = BenchStopwatch::start();
        for number in 0..options.agents {
            let services = services(number, application);
            self.agents
                .push(self.servers.start_agent(number, services, upstream)?);
            sleep(START_PAUSE);
        }
        self.agents.iter().try_for_each(FleetAgent::wait_joined)?;
        let mut metrics = RowMetrics::from([("all_joined_s", clock.elapsed().as_secs_f64())]);
        self.wait_healthy()?;
        metrics.insert("all_healthy_s", clock.elapsed().as_secs_f64());
        self.wait_all_resolve(EVERYWHERE)?;
        if options.mesh {
            for agent in &self.agents {
                wait_until_ok(|| agent.api.call_upstream())?;
            }
            metrics.insert("all_called_s", clock.elapsed().as_secs_f64());
        }
        Ok(metrics)
    }

    fn idle(&self, time: Duration) -> Result<RowMetrics> {
        let mut metrics = self.cost_of(|| {
            sleep(time);
            Ok(())
        })?;
        let servers = procfs::memory_sum(&self.servers.cluster.pids())?;
        let agents = procfs::memory_sum(&self.agent_pids()?)?;
        let mean_mib = |kib: u64, count: usize| kib as f64 / 1024.0 / count as f64;
        metrics.extend([
            ("rss_mib", mean_mib(servers.rss_kib, SERVERS.into())),
            ("anon_mib", mean_mib(servers.anon_kib, SERVERS.into())),
            ("agent_rss_mib", mean_mib(agents.rss_kib, self.agents.len())),
            (
                "agent_anon_mib",
                mean_mib(agents.anon_kib, self.agents.len()),
            ),
        ]);
        Ok(metrics)
    }

    /// Measures resource usage while one instance per second enters or leaves maintenance mode.
    fn changes(&self, seconds: u32) -> Result<RowMetrics> {
        self.cost_of(|| {
            let clock = BenchStopwatch::start();
            let mut due = Duration::ZERO;
            for agent in self.agents.iter().cycle().take(seconds as usize / 2) {
                for enable in [true, false] {
                    let target =
                        format!("/v1/agent/service/maintenance/{EVERYWHERE}?enable={enable}");
                    agent.api.put(&target, &json!({}))?;
                    due += Duration::from_secs(1);
                    sleep(due.saturating_sub(clock.elapsed()));
                }
            }
            let took = clock.elapsed();
            ensure!(
                took < due.mul_f64(1.1),
                "the changes of {due:?} took {took:.1?}"
            );
            Ok(())
        })
    }

    fn new_service(&self) -> Result<RowMetrics> {
        // Query the service before it exists, as real clients may, because agents can cache the negative answer.
        for agent in &self.agents {
            ensure!(!agent.api.resolves("new")?, "the service exists already");
        }
        let clock = BenchStopwatch::start();
        let service = json!({"Name": "new", "Port": 1});
        self.agents[0]
            .api
            .put("/v1/agent/service/register", &service)?;
        self.wait_all_resolve("new")?;
        Ok([("all_answered_ms", clock.elapsed().as_secs_f64() * 1e3)].into())
    }

    fn outage(&mut self, time: Duration) -> Result<RowMetrics> {
        for server in 0..SERVERS {
            self.servers.cluster.kill(server.into());
        }
        sleep(time);
        let clock = BenchStopwatch::start();
        for server in 0..SERVERS {
            self.servers.cluster.start(server.into())?;
        }
        for agent in &self.agents {
            wait_until_ok(|| agent.api.put("/v1/kv/bench", &json!(1)))?;
        }
        let mut metrics = RowMetrics::from([("all_written_s", clock.elapsed().as_secs_f64())]);
        self.wait_healthy()?;
        metrics.insert("all_healthy_s", clock.elapsed().as_secs_f64());
        Ok(metrics)
    }

    fn dead_third(&mut self) -> Result<RowMetrics> {
        let clock = BenchStopwatch::start();
        self.agents.truncate(self.agents.len() * 2 / 3);
        self.wait_healthy()?;
        Ok([("all_noticed_s", clock.elapsed().as_secs_f64())].into())
    }

    /// Returns the average resource usage per server and per agent while `action` runs.
    fn cost_of(&self, action: impl FnOnce() -> Result<()>) -> Result<RowMetrics> {
        let servers = UsageMeter::start(self.servers.cluster.pids())?;
        let agents = UsageMeter::start(self.agent_pids()?)?;
        action()?;
        let servers = servers.stop()?;
        let agents = agents.stop()?;
        let count = self.agents.len() as f64;
        Ok(RowMetrics::from([
            (
                "server_core_percent",
                servers.percent_of_core() / f64::from(SERVERS),
            ),
            ("agent_core_percent", agents.percent_of_core() / count),
            (
                "agent_disk_kib_per_s",
                agents.disk_bytes / 1024.0 / agents.seconds / count,
            ),
        ]))
    }

    /// Returns the PIDs of the agents and of their proxy processes.
    fn agent_pids(&self) -> Result<Vec<u32>> {
        let mut pids = Vec::new();
        for agent in &self.agents {
            pids.push(agent.pid());
            pids.extend(agent.proxy_pids()?);
        }
        Ok(pids)
    }

    /// Waits until the catalog has exactly one healthy instance for each running agent, and no others.
    fn wait_healthy(&self) -> Result<()> {
        let target = format!("/v1/health/service/{EVERYWHERE}?passing");
        wait_until_ok(|| {
            let healthy: Vec<Value> = serde_json::from_value(self.servers.api().get(&target)?)?;
            let count = healthy.len();
            let expected = self.agents.len();
            ensure!(
                count == expected,
                "{count} instances are healthy, expected {expected}"
            );
            for address in self.agents.iter().map(|agent| agent.api.0.to_string()) {
                let is_healthy = healthy
                    .iter()
                    .any(|instance| instance["Node"]["Address"] == address);
                ensure!(is_healthy, "the instance at {address} is not healthy");
            }
            Ok(())
        })
    }

    fn wait_all_resolve(&self, service: &str) -> Result<()> {
        self.agents
            .iter()
            .try_for_each(|agent| agent.api.wait_resolves(service))
    }
}

/// Returns the three services of an agent. The first runs on all agents, the second on every thirtieth agent, and the
/// third on three consecutive agents.
fn services(number: u16, application: SocketAddr) -> Value {
    let names = [
        EVERYWHERE.to_owned(),
        format!("a{}", number % 30),
        format!("b{}", number / 3),
    ];
    let check = json!({"tcp": application, "interval": "10s"});
    names
        .map(|name| json!({"name": name, "port": application.port(), "check": check}))
        .into()
}
