//! Simulates a fleet in which every machine is replaced daily, using the real membership core, catalog and leader
//! logic.
//!
//! Generates the machines' requests for each day and skips idle hours by advancing all clocks. Raft and TLS are not
//! simulated: a single server applies each command immediately.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use rand::RngExt as _;
use weft_catalog::acl::secret_hash;
use weft_catalog::{CLUSTER_VERSION_MAX, Catalog, snapshot};
use weft_gossip::GossipCoreConfig;
use weft_proto::ids::{LogIndex, UnixMillis};
use weft_proto::v1::{self, join_token_command::Op, stamped::Command};
use weft_server::simulation::machine_commands;

use crate::agent::{self, SimulatedAgent};
use crate::world::World;

const SERVER: usize = 0;
const DATACENTER: &str = "dc1";
const WALL_START_MILLIS: u64 = 1_800_000_000_000;
/// Initial log index. Chosen so that all indexes in a run have the same encoded length, which allows exact size
/// comparisons.
const FIRST_LOG_INDEX: u64 = 1 << 21;
/// Fleet size that the default gossip limits are designed for. The limits are scaled down proportionally for smaller
/// fleets.
const FULL_FLEET: usize = 10_000;
const STEP: Duration = Duration::from_secs(1);
const AGREEMENT_LIMIT: Duration = Duration::from_mins(5);

/// Size of the server's state at the end of a day.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FleetStateSize {
    pub snapshot_bytes: usize,
    pub nodes: usize,
    pub acl_tokens: usize,
    pub machine_records: usize,
    pub members: usize,
}

/// A server and its machines.
#[derive(Debug)]
pub struct SimulatedFleet {
    world: World<SimulatedAgent>,
    catalog: Catalog,
    log_index: u64,
    size: u32,
    /// Host indexes of the current machines.
    machines: Vec<usize>,
    /// The renewal request that the first machine ever created would send when it rejoins.
    first_machine: Option<v1::MachineRenew>,
}

impl SimulatedFleet {
    /// Starts a server and `size` machines.
    ///
    /// # Errors
    /// Fails in the same cases as [`Self::replace`].
    pub fn start(seed: u64, size: u32) -> anyhow::Result<Self> {
        let mut fleet = Self {
            world: World::seed(seed),
            catalog: Catalog::new(),
            log_index: FIRST_LOG_INDEX,
            size,
            machines: Vec::new(),
            first_machine: None,
        };
        fleet.apply(Command::ClusterVersion(v1::ClusterVersion {
            version: CLUSTER_VERSION_MAX,
        }))?;
        fleet.start_member();
        fleet.replace()?;
        Ok(fleet)
    }

    /// Simulates one day: new machines join, then half of the old machines leave gracefully and the other half are
    /// powered off.
    ///
    /// # Errors
    /// Fails if a command is rejected or the pool does not converge.
    pub fn replace(&mut self) -> anyhow::Result<FleetStateSize> {
        let old = std::mem::take(&mut self.machines);
        let size = self.size as usize;
        let group = v1::JoinGroup {
            node_prefix: "vm-".to_owned(),
            uses_max: self.size,
        };
        let group_token = self.create_token(String::new(), Some(group))?;
        for number in 0..size {
            // Give single-node tokens only to machines that will leave gracefully, so that the state size does not
            // depend on which failed machines remain in the member list.
            let token = if number < size / 4 {
                self.create_token(node_name(self.world.hosts.len()), None)?
            } else {
                group_token.clone()
            };
            self.join(token)?;
        }
        self.wait_for_active(old.len() + size)?;
        let (leaving, terminated) = old.split_at(old.len() / 2);
        for host in leaving {
            self.world.act(*host, |member, now, out| {
                member.core.leave(now);
                member.perform_actions(now, out);
            });
        }
        self.world.run(STEP * 2);
        for (hosts, remaining) in [(leaving, terminated.len()), (terminated, 0)] {
            for host in hosts {
                self.world.crash(*host);
            }
            self.wait_for_active(size + remaining)?;
        }
        for hours in [2, 22] {
            for host in self.machines.iter().chain(&[SERVER]) {
                self.world.advance_clock(*host, Duration::from_hours(hours));
            }
            self.world.run(STEP * 5);
            self.wait_for_active(size)?;
        }
        let up_to_index = self.catalog.state().index().get();
        self.apply(Command::TombstoneReap(v1::TombstoneReap { up_to_index }))?;
        self.state_size()
    }

    /// Simulates the first machine requesting its ACL token after all its records have been cleaned up. Returns the
    /// services that it may run.
    ///
    /// # Errors
    /// Fails if the machine's record still exists or the request is rejected.
    pub fn return_first_machine(&mut self) -> anyhow::Result<Vec<String>> {
        let request = self
            .first_machine
            .clone()
            .context("no machine has joined")?;
        let node = request.node.clone();
        ensure!(
            self.catalog.state().machine(&node).is_none(),
            "{node} still has a record"
        );
        self.apply(Command::Machine(v1::MachineCommand {
            op: Some(v1::machine_command::Op::Renew(request)),
        }))?;
        let token = self
            .catalog
            .state()
            .machine_token(&node)
            .context("it has no token")?;
        Ok(weft_catalog::machine::allowed_services(token).services)
    }

