//! The gossip pool of the simulated servers and agents, which runs the production membership core on a simulated
//! datagram network.
//!
//! Advances the pool's clock in step with the servers' clock and manages each machine's member. Reacting to membership
//! changes is left to the servers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::RngExt;
use tokio::time::sleep;
use weft_gossip::{GossipMember, GossipMemberStatus};

use crate::agent::{self, SimulatedAgent};
use crate::world::World;

const STEP: Duration = Duration::from_millis(20);
/// Interval for reconnecting to failed members. Kept short so that the pool converges soon after the faults stop.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(5);
/// Fractions of datagrams that are lost and duplicated, respectively.
const LOSS: f64 = 0.02;
const DUPLICATES: f64 = 0.02;
/// Delay between a member announcing that it is leaving and its process exiting.
const LEAVE_DELAY: Duration = Duration::from_secs(1);

/// Handle to a simulation's gossip pool. Clones share the same pool.
#[derive(Clone)]
pub(super) struct GossipPool(Arc<Mutex<PoolWorld>>);

struct PoolWorld {
    world: World<SimulatedAgent>,
    /// Host indexes, keyed by machine number.
    hosts: BTreeMap<u64, usize>,
}

impl GossipPool {
    pub(super) fn new(seed: u64) -> Self {
        let mut world = World::seed(seed);
        world.network.loss = LOSS;
        world.network.duplicates = DUPLICATES;
        let hosts = BTreeMap::new();
        Self(Arc::new(Mutex::new(PoolWorld { world, hosts })))
    }

    /// Advances the pool's clock until the simulation ends.
    pub(super) async fn run(self) {
        loop {
            sleep(STEP).await;
            self.0.lock().world.run(STEP);
        }
    }

    /// Starts a machine's gossip member and joins it to the existing members. `tags` are added to the default tags.
    pub(super) fn start(&self, machine: u64, tags: &[(&str, String)]) {
        let mut guard = self.0.lock();
        let PoolWorld { world, hosts } = &mut *guard;
        let mut config = agent::config(machine);
        let tags = tags
            .iter()
            .map(|(name, value)| ((*name).to_owned(), value.clone()));
        config.tags.extend(tags);
        config.incarnation = u64::try_from(world.now().as_millis()).unwrap_or(u64::MAX);
        config.timing.reconnect_interval = RECONNECT_INTERVAL;
        let seed = world.rng.random();
        let host = if let Some(host) = hosts.get(&machine).copied() {
            let now = world.time_at(host);
            world.restart(host, SimulatedAgent::start(config, now, seed));
            host
        } else {
            let member = SimulatedAgent::start(config, world.now(), seed);
            world.add(agent::address(machine), member)
        };
        let others: Vec<_> = hosts.keys().filter(|other| **other != machine).collect();
        let addresses: Vec<_> = others.into_iter().map(|it| agent::address(*it)).collect();
        world.act(host, |member, now, out| {
            member.core.add_seeds(addresses.iter().copied());
            for address in addresses {
                member.join(now, address, out);
            }
        });
        hosts.insert(machine, host);
    }

    /// Calls `act` with the world and the machine's host index. Returns `None` if the machine's member is not running.
    fn with_host<T>(
        &self,
        machine: u64,
        act: impl FnOnce(&mut World<SimulatedAgent>, usize) -> T,
    ) -> Option<T> {
        let mut guard = self.0.lock();
        let host = guard.hosts.get(&machine).copied()?;
        let runs = guard.world.hosts[host].node.is_some();
        runs.then(|| act(&mut guard.world, host))
    }

    /// Stops a member without notifying its peers.
    pub(super) fn crash(&self, machine: u64) {
        self.with_host(machine, World::crash);
    }

    /// Makes a member leave the pool gracefully and permanently.
    pub(super) async fn leave(self, machine: u64) {
        self.with_host(machine, |world, host| {
            world.act(host, |member, now, out| {
                member.core.leave(now);
                member.perform_actions(now, out);
            });
        });
        sleep(LEAVE_DELAY).await;
        self.crash(machine);
        self.0.lock().hosts.remove(&machine);
    }

    pub(super) fn pause(&self, machine: u64, time: Duration) {
        self.with_host(machine, |world, host| world.pause(host, time));
    }

    /// Drops all traffic from one machine to another for `time`.
    pub(super) fn cut(&self, from: u64, to: u64, time: Duration) {
        let from = agent::address(from);
        let to = agent::address(to);
        self.0.lock().world.cut(from, to, time);
    }

    /// Returns a machine's current members and the members that it has removed from its list.
    pub(super) fn members(&self, machine: u64) -> (Vec<Arc<GossipMember>>, Vec<Arc<GossipMember>>) {
        let members = self.with_host(machine, |world, host| {
            let member = world.hosts[host].node.as_ref()?;
            Some((member.core.members(), member.core.removed_members()))
        });
        members.flatten().unwrap_or_default()
    }

    /// Returns the machines that have a running gossip member.
    pub(super) fn running(&self) -> BTreeSet<u64> {
        let guard = self.0.lock();
        let running = guard.hosts.iter();
        let running = running.filter(|(_, host)| guard.world.hosts[**host].node.is_some());
        running.map(|(machine, _)| *machine).collect()
    }

    /// Describes the first machine with a set of alive members that differs from the set of running machines.
    pub(super) fn first_difference(&self) -> Option<String> {
        let running = self.running();
        running.iter().find_map(|machine| {
            let (members, _) = self.members(*machine);
            let alive = members
                .iter()
                .filter(|it| it.status == GossipMemberStatus::Alive);
            let alive: BTreeSet<u64> = alive.map(|it| agent::number(it)).collect();
            let differs = alive != running;
            differs.then(|| format!("member {machine} sees {alive:?}, but {running:?} run"))
        })
    }
}
