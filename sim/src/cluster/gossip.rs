//! The gossip pool of the simulated servers and agents: the released membership core on a network of datagrams.
//!
//! Owns: the pool's time, which passes with that of the servers, and each machine's member.
//! Never: decides what follows from the membership.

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
/// Short, so that the pool agrees soon after the faults.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(5);
/// Fraction of datagrams that are lost, and of those that arrive twice.
const LOSS: f64 = 0.02;
const DUPLICATES: f64 = 0.02;
/// Time between a member's farewell and the end of its process.
const FAREWELL: Duration = Duration::from_secs(1);

/// The pool of one simulation. Clones refer to the same one.
#[derive(Clone)]
pub(super) struct GossipPool(Arc<Mutex<PoolWorld>>);

struct PoolWorld {
    world: World<SimulatedAgent>,
    /// Hosts by machine number.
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

    /// Lets time pass in the pool, until the simulation ends.
    pub(super) async fn run(self) {
        loop {
            sleep(STEP).await;
            self.0.lock().world.run(STEP);
        }
    }

    /// Starts the member of a machine, which joins through any other. `tags` are added to the usual ones.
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

    /// Runs `act` with the world and a machine's host, if its member runs.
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

    /// Ends a member without a message to the others.
    pub(super) fn crash(&self, machine: u64) {
        self.with_host(machine, World::crash);
    }

    /// Lets a member leave the pool for good.
    pub(super) async fn leave(self, machine: u64) {
        self.with_host(machine, |world, host| {
            world.act(host, |member, now, out| {
                member.core.leave(now);
                member.carry_out(now, out);
            });
        });
        sleep(FAREWELL).await;
        self.crash(machine);
        self.0.lock().hosts.remove(&machine);
    }

    pub(super) fn pause(&self, machine: u64, time: Duration) {
        self.with_host(machine, |world, host| world.pause(host, time));
    }

    /// Loses everything from one machine to another for a while.
    pub(super) fn cut(&self, from: u64, to: u64, time: Duration) {
        let from = agent::address(from);
        let to = agent::address(to);
        self.0.lock().world.cut(from, to, time);
    }

    /// The members as a machine sees them, and those that it has removed from the list.
    pub(super) fn members(&self, machine: u64) -> (Vec<Arc<GossipMember>>, Vec<Arc<GossipMember>>) {
        let members = self.with_host(machine, |world, host| {
            let member = world.hosts[host].node.as_ref()?;
            Some((member.core.members(), member.core.removed_members()))
        });
        members.flatten().unwrap_or_default()
    }

    /// Machines whose member runs.
    pub(super) fn running(&self) -> BTreeSet<u64> {
        let guard = self.0.lock();
        let running = guard.hosts.iter();
        let running = running.filter(|(_, host)| guard.world.hosts[**host].node.is_some());
        running.map(|(machine, _)| *machine).collect()
    }

    /// A machine that considers others alive than those that run.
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
