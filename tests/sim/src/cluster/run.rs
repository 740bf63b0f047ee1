//! Drives one run: starts a cluster, applies load and faults, and checks the invariants at the end.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep};
use weft_catalog::{CatalogState, ReadTrace};
use weft_chaos::checker::{KeyVerdict, check_key};
use weft_chaos::history::{KvOperation, KvOutcome, KvRequest};
use weft_proto::v1;
use weft_proto::v1::stamped::Command;
use weft_raft::simulation::{SimulatedProcess, SimulatedScheduler};

use super::agents::{AGENTS_FROM, ServiceAgent};
use super::client::{CLIENTS_FROM, ClusterClient};
use super::faults::FaultCounts;
use super::gossip::GossipPool;
use super::locks::{SESSION_NODE, check_mutual_exclusion, create_session, use_locks};
use super::members::{WantedServers, reconcile_members};
use super::network::SimulatedNetwork;
use super::server::{ServerDisk, SimulatedServer, peer, server_tags};
use super::workload::{
    SimulatedOperations, enable_history, key_name, record_of, session_name, use_keys,
};
use crate::agent;

/// Initial number of servers.
const SERVERS: u64 = 3;
/// Number of clients that run the KV workload. The remaining clients run the lock workload.
const KEY_CLIENTS: u64 = 3;
pub(super) const CLIENTS: u64 = KEY_CLIENTS + 2;
const AGENTS: u64 = 3;
/// Maximum number of attempts for each setup write, before faults start.
pub(super) const ATTEMPTS_MAX: usize = 100;
/// Time allowed for the servers to converge after the last fault.
const AGREEMENT_LIMIT: Duration = Duration::from_secs(60);
/// Maximum number of states that the linearizability search visits per key.
const SEARCH_LIMIT: usize = 100_000;

/// Statistics of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClusterReport {
    /// Hash of all messages and results. Identical for identical seeds.
    pub trace: u64,
    /// Virtual time that the run took.
    pub simulated: Duration,
    /// Catalog index at the end.
    pub commits: u64,
    /// Number of KV reads and writes that were checked.
    pub operations: u64,
    /// Number of renewals and rollbacks that succeeded.
    pub renewals: u64,
    pub rollbacks: u64,
    /// Number of times that a client held a lock.
    pub lock_holds: u64,
    /// Number of keys for which the linearizability search reached its limit.
    pub undecided_keys: u64,
    pub faults: FaultCounts,
}

/// Runs a cluster with faults for `time`, then checks its invariants.
///
/// # Errors
/// Returns a description of the failed check.
pub fn run(seed: u64, time: Duration) -> Result<ClusterReport, String> {
    simulate(seed, |world| world.run(time))
}

/// Runs a scenario in a new world.
pub(super) fn simulate<T: Send + 'static, F>(
    seed: u64,
    scenario: impl FnOnce(ClusterRun) -> F,
) -> Result<T, String>
where
    F: Future<Output = Result<T, String>> + Send + 'static,
{
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .map_err(|cause| format!("cannot build a runtime: {cause}"))?;
    runtime.block_on(async {
        let scheduler = SimulatedScheduler::start();
        let network = SimulatedNetwork::new(seed, scheduler.process(seed));
        let world = ClusterRun {
            rng: StdRng::seed_from_u64(seed),
            scheduler: scheduler.clone(),
            network: network.clone(),
            gossip: GossipPool::new(seed),
            agents: (0..AGENTS)
                .map(|it| ServiceAgent::new(AGENTS_FROM + it))
                .collect(),
            disks: BTreeMap::new(),
            wanted: WantedServers::default(),
            next_server: SERVERS,
            begun: Instant::now(),
            report: ClusterReport::default(),
        };
        let running = scheduler.process(seed).spawn(scenario(world));
        let result = running.await.unwrap_or_else(|end| Err(end.to_string()));
        network.close();
        result
    })
}

pub(super) struct ClusterRun {
    pub(super) rng: StdRng,
    pub(super) scheduler: SimulatedScheduler,
    pub(super) network: SimulatedNetwork,
    pub(super) gossip: GossipPool,
    pub(super) agents: Vec<ServiceAgent>,
    /// Disks, keyed by server number.
    pub(super) disks: BTreeMap<u64, ServerDisk>,
    pub(super) wanted: WantedServers,
    /// Number to assign to the next new server.
    pub(super) next_server: u64,
    pub(super) begun: Instant,
    pub(super) report: ClusterReport,
}

