//! Parses the command line and schedules the benchmarks. Each round measures every system once.

use std::cell::RefCell;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::{Parser, ValueEnum};

use crate::cluster::{BenchCluster, BenchFeature, BenchSystem};
use crate::metrics::{EARLIER, RowMetrics, RowSample};
use crate::peer::SystemKind;
use crate::report::BenchmarkRun;
use crate::turns::{in_turns, uninterrupted};
use crate::{
    acl, agents, catalog, control_plane, failover, fleet, key_features, members, mesh, overload,
    rows, scale, soak, specialists, view_streams, watch,
};

const EARLIER_HOSTS: [IpAddr; 3] = [
    IpAddr::V4(Ipv4Addr::new(127, 0, 42, 1)),
    IpAddr::V4(Ipv4Addr::new(127, 0, 42, 2)),
    IpAddr::V4(Ipv4Addr::new(127, 0, 42, 3)),
];

/// Runs weft, Consul and etcd alternately and prints what an operation costs.
#[derive(Debug, Parser)]
struct BenchArguments {
    /// What to measure.
    #[arg(value_enum, default_value = "all")]
    what: Vec<BenchmarkGroup>,
    /// Number of rounds; each one starts and measures every system.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=50))]
    rounds: u8,
    /// Duration of each load row in seconds.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..=600))]
    seconds: u16,
    /// Systems to compare weft with, separated by commas; empty for none.
    #[arg(long, default_value = "consul,etcd")]
    peers: String,
    /// Path of the weft executable; without it only the other systems run.
    #[arg(long)]
    weft: Option<PathBuf>,
    /// Folder with `weft` and `examples/pair` of an earlier build, which then alternates with this one ten times a second.
    #[arg(long)]
    earlier: Option<PathBuf>,
    /// Number of times that the failover row kills the leader, per round.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..=500))]
    kills: u16,
    /// Number of keys on disk in the restart row.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    keys: u64,
    /// Duration of the soak row in minutes.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u16).range(1..=1_440))]
    minutes: u16,
    /// Three loopback addresses for the servers.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "127.0.0.1,127.0.0.2,127.0.0.3"
    )]
    hosts: Vec<IpAddr>,
    /// Directory on a real disk for the servers' data [default: target/bench-data of this workspace].
    #[arg(long)]
    data: Option<PathBuf>,
    /// Proxies to compare weft's with in the mesh and gateway rows.
    #[arg(long, value_delimiter = ',', default_value = "envoy,haproxy,consul")]
    beside: Vec<String>,
    /// Other configurations of weft's proxies to measure in the mesh rows; empty for none.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "one-node,watched,access-log"
    )]
    variants: Vec<String>,
    /// Mesh, gateway, delay, overload, agent, fleet and change rows to run, as prefixes of their names after the first dot [default: all].
    #[arg(long, value_delimiter = ',')]
    rows: Vec<String>,
    /// Path of weft-proxy's example `pair` [default: examples/pair beside this program].
    #[arg(long)]
    pair: Option<PathBuf>,
    /// Print the table only: write no file to results/.
    #[arg(long)]
    no_save: bool,
    #[command(flatten)]
    fleet: fleet::FleetOptions,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum BenchmarkGroup {
    All,
    Fsync,
    Idle,
    Kv,
    Get,
    /// Incremental watches, pages and TTLs beside etcd, and the memory for each key.
    Keys,
    Health,
    Dns,
    /// `get` and `health` with access control.
    Acl,
    /// `kv` with an audit log; weft only.
    Audit,
    /// Default reads over one connection, with `performance.lease_reads` in weft.
    Lease,
    /// Registrations through the agent API and the catalog API.
    Register,
    /// 1,000 and 5,000 watchers of one service; 10,000 watchers of many services.
    Watch,
    /// 10,000 instances.
    Many,
    /// The same work with 1,000, 10,000 and 100,000 instances, and the exponent with which each figure grows: memory,
    /// time to load, CPU time of a read, of a registration, of idle servers and of a change that 100 watchers see, a
    /// snapshot, and a restart; not part of `all`, weft only.
    Scale,
    /// Ten times the peak for 30 seconds, for writes, reads, registrations and DNS: share of the peak that is served
    /// within 2 seconds, time until everything is normal again, elections, and health checks during it; not part of
    /// `all`, weft only.
    Overload,
    /// View streams of 10,000 agents: memory and CPU time of the servers for each, and the time until all have a change;
    /// not part of `all`, weft only.
    Streams,
    /// A server and a client agent in a gossip pool of 100, 1,000 and 10,000 simulated members: memory, idle CPU time, and
    /// the cost of joins; not part of `all`, weft only.
    Members,
    /// An agent that configures 1,000 proxies (external Envoys): time until the last one has a change; not part of
    /// `all`, weft only.
    Proxies,
    /// A client agent: idle, reads from cached views, forwarded requests.
    Agent,
    /// `agent` with TLS and ACLs.
    Production,
    /// DNS beside NSD, and reads beside nginx; weft only.
    Specialists,
    /// Time until a change has reached the views of 50 agents; weft only.
    Views,
    Start,
    Failover,
    Restart,
    /// Full write rate for `--minutes`, read back at the end; not part of `all`, weft only.
    Soak,
    /// Calls through a pair of proxies; not part of `all`.
    Mesh,
    /// Calls of clients outside the mesh through a gateway; not part of `all`.
    Gateway,
    /// Bulk transfers and small requests over a link with delay, compared with a direct connection; runs alone, weft only.
    Delay,
    /// Real agents with TLS and ACLs: their cost when idle and at one change a second, and how fast they react; runs alone.
    Fleet,
    /// The cost of one change of a service with 300 and with 3,000 instances; runs alone, weft only.
    Change,
}

