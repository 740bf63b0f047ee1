//! Runs small gossip pools with random faults, after which all agents must converge.
//!
//! Defines the kinds of faults and the invariants that must hold during and after them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::RngExt;
use rand::seq::IteratorRandom;
use weft_gossip::GossipMemberStatus;

use crate::agent::{self, MemberEventKind, SimulatedAgent};
use crate::world::World;

const FAULT_PHASE_DURATION: Duration = Duration::from_secs(40);
const AGREEMENT_LIMIT: Duration = Duration::from_secs(120);
const HOUR_MS: u64 = 3_600_000;
const QUIET_PERIOD: Duration = Duration::from_secs(20);

/// State of one run.
struct FaultRun {
    world: World<SimulatedAgent>,
    /// The latest incarnation of each agent that left, or was removed by an operator.
    may_be_left: BTreeMap<u64, u64>,
    /// Highest incarnation that each observer has reported, by observer and member.
    highest: BTreeMap<(usize, u64), u64>,
    /// Number of recorded events that have already been checked, per agent.
    checked_events: BTreeMap<usize, usize>,
    /// Version of each agent's tags, which some faults change.
    versions: BTreeMap<u64, u64>,
}

/// Runs a pool of 3 to 20 agents with faults.
///
/// # Errors
/// Returns a description of the violated invariant.
pub fn run(seed: u64) -> Result<(), String> {
    let mut world = World::seed(seed);
    let count = world.rng.random_range(3..=20u64);
    world.network.loss = *[0.0, 0.02, 0.1].iter().choose(&mut world.rng).expect("one");
    let mut run = FaultRun {
        world,
        may_be_left: BTreeMap::new(),
        highest: BTreeMap::new(),
        checked_events: BTreeMap::new(),
        versions: BTreeMap::new(),
    };
    for n in 0..count {
        run.start(n);
    }
    run.world.run(Duration::from_secs(5));
    let end = run.world.now() + FAULT_PHASE_DURATION;
    while run.world.now() < end {
        run.fault();
        let pause = run.world.rng.random_range(100..4_000);
        run.world.run(Duration::from_millis(pause));
        run.check_invariants()?;
    }
    run.heal();
    run.wait_for_convergence()?;
    run.check_stable()
}

impl FaultRun {
    fn start(&mut self, n: u64) {
        let mut config = agent::config(n);
        let wall = self.world.now().as_millis() as u64;
        // In one of five starts, the agent's clock is an hour behind.
        let behind = u64::from(self.world.rng.random_bool(0.2)) * HOUR_MS;
        config.incarnation = 1 + (wall + HOUR_MS).saturating_sub(behind);
        config.timing.reconnect_interval = Duration::from_secs(5);
        config.tags = agent::tags(n, *self.versions.entry(n).or_default());
        let seed = self.world.rng.random();
        let others: Vec<u64> = self.world.running().map(|(n, _)| n as u64).collect();
        let number = usize::try_from(n).expect("small");
        if number < self.world.hosts.len() {
            self.highest.retain(|(by, _), _| *by != number);
            self.checked_events.remove(&number);
            let now = self.world.time_at(number);
            self.world
                .restart(number, SimulatedAgent::start(config, now, seed));
        } else {
            let now = self.world.now();
            self.world
                .add(agent::address(n), SimulatedAgent::start(config, now, seed));
        }
        let seeds: Vec<u64> = others
            .into_iter()
            .filter(|other| *other != n)
            .sample(&mut self.world.rng, 3);
        self.world.act(number, |agent, now, out| {
            agent
                .core
                .add_seeds(seeds.iter().map(|n| agent::address(*n)));
            if let Some(to) = seeds.first() {
                agent.join(now, agent::address(*to), out);
            }
        });
    }

    fn random_running(&mut self) -> Option<usize> {
        let running = self.world.running().map(|(n, _)| n);
        let running: Vec<usize> = running.collect();
        running.into_iter().choose(&mut self.world.rng)
    }

    fn fault(&mut self) {
        let Some(n) = self.random_running() else {
            return;
        };
        let number = n as u64;
        match self.world.rng.random_range(0..12) {
            0 | 1 if self.world.running().count() > 2 => self.world.crash(n),
            2 | 3 => self.start_one_that_is_down(),
            4 => {
                let time = Duration::from_millis(self.world.rng.random_range(200..6_000));
                self.world.pause(n, time);
            }
            5 => {
                let ahead = Duration::from_millis(self.world.rng.random_range(100..30_000));
                self.world.advance_clock(n, ahead);
            }
            6 => {
                for host in &mut self.world.hosts {
                    host.side = u8::from(self.world.rng.random_bool(0.4));
                }
            }
            7 => self.world.hosts.iter_mut().for_each(|host| host.side = 0),
            8 => self.world.hosts[n].loss = self.world.rng.random_range(0.0..0.5),
            9 => {
                let version = self.versions.entry(number).or_default();
                *version += 1;
                let tags = agent::tags(number, *version);
                self.world.act(n, |agent, now, out| {
                    agent.core.set_tags(now, tags).expect("they fit");
                    agent.perform_actions(now, out);
                });
            }
            10 => {
                self.world.act(n, |agent, now, out| {
                    agent.core.leave(now);
                    agent.perform_actions(now, out);
                });
                self.world.run(Duration::from_secs(1));
                let running = self.world.hosts[n].node.as_ref();
                let running = running.map_or(0, |agent| agent.core.local().incarnation);
                self.may_be_left.insert(number, running);
                self.world.crash(n);
            }
            _ => self.force_leave(n),
        }
    }