impl ClusterRun {
    /// Starts all machines. Returns the process in which to spawn the clients.
    pub(super) async fn boot(&mut self) -> Result<SimulatedProcess, String> {
        let process = self.scheduler.process(self.rng.random());
        process.spawn(self.gossip.clone().run());
        self.form_cluster().await?;
        for number in 0..self.agents.len() {
            self.start_agent(number).await?;
        }
        Ok(process)
    }

    async fn run(mut self, time: Duration) -> Result<ClusterReport, String> {
        let process = self.boot().await?;
        self.client(CLIENTS_FROM)
            .write_until_done(&enable_history()?, ATTEMPTS_MAX)
            .await?;
        let end = Instant::now() + time;
        let begun = self.begun;
        let mut users = Vec::new();
        let mut lockers = Vec::new();
        for number in 0..CLIENTS {
            let client = self.client(CLIENTS_FROM + number);
            if number < KEY_CLIENTS {
                users.push(process.spawn(use_keys(client, begun, end)));
            } else {
                lockers.push(process.spawn(use_locks(client, end)));
            }
        }
        process.spawn(reconcile_members(self.network.clone(), self.wanted.clone()));
        while Instant::now() < end {
            sleep(Duration::from_millis(self.rng.random_range(100..3_000))).await;
            self.fault().await?;
            self.change_wanted_servers().await?;
        }
        let servers: Vec<u64> = self.disks.keys().copied().collect();
        for number in servers {
            if self.network.server(number).is_none() {
                self.start(number).await?;
            }
        }
        for number in 0..self.agents.len() {
            if !self.agents[number].is_running() {
                self.start_agent(number).await?;
            }
        }
        let mut operations = Vec::new();
        let mut intervals = Vec::new();
        for user in users {
            operations.extend(user.await.map_err(|end| format!("a client ended: {end}"))?);
        }
        for locker in lockers {
            let outcome = locker.await;
            intervals.extend(outcome.map_err(|end| format!("a client ended: {end}"))??);
        }
        self.wait_for_convergence().await?;
        self.report.lock_holds = intervals.len() as u64;
        check_mutual_exclusion(intervals)?;
        self.check_keys(operations)?;
        self.report.simulated = self.begun.elapsed();
        self.report.trace = self.network.trace();
        Ok(self.report)
    }

    pub(super) fn client(&mut self, machine: u64) -> ClusterClient {
        ClusterClient::new(self.network.clone(), machine, self.rng.random())
    }

    pub(super) async fn start_agent(&mut self, number: usize) -> Result<(), String> {
        let client = self.client(self.agents[number].machine);
        let begun = self.begun;
        let seed = self.rng.random();
        let agent = &mut self.agents[number];
        self.gossip.start(agent.machine, &[]);
        agent.start(client, begun, seed).await
    }

    /// Starts and bootstraps the servers, then creates the node and sessions that the clients need.
    async fn form_cluster(&mut self) -> Result<(), String> {
        for number in 0..SERVERS {
            self.add_server(number).await?;
        }
        let mut client = self.client(CLIENTS_FROM);
        let formed = self
            .network
            .call(client.machine, 0, AGREEMENT_LIMIT, |server| async move {
                let peers = (0..SERVERS).map(peer).collect();
                server.raft.bootstrap(peers).await
            });
        match formed.await {
            Ok(Ok(())) => {}
            other => return Err(format!("the cluster was not formed: {other:?}")),
        }
        let node = Command::Register(v1::Register {
            node: Some(v1::Node {
                name: SESSION_NODE.to_owned(),
                address: "192.0.2.1".to_owned(),
                ..v1::Node::default()
            }),
            ..v1::Register::default()
        });
        client.write_until_done(&node, ATTEMPTS_MAX).await?;
        for number in 0..KEY_CLIENTS {
            let session = create_session(session_name(number));
            client.write_until_done(&session, ATTEMPTS_MAX).await?;
        }
        Ok(())
    }