impl BenchmarkGroup {
    /// Returns whether the group must run alone, in its own network and PID namespaces.
    fn is_isolated(&self) -> bool {
        matches!(self, Self::Delay | Self::Fleet | Self::Change)
    }
}

pub(crate) fn main() -> Result<ExitCode> {
    let mut arguments = BenchArguments::parse();
    if arguments.what.iter().any(BenchmarkGroup::is_isolated) {
        if arguments.what.len() > 1 || arguments.weft.is_none() {
            bail!("`delay`, `fleet` and `change` each run alone, and need --weft PATH");
        }
        let has_peers = arguments.what == [BenchmarkGroup::Fleet] && !arguments.fleet.mesh;
        let peers = arguments
            .peers
            .split(',')
            .filter(|peer| has_peers && *peer != SystemKind::Etcd.name());
        arguments.peers = peers.collect::<Vec<_>>().join(",");
        // Install missing comparison systems now, because the new network namespace has no internet access.
        systems(&arguments)?;
        if let Some(code) = mesh::delay::link::rerun_in_own_network()? {
            return Ok(code);
        }
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let run = runtime.block_on(bench(&arguments))?;
    print!("{}", run.to_markdown());
    if !arguments.no_save {
        run.save(Path::new(env!("CARGO_MANIFEST_DIR")))?;
    }
    Ok(if run.failures.is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

struct BenchmarkRunner<'a> {
    arguments: &'a BenchArguments,
    data: PathBuf,
    run: RefCell<BenchmarkRun>,
}

async fn bench(arguments: &BenchArguments) -> Result<BenchmarkRun> {
    if arguments.hosts.len() != 3 || arguments.hosts.iter().any(|host| !host.is_loopback()) {
        bail!("--hosts takes three loopback addresses");
    }
    let systems = systems(arguments)?;
    let data = data_folder(arguments)?;
    let command = std::env::args().skip(1).collect::<Vec<_>>().join(" ");
    let run = BenchmarkRun {
        date: output_of("date", &["-u", "+%Y-%m-%dT%H:%M:%SZ"])?,
        commit: output_of(
            "git",
            &[
                "-C",
                env!("CARGO_MANIFEST_DIR"),
                "rev-parse",
                "--short",
                "HEAD",
            ],
        )
        .unwrap_or_else(|_| "none".to_owned()),
        // Reduce absolute paths to their file names, to keep local paths out of the results.
        command: format!("weft-bench {}", hide_paths(&command)),
        machine: format!(
            "{} CPUs, {}",
            std::thread::available_parallelism()?,
            output_of("uname", &["-sm"])?
        ),
        rounds: usize::from(arguments.rounds),
        samples: Vec::new(),
        failures: Vec::new(),
    };
    let bench = BenchmarkRunner {
        arguments,
        data,
        run: RefCell::new(run),
    };
    for round in 1..=usize::from(arguments.rounds) {
        bench.round(round, &systems).await?;
    }
    Ok(bench.run.into_inner())
}

impl BenchmarkRunner<'_> {
    fn wants(&self, what: BenchmarkGroup) -> bool {
        self.arguments.what.contains(&BenchmarkGroup::All) || self.arguments.what.contains(&what)
    }

    /// Returns the server addresses for `system`. An earlier build gets separate addresses, because it runs alongside
    /// the current build.
    fn hosts(&self, system: &BenchSystem) -> &[IpAddr] {
        match system.name {
            EARLIER => &EARLIER_HOSTS,
            _ => &self.arguments.hosts,
        }
    }

    async fn round(&self, round: usize, systems: &[BenchSystem]) -> Result<()> {
        eprintln!("round {round} of {}", self.arguments.rounds);
        if self.wants(BenchmarkGroup::Fsync) || self.wants(BenchmarkGroup::Kv) {
            let metrics = rows::fsync(&self.data, Duration::from_secs(2))?;
            self.note(round, "disk", "fsync.3".to_owned(), metrics);
        }
        if self.arguments.what.contains(&BenchmarkGroup::Mesh) {
            self.proxies(round).await?;
        }
        if self.arguments.what.contains(&BenchmarkGroup::Gateway) {
            let mut systems = systems.iter();
            let weft = systems.find(|system| system.kind == SystemKind::Weft);
            self.gateways(round, weft).await?;
        }
        // Start each round with a different system, so that no system always runs when the machine is warmest or
        // busiest.
        let mut systems: Vec<_> = systems.iter().collect();
        let first = (round - 1) % systems.len();
        systems.rotate_left(first);
        if self.arguments.what.contains(&BenchmarkGroup::Delay) {
            return self.delays(round, &systems).await;
        }
        if let [what @ (BenchmarkGroup::Fleet | BenchmarkGroup::Change)] = self.arguments.what[..] {
            for system in systems {
                self.fleet(round, what, system).await;
            }
            return Ok(());
        }
        if self.arguments.earlier.is_some() {
            // Interleave the two builds, because machine noise would hide their small differences in sequential runs.
            let builds = systems
                .iter()
                .filter(|system| system.kind == SystemKind::Weft);
            in_turns(
                builds
                    .clone()
                    .map(|build| self.run_shared_cluster_groups(round, build)),
            )
            .await;
            in_turns(builds.map(|build| self.run_fresh_cluster_groups(round, build))).await;
        }
        for system in systems {
            if self.arguments.earlier.is_none() || system.kind != SystemKind::Weft {
                self.run_shared_cluster_groups(round, system).await;
                self.run_fresh_cluster_groups(round, system).await;
            }
            self.run_lifecycle_groups(round, system).await;
        }
        Ok(())
    }

    /// Runs the mesh benchmarks.
    async fn proxies(&self, round: usize) -> Result<()> {
        let plan = self.mesh_benchmark()?;
        let data = self.data.clone();
        let mut found = |system, row: String, metrics| match metrics {
            Ok(metrics) => self.note(round, system, row, metrics),
            Err(error) => self.fail(system, &row, &error),
        };
        mesh::round(&plan, round, &data, &mut found).await
    }

    /// Runs the gateway benchmarks.
    async fn gateways(&self, round: usize, weft: Option<&BenchSystem>) -> Result<()> {
        let plan = self.mesh_benchmark()?;
        let data = self.data.clone();
        let arguments = self.arguments;
        let weft = weft.map(|system| (system, &arguments.hosts[..]));
        let mut found = |system, row: String, metrics| match metrics {
            Ok(metrics) => self.note(round, system, row, metrics),
            Err(error) => self.fail(system, &row, &error),
        };
        mesh::gateway::round(&plan, round, &data, weft, &mut found).await
    }

    /// Runs the high-latency link benchmarks for each build in sequence.
    async fn delays(&self, round: usize, builds: &[&BenchSystem]) -> Result<()> {
        let plan = self.mesh_benchmark()?;
        let mut found = |system, row: String, metrics| match metrics {
            Ok(metrics) => self.note(round, system, row, metrics),
            Err(error) => self.fail(system, &row, &error),
        };
        for build in builds {
            mesh::delay::round(&plan, build, &self.data, &mut found).await;
        }
        Ok(())
    }

    /// Runs the `fleet` or `change` benchmark group.
    async fn fleet(&self, round: usize, what: BenchmarkGroup, system: &BenchSystem) {
        let options = &self.arguments.fleet;
        let wanted = &self.arguments.rows;
        let mut found = |row: String, metrics| match metrics {
            Ok(metrics) => self.note(round, system.name, row, metrics),
            Err(error) => self.fail(system.name, &row, &error),
        };
        let ended = match what {
            BenchmarkGroup::Fleet => {
                fleet::rows(system, options, &self.data, wanted, &mut found).await
            }
            _ => fleet::change::rows(system, options, &self.data, wanted, &mut found).await,
        };
        if let Err(error) = ended {
            self.fail(system.name, &format!("{what:?}").to_lowercase(), &error);
        }
    }

    fn mesh_benchmark(&self) -> Result<mesh::MeshBenchmark> {
        let pair = match &self.arguments.pair {
            Some(pair) => pair.canonicalize()?,
            None => std::env::current_exe()?.with_file_name("examples/pair"),
        };
        let earlier = self.arguments.earlier.as_deref();
        Ok(mesh::MeshBenchmark {
            pair,
            peers: peers_folder()?,
            earlier_pair: earlier.map(|folder| folder.join("examples/pair")),
            beside: [&self.arguments.beside[..], &self.arguments.variants].concat(),
            rows: self.arguments.rows.clone(),
            time: Duration::from_secs(u64::from(self.arguments.seconds)),
        })
    }

    /// Runs the benchmarks that share one cluster of three servers.
    async fn run_shared_cluster_groups(&self, round: usize, system: &BenchSystem) {
        let wanted = [
            BenchmarkGroup::Idle,
            BenchmarkGroup::Kv,
            BenchmarkGroup::Get,
            BenchmarkGroup::Health,
            BenchmarkGroup::Dns,
        ]
        .map(|what| (what, self.wants(what)));
        if wanted.iter().all(|(_, wants)| !wants) {
            return;
        }
        let cluster = match BenchCluster::ready(system, self.hosts(system), &self.data).await {
            Ok(cluster) => cluster,
            Err(error) => return self.fail(system.name, "three servers", &error),
        };
        for (what, _) in wanted.into_iter().filter(|(_, wants)| *wants) {
            if matches!(what, BenchmarkGroup::Health | BenchmarkGroup::Dns)
                && !system.kind.has_catalog()
            {
                continue;
            }
            let time = Duration::from_secs(u64::from(self.arguments.seconds));
            let mut found =
                |row: String, metrics: RowMetrics| self.note(round, system.name, row, metrics);
            let ended = match what {
                BenchmarkGroup::Idle => rows::idle(&cluster, &mut found).await,
                BenchmarkGroup::Kv => rows::kv(&cluster, time, &mut found).await,
                BenchmarkGroup::Get => rows::get(&cluster, time, &mut found).await,
                BenchmarkGroup::Health => match rows::health(&cluster, time, &mut found).await {
                    Ok(()) => catalog::health_at_follower(&cluster, time, &mut found).await,
                    failed => failed,
                },
                _ => rows::dns(&cluster, time, &mut found).await,
            };
            if let Err(error) = ended {
                self.fail(system.name, &format!("{what:?}").to_lowercase(), &error);
            }
        }
    }

    /// Runs the benchmarks that fill the catalog or need special settings, each on a new cluster.
    async fn run_fresh_cluster_groups(&self, round: usize, system: &BenchSystem) {
        let rows = [
            BenchmarkGroup::Keys,
            BenchmarkGroup::Acl,
            BenchmarkGroup::Audit,
            BenchmarkGroup::Lease,
            BenchmarkGroup::Register,
            BenchmarkGroup::Watch,
            BenchmarkGroup::Many,
            BenchmarkGroup::Agent,
            BenchmarkGroup::Production,
            BenchmarkGroup::Specialists,
            BenchmarkGroup::Views,
        ];
        for what in rows {
            let request = match what {
                BenchmarkGroup::Keys => system.kind != SystemKind::Consul && self.wants(what),
                BenchmarkGroup::Views => agents::has_views(system.kind) && self.wants(what),
                BenchmarkGroup::Audit => system.kind == SystemKind::Weft && self.wants(what),
                BenchmarkGroup::Specialists => {
                    system.name == SystemKind::Weft.name() && self.wants(what)
                }
                _ => system.kind.has_catalog() && self.wants(what),
            };
            if !request {
                continue;
            }
            let system = &BenchSystem {
                feature: match what {
                    BenchmarkGroup::Acl => Some(BenchFeature::Acl),
                    BenchmarkGroup::Audit => Some(BenchFeature::AuditLog),
                    BenchmarkGroup::Lease => Some(BenchFeature::LeaseReads),
                    BenchmarkGroup::Production => Some(BenchFeature::Production),
                    _ => None,
                },
                ..system.clone()
            };
            let ready = BenchCluster::ready(system, self.hosts(system), &self.data).await;
            let cluster = match ready {
                Ok(cluster) => cluster,
                Err(error) => return self.fail(system.name, "three servers", &error),
            };
            let time = Duration::from_secs(u64::from(self.arguments.seconds));
            let data = self.data.clone();
            let wanted = &self.arguments.rows;
            let mut found =
                |row: String, metrics: RowMetrics| self.note(round, system.name, row, metrics);
            let ended = match what {
                BenchmarkGroup::Keys => {
                    uninterrupted(key_features::rows(&cluster, time, &mut found)).await
                }
                BenchmarkGroup::Acl => acl::reads(&cluster, time, &mut found).await,
                BenchmarkGroup::Audit => acl::audited_writes(&cluster, time, &mut found).await,
                BenchmarkGroup::Lease => rows::lease_reads(&cluster, time, &mut found).await,
                BenchmarkGroup::Agent => {
                    agents::one(&cluster, time, &data, wanted, &mut found).await
                }
                BenchmarkGroup::Production => {
                    agents::production::rows(&cluster, time, &data, wanted, &mut found).await
                }
                BenchmarkGroup::Specialists => {
                    let mut found = |system, row, metrics| self.note(round, system, row, metrics);
                    specialists::compare(&cluster, time, &data, &mut found).await
                }
                BenchmarkGroup::Views => agents::changes(&cluster, &data, &mut found).await,
                BenchmarkGroup::Register => catalog::register(&cluster, time, &mut found).await,
                BenchmarkGroup::Watch => match watch::watchers(&cluster, &mut found).await {
                    // Do not interleave builds here: the connections of both together would exceed the usual open file
                    // limit.
                    Ok(()) => uninterrupted(watch::many(&cluster, time, &mut found)).await,
                    failed => failed,
                },
                _ => catalog::load_many(&cluster, 10_000, &mut found).await,
            };
            if let Err(error) = ended {
                self.fail(system.name, &format!("{what:?}").to_lowercase(), &error);
            }
        }
    }

    /// Runs the benchmarks that start, kill and restart their own servers.
    async fn run_lifecycle_groups(&self, round: usize, system: &BenchSystem) {
        let hosts = &self.arguments.hosts;
        let data = self.data.clone();
        let keys = self.arguments.keys;
        let kills = usize::from(self.arguments.kills);
        let wanted = &self.arguments.rows;
        let minutes = u64::from(self.arguments.minutes);
        let time = Duration::from_secs(u64::from(self.arguments.seconds));
        for what in [
            BenchmarkGroup::Start,
            BenchmarkGroup::Restart,
            BenchmarkGroup::Failover,
            BenchmarkGroup::Soak,
            BenchmarkGroup::Scale,
            BenchmarkGroup::Overload,
            BenchmarkGroup::Streams,
            BenchmarkGroup::Members,
            BenchmarkGroup::Proxies,
        ] {
            let request = match what {
                BenchmarkGroup::Start | BenchmarkGroup::Restart | BenchmarkGroup::Failover => {
                    self.wants(what)
                }
                _ => system.kind == SystemKind::Weft && self.arguments.what.contains(&what),
            };
            if !request {
                continue;
            }
            let mut found =
                |row: String, metrics: RowMetrics| self.note(round, system.name, row, metrics);
            let ended = match what {
                BenchmarkGroup::Start => failover::start(system, hosts, &data, &mut found).await,
                BenchmarkGroup::Restart => {
                    failover::restart(system, hosts, &data, keys, &mut found).await
                }
                BenchmarkGroup::Soak => {
                    let time = Duration::from_secs(60 * minutes);
                    soak::soak(system, hosts, &data, time, &mut found).await
                }
                BenchmarkGroup::Scale => scale::scale(system, hosts, &data, time, &mut found).await,
                BenchmarkGroup::Overload => {
                    overload::overload(system, hosts, &data, wanted, &mut found).await
                }
                BenchmarkGroup::Streams => {
                    view_streams::agents(system, hosts, &data, &mut found).await
                }
                BenchmarkGroup::Members => {
                    members::members(system, hosts[0], &data, &mut found).await
                }
                BenchmarkGroup::Proxies => {
                    control_plane::proxies(system, hosts, &data, &mut found).await
                }
                _ => failover::failover(system, hosts, &data, kills, &mut found).await,
            };
            if let Err(error) = ended {
                self.fail(system.name, &format!("{what:?}").to_lowercase(), &error);
            }
        }
    }

    fn note(&self, round: usize, system: &'static str, row: String, metrics: RowMetrics) {
        let shown: Vec<String> = metrics
            .iter()
            .map(|(name, value)| format!("{name} {value:.1}"))
            .collect();
        eprintln!("  {system:<7} {row:<28} {}", shown.join("  "));
        self.run.borrow_mut().samples.push(RowSample {
            row,
            system,
            round,
            metrics,
        });
    }

    fn fail(&self, system: &'static str, row: &str, error: &anyhow::Error) {
        eprintln!("  {system:<7} {row:<28} NOT MEASURED: {error:#}");
        self.run
            .borrow_mut()
            .failures
            .push((row.to_owned(), system, format!("{error:#}")));
    }
}

/// Returns the systems selected on the command line. Installs missing systems with `tools/setup-peers.sh`.
fn systems(arguments: &BenchArguments) -> Result<Vec<BenchSystem>> {
    let mut systems = Vec::new();
    if let Some(binary) = &arguments.weft {
        systems.push(BenchSystem {
            kind: SystemKind::Weft,
            name: SystemKind::Weft.name(),
            binary: binary
                .canonicalize()
                .with_context(|| binary.display().to_string())?,
            feature: None,
        });
    }
    if let Some(folder) = &arguments.earlier {
        let binary = folder.join("weft");
        systems.push(BenchSystem {
            kind: SystemKind::Weft,
            name: EARLIER,
            binary: binary
                .canonicalize()
                .with_context(|| binary.display().to_string())?,
            feature: None,
        });
    }
    for name in arguments.peers.split(',').filter(|name| !name.is_empty()) {
        let kind = match name {
            "consul" => SystemKind::Consul,
            "etcd" => SystemKind::Etcd,
            _ => bail!("unknown peer `{name}`: consul, etcd"),
        };
        systems.push(BenchSystem {
            kind,
            name: kind.name(),
            binary: peer_binary(kind)?,
            feature: None,
        });
    }
    if systems.is_empty() {
        bail!("nothing to run: --weft PATH or --peers consul,etcd");
    }
    Ok(systems)
}

fn peer_binary(kind: SystemKind) -> Result<PathBuf> {
    if let Some(path) = find_peer(kind) {
        return Ok(path);
    }
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tools/setup-peers.sh");
    let status = Command::new(&script)
        .arg("bench")
        .status()
        .with_context(|| script.display().to_string())?;
    if !status.success() {
        bail!("tools/setup-peers.sh bench: {status}");
    }
    find_peer(kind).with_context(|| format!("tools/setup-peers.sh did not install {}", kind.name()))
}

fn find_peer(kind: SystemKind) -> Option<PathBuf> {
    if kind == SystemKind::Etcd {
        let path = std::env::var_os("PATH")?;
        return std::env::split_paths(&path)
            .map(|dir| dir.join("etcd"))
            .find(|path| path.is_file());
    }
    let consul = peers_folder().ok()?.join("consul/usr/bin/consul");
    Some(consul).filter(|path| path.is_file())
}

/// Directory into which tools/setup-peers.sh unpacks programs.
fn peers_folder() -> Result<PathBuf> {
    if let Some(peers) = std::env::var_os("PEERS") {
        return Ok(peers.into());
    }
    let home = std::env::var_os("HOME").context("neither PEERS nor HOME is set")?;
    Ok(PathBuf::from(home).join(".cache/weft-peers"))
}

/// Directory for the servers' data. A tmpfs is refused, because fsync costs nothing there.
fn data_folder(arguments: &BenchArguments) -> Result<PathBuf> {
    const TMPFS_MAGIC: i64 = 0x0102_1994;
    let default = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/bench-data");
    let folder = arguments.data.clone().unwrap_or(default);
    std::fs::create_dir_all(&folder).with_context(|| folder.display().to_string())?;
    if rustix::fs::statfs(&folder)?.f_type as i64 == TMPFS_MAGIC {
        bail!(
            "{} is a tmpfs: use --data with a directory on a real disk",
            folder.display()
        );
    }
    Ok(folder.canonicalize()?)
}

fn output_of(program: &str, arguments: &[&str]) -> Result<String> {
    let output = Command::new(program)
        .args(arguments)
        .output()
        .with_context(|| format!("run {program}"))?;
    if !output.status.success() {
        bail!("{program}: {}", output.status);
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn hide_paths(command: &str) -> String {
    command
        .split(' ')
        .map(|word| {
            if word.starts_with('/') {
                word.rsplit('/').next().unwrap_or(word)
            } else {
                word
            }
        })
        .collect::<Vec<_>>()
        .join(" ")
}