    fn start_one_that_is_down(&mut self) {
        let down = self.world.hosts.iter().enumerate();
        let down = down.filter(|(_, host)| host.node.is_none());
        if let Some(n) = down.map(|(n, _)| n).choose(&mut self.world.rng) {
            self.start(n as u64);
        }
    }

    /// Simulates `force-leave` on agent `n` for a member that it considers failed, even if that member is actually
    /// alive.
    fn force_leave(&mut self, n: usize) {
        let prune = self.world.rng.random_bool(0.5);
        let failed = self.world.hosts[n].node.as_ref().and_then(|agent| {
            let members = agent.core.members();
            let mut failed = members
                .iter()
                .filter(|m| m.status == GossipMemberStatus::Failed);
            failed
                .next()
                .map(|m| (m.name.clone(), agent::number(m), m.incarnation))
        });
        if let Some((name, number, running)) = failed {
            let left = self.may_be_left.entry(number).or_default();
            *left = running.max(*left);
            self.world.act(n, |agent, now, out| {
                let done = agent.core.force_leave(now, &name, prune);
                done.expect("it was failed a moment ago");
                agent.perform_actions(now, out);
            });
        }
    }

    /// Checks the invariants that must hold at all times.
    fn check_invariants(&mut self) -> Result<(), String> {
        let hosts = self.world.hosts.len();
        for (n, agent) in self.world.running() {
            let looked = self.checked_events.entry(n).or_default();
            for seen in &agent.events[*looked..] {
                let highest = self.highest.entry((n, seen.member)).or_default();
                if seen.incarnation < *highest {
                    return Err(format!(
                        "{n} reported an earlier incarnation of {}: {} after {highest}",
                        seen.member, seen.incarnation
                    ));
                }
                // After a member has been reaped, its incarnation number may restart from a lower value.
                *highest = if seen.kind == MemberEventKind::Reaped {
                    0
                } else {
                    seen.incarnation
                };
                let left = self.may_be_left.get(&seen.member).copied();
                if seen.kind == MemberEventKind::Left
                    && left.is_none_or(|running| seen.incarnation > running)
                {
                    return Err(format!(
                        "{n} reports that {} has left, which is wrong",
                        seen.member
                    ));
                }
            }
            *looked = agent.events.len();
            let load = agent.core.load();
            if load.members > hosts
                || load.timers > 32 + 4 * hosts
                || load.actions > 0
                || load.updates > 2 * hosts
                || load.notices > 16 + 8 * hosts
                || load.suspicions > hosts
                || load.accusations > hosts * hosts
                || load.indirect_probes > 256
            {
                return Err(format!(
                    "{n} keeps too much state: {load:?} in a pool of {hosts}"
                ));
            }
        }
        Ok(())
    }

    fn heal(&mut self) {
        self.world.network.loss = 0.02;
        for host in &mut self.world.hosts {
            host.side = 0;
            host.loss = 0.0;
        }
    }

    /// Describes the first difference between an agent's member list and the set of running agents, if any.
    fn first_difference(&self) -> Option<String> {
        let truth: BTreeMap<u64, (u64, String)> = self
            .world
            .running()
            .map(|(n, agent)| {
                let local = agent.core.local();
                (n as u64, (local.incarnation, local.tag("v").to_owned()))
            })
            .collect();
        for (n, agent) in self.world.running() {
            let members = agent.core.members();
            let alive = members
                .iter()
                .filter(|m| m.status == GossipMemberStatus::Alive);
            let shown: BTreeMap<u64, (u64, String)> = alive
                .map(|m| (agent::number(m), (m.incarnation, m.tag("v").to_owned())))
                .collect();
            if shown != truth {
                let of = |(n, running): (&u64, &(u64, String))| (*n, running.clone());
                let shown: BTreeSet<_> = shown.iter().map(of).collect();
                let truth: BTreeSet<_> = truth.iter().map(of).collect();
                return Some(format!(
                    "{n} shows {:?}, and lacks {:?}",
                    shown.difference(&truth).collect::<Vec<_>>(),
                    truth.difference(&shown).collect::<Vec<_>>()
                ));
            }
        }
        None
    }

    fn wait_for_convergence(&mut self) -> Result<(), String> {
        let end = self.world.now() + AGREEMENT_LIMIT;
        while let Some(difference_text) = self.first_difference() {
            if self.world.now() >= end {
                return Err(format!(
                    "no agreement within {AGREEMENT_LIMIT:?}: {difference_text}"
                ));
            }
            self.world.run(Duration::from_millis(500));
            self.check_invariants()?;
        }
        Ok(())
    }

    /// Checks that the pool stays converged and that the invariants still hold after a quiet period.
    fn check_stable(&mut self) -> Result<(), String> {
        self.world.run(QUIET_PERIOD);
        self.check_invariants()?;
        if let Some(difference_text) = self.first_difference() {
            return Err(format!("agreement did not last: {difference_text}"));
        }
        Ok(())
    }
}