    pub(super) async fn start(&mut self, number: u64) -> Result<(), String> {
        let server = SimulatedServer::start(
            number,
            self.scheduler.process(self.rng.random()),
            self.disks.entry(number).or_default().clone(),
            self.network.clone(),
            self.gossip.clone(),
            self.begun,
            self.rng.random(),
        );
        self.network.connect(number, server.await?);
        self.gossip.start(number, &server_tags(number));
        self.announce_servers();
        Ok(())
    }

    /// Waits until the cluster has converged: the members are exactly the desired servers, and all are voters with the
    /// same state. The gossip pool and the agents must also be in sync with that state.
    pub(super) async fn wait_for_convergence(&mut self) -> Result<(), String> {
        let end = Instant::now() + AGREEMENT_LIMIT;
        loop {
            let servers = self.network.servers();
            if let Some(why) = servers
                .iter()
                .find_map(|(_, one)| one.raft.status().fatal.clone())
            {
                return Err(format!("a server failed: {why}"));
            }
            self.remove_former_members();
            let has_members = self.wanted.are_members(&self.network);
            let difference = self.first_difference(&servers);
            let states = servers.iter().map(|(_, one)| one.catalog.state());
            let states: BTreeSet<_> = states.map(|it| (it.index().get(), it.hash())).collect();
            if let (true, None, 1, Some((index, hash))) =
                (has_members, &difference, states.len(), states.first())
            {
                self.report.commits = *index;
                self.network.record("state", &[*index, *hash]);
                return Ok(());
            }
            if Instant::now() >= end {
                return Err(format!(
                    "no agreement within {AGREEMENT_LIMIT:?}: members {has_members}, index and hash {states:?}, {difference:?}"
                ));
            }
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// Describes the first inconsistency among the running machines, the gossip pool, the catalog and the agents'
    /// services, if any.
    fn first_difference(&self, servers: &[(u64, SimulatedServer)]) -> Option<String> {
        let state = servers.first()?.1.catalog.state();
        let agents = self.agents.iter();
        let mut agents = agents.filter_map(|agent| agent.difference(&state));
        let nodes = || nodes_difference(&self.gossip.running(), &state);
        self.gossip
            .first_difference()
            .or_else(nodes)
            .or_else(|| agents.next())
    }

    /// Checks that all operations, followed by a read of the final state, are linearizable.
    fn check_keys(&mut self, operations: SimulatedOperations) -> Result<(), String> {
        let mut keys: BTreeMap<u64, Vec<KvOperation>> = BTreeMap::new();
        for (key, operation) in operations {
            if operation.outcome == KvOutcome::Written(true) {
                self.report.renewals += u64::from(operation.request == KvRequest::Renew);
                self.report.rollbacks +=
                    u64::from(matches!(operation.request, KvRequest::Rollback { .. }));
            }
            keys.entry(key).or_default().push(operation);
        }
        let Some((_, server)) = self.network.servers().pop() else {
            return Err("no server runs at the end".to_owned());
        };
        let now = self.begun.elapsed();
        for (key, mut operations) in keys {
            self.report.operations += operations.len() as u64;
            let found = server.catalog.entry(&key_name(key));
            operations.push(KvOperation {
                client: usize::MAX,
                start: now,
                end: now,
                request: KvRequest::Get,
                outcome: KvOutcome::Read(found.as_deref().map(record_of)),
            });
            match check_key(&operations, SEARCH_LIMIT) {
                KeyVerdict::Linearizable => {}
                KeyVerdict::Undecided => self.report.undecided_keys += 1,
                KeyVerdict::Violated(violation) => return Err(format!("key {key}: {violation}")),
            }
        }
        Ok(())
    }
}

/// Compares the nodes that have a passing `serfHealth` check with the running machines.
fn nodes_difference(running: &BTreeSet<u64>, state: &CatalogState) -> Option<String> {
    let trace = ReadTrace::off();
    let read = state.read(&trace);
    let passes = |name: &str| {
        let checks = read.checks_of_node(name).rows;
        let mut checks = checks.iter();
        checks.any(|check| check.id == "serfHealth" && check.status == "passing")
    };
    let nodes = read.nodes().rows;
    let passing = nodes.iter().filter(|node| passes(&node.name));
    let passing: BTreeSet<String> = passing.map(|node| node.name.clone()).collect();
    let running: BTreeSet<String> = running.iter().map(|it| agent::config(*it).name).collect();
    (passing != running).then(|| format!("the catalog has {passing:?}, but {running:?} run"))
}
