//! Simulated client agents that sync their local services to the catalog.
//!
//! Connects the production anti-entropy code to the simulated servers and manages each agent's services. All catalog
//! writes are made by the anti-entropy code.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use serde_json::json;
use tokio::time::{Instant, sleep};
use weft_catalog::{CatalogState, WatchHub};
use weft_cluster::{
    Backend, NodeFollowGuard, ReadConsistency, ReadError, StateFreshness, WriteError,
};
use weft_config::definition::{ServiceDefinition, UnknownKeys};
use weft_local::{LocalConfig, LocalState, LocalStateTasks, RegistrationTokens};
use weft_proto::v1;
use weft_proto::v1::stamped::Command;

use super::client::{ClusterClient, UnansweredWrite};
use super::server::SimulatedClock;
use crate::agent;

/// Number of the first agent's machine.
pub(super) const AGENTS_FROM: u64 = 3_000;
/// Anti-entropy interval. Shorter than the default, so that the catalog converges soon after the faults stop.
const SYNC_INTERVAL: Duration = Duration::from_secs(5);
/// How long an agent retries a request while there is no leader.
const NO_LEADER_TIMEOUT: Duration = Duration::from_secs(7);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const SERVICES_MAX: u64 = 5;

/// A client agent. Its services survive process restarts, as if they were defined in config files.
pub(super) struct ServiceAgent {
    pub(super) machine: u64,
    /// Service ports, keyed by service ID.
    services: BTreeMap<String, u64>,
    running: Option<(LocalState, LocalStateTasks)>,
}

impl ServiceAgent {
    /// Creates an agent without starting it.
    pub(super) fn new(machine: u64) -> Self {
        Self {
            machine,
            services: BTreeMap::new(),
            running: None,
        }
    }

    pub(super) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Starts the agent. `begun` is the start time of the simulation.
    pub(super) async fn start(
        &mut self,
        client: ClusterClient,
        begun: Instant,
        seed: u64,
    ) -> Result<(), String> {
        let member = agent::config(self.machine);
        let node = v1::Node {
            id: member.id,
            name: member.name,
            address: member.advertise.ip().to_string(),
            datacenter: member.datacenter,
            ..v1::Node::default()
        };
        let config = LocalConfig {
            sync_interval: SYNC_INTERVAL,
            seed,
            ..LocalConfig::in_memory(node)
        };
        let clock = Arc::new(SimulatedClock::start(begun));
        let local = LocalState::open(config, clock).map_err(|cause| cause.to_string())?;
        let backend = Arc::new(AgentBackend {
            client: Mutex::new(client),
            state: Mutex::default(),
            hub: WatchHub::new(),
        });
        let tasks = local.start(backend, Arc::new(RegistrationTokens::default));
        self.running = Some((local, tasks));
        self.load_services().await
    }

    /// Stops the agent. Writes that are in flight may still be applied.
    pub(super) fn stop(&mut self) {
        self.running = None;
    }

    /// Adds, changes or removes a service.
    pub(super) async fn change_services(&mut self, rng: &mut StdRng) -> Result<(), String> {
        let id = format!("service-{}", rng.random_range(0..SERVICES_MAX));
        if rng.random_bool(0.3) {
            self.services.remove(&id);
        } else {
            self.services.insert(id, rng.random_range(1..10_000));
        }
        self.load_services().await
    }

    /// Reloads the agent's services, if the agent is running.
    async fn load_services(&self) -> Result<(), String> {
        let Some((local, _)) = &self.running else {
            return Ok(());
        };
        let parsed = self.services.iter().map(|(id, port)| {
            let definition = json!({"ID": id, "Name": "web", "Port": port});
            ServiceDefinition::parse(&definition, UnknownKeys::Refuse)
        });
        let services: Result<Vec<_>, _> = parsed.collect();
        let services = services.map_err(|cause| cause.to_string())?;
        let loaded = local.replace_files(services, Vec::new()).await;
        loaded.map_err(|causes| format!("{causes:?}"))
    }

    /// Returns a description of the difference between the catalog and this agent's services, or `None` if they are in
    /// sync.
    pub(super) fn difference(&self, state: &CatalogState) -> Option<String> {
        let trace = weft_catalog::ReadTrace::off();
        let name = agent::config(self.machine).name;
        let rows = state.read(&trace).node_services(&name).rows;
        let rows = rows.iter().map(|row| (row.id.clone(), u64::from(row.port)));
        let found: BTreeMap<String, u64> = rows.collect();
        let differs = found != self.services;
        differs.then(|| format!("{name} has {:?}, the catalog {found:?}", self.services))
    }
}

/// Implements the agent's `Backend` on top of the simulated servers.
struct AgentBackend {
    client: Mutex<ClusterClient>,
    /// Catalog state returned by the most recent read barrier.
    state: Mutex<Arc<CatalogState>>,
    hub: WatchHub,
}

#[async_trait]
impl Backend for AgentBackend {
    async fn write(&self, command: Command) -> Result<v1::Outcome, WriteError> {
        let mut client = self.client.lock().fork();
        let begun = Instant::now();
        while begun.elapsed() < NO_LEADER_TIMEOUT {
            match client.write(command.clone()).await {
                Ok(result) => {
                    return Ok(v1::Outcome {
                        result: Some(result),
                        ..v1::Outcome::default()
                    });
                }
                Err(UnansweredWrite::Unknown) => {
                    return Err(WriteError::Unknown("no reply".to_owned()));
                }
                Err(UnansweredWrite::Refused) => sleep(RETRY_INTERVAL).await,
            }
        }
        Err(WriteError::NoLeader)
    }

    async fn barrier(&self, _: ReadConsistency) -> Result<StateFreshness, ReadError> {
        let mut client = self.client.lock().fork();
        let begun = Instant::now();
        while begun.elapsed() < NO_LEADER_TIMEOUT {
            if let Some(state) = client.read_state().await {
                *self.state.lock() = state;
                return Ok(StateFreshness {
                    known_leader: true,
                    last_contact: Duration::ZERO,
                });
            }
            sleep(RETRY_INTERVAL).await;
        }
        Err(ReadError::NoLeader)
    }

    fn report_coordinate(&self, _: v1::Coordinate) -> Result<(), WriteError> {
        Ok(())
    }

    async fn follow(&self, _: &str) -> Result<NodeFollowGuard, ReadError> {
        self.barrier(ReadConsistency::Default).await?;
        Ok(Box::new(()))
    }

    fn state(&self) -> Arc<CatalogState> {
        self.state.lock().clone()
    }

    fn hub(&self) -> &WatchHub {
        &self.hub
    }
}