    fn state_size(&mut self) -> anyhow::Result<FleetStateSize> {
        let state = self.catalog.state();
        let mut bytes = Vec::new();
        snapshot::write(state, &mut bytes)?;
        Ok(FleetStateSize {
            snapshot_bytes: bytes.len(),
            nodes: state.counts().nodes,
            acl_tokens: state.counts().acl_tokens,
            machine_records: state.machine_records(),
            members: self
                .world
                .act(SERVER, |server, _, _| server.core.members().len()),
        })
    }

    /// Creates a join token and returns the hash of its secret.
    fn create_token(
        &mut self,
        node: String,
        group: Option<v1::JoinGroup>,
    ) -> anyhow::Result<Bytes> {
        let id = format!("token-{}", self.log_index);
        let create = v1::JoinTokenCreate {
            read_namespaces: Vec::new(),
            docker_host: false,
            namespaces: Vec::new(),
            secret_hash: hash(&id),
            id: id.clone(),
            node,
            group,
            ttl_millis: 3_600_000,
            services: vec!["web".to_owned()],
            gateways: Vec::new(),
        };
        self.apply(Command::JoinToken(v1::JoinTokenCommand {
            op: Some(Op::Create(create)),
        }))?;
        Ok(hash(&id))
    }

    fn join(&mut self, secret_hash: Bytes) -> anyhow::Result<()> {
        let host = self.world.hosts.len();
        let node = node_name(host);
        let key_hash = hash(&format!("key of {node}"));
        let credentials = Some(v1::MachineCredentials {
            datacenter: DATACENTER.to_owned(),
            token_hash: hash(&node),
            uses_grants: true,
        });
        let redeem = v1::JoinTokenRedeem {
            secret_hash,
            node: node.clone(),
            used_by: key_hash.clone(),
            credentials: credentials.clone(),
            accessor_id: format!("token-{}", self.log_index),
        };
        self.apply(Command::JoinToken(v1::JoinTokenCommand {
            op: Some(Op::Redeem(redeem)),
        }))?;
        let grant = self.catalog.state().machine_grant(&node, &key_hash);
        self.first_machine.get_or_insert(v1::MachineRenew {
            node: node.clone(),
            key_hash,
            credentials,
            grant,
        });
        self.start_member();
        self.machines.push(host);
        self.world.act(host, |member, now, out| {
            member.join(now, address(SERVER), out)
        });
        self.apply(Command::Register(v1::Register {
            node: Some(v1::Node {
                name: node,
                address: address(host).ip().to_string(),
                ..v1::Node::default()
            }),
            service: Some(v1::Service {
                name: "web".to_owned(),
                ..v1::Service::default()
            }),
            ..v1::Register::default()
        }))
    }

    fn start_member(&mut self) {
        let host = self.world.hosts.len();
        let tags = agent::tags(host as u64, 0);
        let mut config =
            GossipCoreConfig::new(&node_name(host), &tags["id"], DATACENTER, address(host));
        let share = |limit: usize| (limit * self.size as usize).div_ceil(FULL_FLEET);
        config.members_max = share(config.members_max);
        config.departed_max = share(config.departed_max);
        config.tags = tags;
        let member = SimulatedAgent::start(config, self.world.now(), self.world.rng.random());
        self.world.add(address(host), member);
    }

    /// Waits until the server sees `count` active machines, then performs the leader's duties.
    fn wait_for_active(&mut self, count: usize) -> anyhow::Result<()> {
        let agreed = self.world.run_until(AGREEMENT_LIMIT, STEP, |world| {
            world.act(SERVER, |server, _, _| server.core.peers_active() == count)
        });
        agreed.with_context(|| format!("the server does not see {count} machines"))?;
        let (members, removed) = self.world.act(SERVER, |server, _, _| {
            (server.core.members(), server.core.removed_members())
        });
        for _ in 0..100 {
            let commands = machine_commands(
                self.catalog.state(),
                &members,
                &removed,
                DATACENTER,
                self.now(),
            );
            if commands.is_empty() {
                return Ok(());
            }
            commands
                .into_iter()
                .try_for_each(|command| self.apply(command))?;
        }
        bail!("the leader's duties do not end")
    }

    fn now(&self) -> UnixMillis {
        let passed = if self.world.hosts.is_empty() {
            0
        } else {
            self.world.time_at(SERVER).as_secs()
        };
        UnixMillis(WALL_START_MILLIS + passed * 1_000)
    }

    fn apply(&mut self, command: Command) -> anyhow::Result<()> {
        self.log_index += 1;
        let stamped = v1::Stamped {
            at_millis: self.now().get(),
            command: Some(command),
            ..v1::Stamped::default()
        };
        let outcome = self.catalog.apply(LogIndex(self.log_index), &stamped)?;
        self.catalog.publish();
        if let Some(v1::outcome::Result::Refusal(refusal)) = outcome.result {
            bail!("{} ({})", refusal.message, refusal.reason);
        }
        Ok(())
    }
}

/// Returns the node name for a host. Names and addresses have a fixed length, so that state sizes are comparable.
fn node_name(host: usize) -> String {
    format!("vm-{host:06}")
}

fn address(host: usize) -> SocketAddr {
    let [a, b, c] = [10_000, 100, 1].map(|unit| 100 + (host / unit % 100) as u8);
    SocketAddr::from(([10, a, b, c], 8301))
}

fn hash(text: &str) -> Bytes {
    secret_hash(text).to_vec().into()
}
