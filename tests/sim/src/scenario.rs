//! Measurement scenarios for joins, failures, idle traffic under packet loss, and unhealthy agents.
//!
//! Tests compare the measurements with their limits, and the binary prints them.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::RngExt;
use rand::seq::IteratorRandom;
use weft_gossip::{GossipCoreConfig, GossipMemberStatus};

use crate::agent::{self, MemberEventKind, SimulatedAgent};
use crate::world::World;

const STEP: Duration = Duration::from_millis(20);
/// Timeout that is longer than any scenario needs.
const LIMIT: Duration = Duration::from_secs(120);

/// Creates a fully converged pool of `count` agents, as it would be long after the last join.
#[must_use]
pub fn pool(
    seed: u64,
    count: u64,
    change: impl Fn(&mut GossipCoreConfig),
) -> World<SimulatedAgent> {
    let mut world = World::seed(seed);
    let now = world.now();
    let mut agents = Vec::new();
    for n in 0..count {
        let mut config = agent::config(n);
        change(&mut config);
        agents.push(SimulatedAgent::start(config, now, world.rng.random()));
    }
    // Two helper agents first collect the state of all agents. Each agent then receives that state in a single
    // exchange, which is much faster than simulating all joins.
    let member_list = |by: u64| {
        let mut config = agent::config(by);
        change(&mut config);
        let mut collector = SimulatedAgent::start(config, now, by);
        let mut member_list = None;
        for (n, agent) in (0..count).zip(&agents).filter(|(n, _)| *n != by) {
            let open = agent.core.exchange_open(now, true);
            // The response to an exchange does not contain the data just received, so the last exchange is repeated.
            for _ in 0..1 + usize::from(n + 2 >= count) {
                member_list = collector.core.exchange(now, agent::address(n), &open).frame;
            }
        }
        member_list
    };
    let by_first = member_list(0);
    let by_second = member_list(1);
    for (n, mut agent) in (0..).zip(agents) {
        let (by, member_list) = if n == 0 {
            (1, &by_second)
        } else {
            (0, &by_first)
        };
        if let Some(member_list) = member_list {
            let taken = agent.core.exchange(now, agent::address(by), member_list);
            taken.outcome.expect("a state of the same pool");
        }
        let n = world.add(agent::address(n), agent);
        world.act(n, |agent, now, out| agent.perform_actions(now, out));
    }
    world.run(Duration::from_secs(10));
    clear_events(&mut world);
    world
}

/// Clears the recorded member events of all agents.
pub fn clear_events(world: &mut World<SimulatedAgent>) {
    for host in &mut world.hosts {
        if let Some(agent) = &mut host.node {
            agent.events.clear();
        }
    }
}

/// Returns the agents and incarnations that any agent has reported as failed since [`clear_events`], excluding the
/// agents in `except`.
#[must_use]
pub fn reported_failures(
    world: &World<SimulatedAgent>,
    except: &BTreeSet<u64>,
) -> BTreeSet<(u64, u64)> {
    let seen = world.running().flat_map(|(_, agent)| &agent.events);
    seen.filter(|seen| seen.kind == MemberEventKind::Failed && !except.contains(&seen.member))
        .map(|seen| (seen.member, seen.incarnation))
        .collect()
}

/// Joins a new agent through a random member. Returns the time until all agents see the new agent with its tags and the
/// new agent sees all of them.
pub fn join(
    world: &mut World<SimulatedAgent>,
    change: impl Fn(&mut GossipCoreConfig),
) -> Option<Duration> {
    let n = world.hosts.len() as u64;
    let mut config = agent::config(n);
    change(&mut config);
    let running: Vec<u64> = world.running().map(|(n, _)| n as u64).collect();
    let to = *running.iter().choose(&mut world.rng)?;
    let fresh = SimulatedAgent::start(config, world.now(), world.rng.random());
    let number = world.add(agent::address(n), fresh);
    world.act(number, |agent, now, out| {
        agent.join(now, agent::address(to), out);
    });
    world.run_until(LIMIT, STEP, |world| {
        let newcomer = world.hosts[number].node.as_ref();
        running
            .iter()
            .all(|other| newcomer.is_some_and(|agent| agent.sees(*other)))
            && world.running().all(|(_, agent)| agent.sees(n))
    })
}

/// Crashes agent `n`. Returns how long each other agent took to report the failure, in ascending order.
pub fn fail(world: &mut World<SimulatedAgent>, n: usize) -> Option<Vec<Duration>> {
    let start = world.now();
    world.crash(n);
    world.run_until(LIMIT, STEP, |world| {
        world.running().all(|(_, agent)| {
            agent
                .member(n as u64)
                .is_none_or(|m| m.status == GossipMemberStatus::Failed)
        })
    })?;
    let mut times: Vec<Duration> = world
        .running()
        .filter_map(|(_, agent)| {
            let of = agent.events.iter().rev();
            let mut of = of.filter(|s| s.kind == MemberEventKind::Failed && s.member == n as u64);
            of.next().map(|seen| seen.at.saturating_sub(start))
        })
        .collect();
    times.sort();
    Some(times)
}

/// Returns a random running agent.
pub fn random_agent(world: &mut World<SimulatedAgent>) -> usize {
    let running: Vec<usize> = world.running().map(|(n, _)| n).collect();
    let chosen = running.into_iter().choose(&mut world.rng);
    chosen.expect("somebody runs")
}

/// Average traffic of an agent, including all headers.
#[derive(Clone, Copy, Debug, Default)]
pub struct AgentTraffic {
    /// Bytes sent per second.
    pub sent: f64,
    /// Bytes received per second.
    pub received: f64,
}

/// Runs the simulation for `time` and measures the traffic.
pub fn measure_traffic(world: &mut World<SimulatedAgent>, time: Duration) -> AgentTraffic {
    let sums = |world: &World<SimulatedAgent>| {
        let add = |(sent, received), host: &crate::world::SimulatedHost<SimulatedAgent>| {
            (sent + host.sent, received + host.received)
        };
        world.hosts.iter().fold((0, 0), add)
    };
    let before = sums(world);
    world.run(time);
    let after = sums(world);
    let share = world.running().count() as f64 * time.as_secs_f64();
    AgentTraffic {
        sent: (after.0 - before.0) as f64 / share,
        received: (after.1 - before.1) as f64 / share,
    }
}

/// False failure reports caused by unhealthy agents.
#[derive(Clone, Copy, Debug, Default)]
pub struct FalseFailures {
    /// Number of incarnations of healthy agents that were reported as failed.
    pub healthy_failed: usize,
    /// Number of incarnations of unhealthy agents that were reported as failed.
    pub ill_failed: usize,
    /// Simulated hours, summed over the healthy agents.
    pub node_hours: f64,
}

/// Makes one in twenty agents unhealthy for `time` and counts false failure reports. Half of these agents are starved
/// of CPU (paused for 0.3 to 3 s every few seconds), and the other half lose 30% of their packets.
pub fn measure_unhealthy(world: &mut World<SimulatedAgent>, time: Duration) -> FalseFailures {
    let running: Vec<usize> = world.running().map(|(n, _)| n).collect();
    let ill = running
        .iter()
        .copied()
        .sample(&mut world.rng, (running.len() / 20).max(1));
    let (starved, lossy) = ill.split_at(ill.len() / 2);
    for n in lossy {
        world.hosts[*n].loss = 0.3;
    }
    clear_events(world);
    let end = world.now() + time;
    while world.now() < end {
        for n in starved {
            if world.rng.random_bool(0.25) {
                let asleep = Duration::from_millis(world.rng.random_range(300..3_000));
                world.pause(*n, asleep);
            }
        }
        world.run(Duration::from_secs(1).min(end - world.now()));
    }
    for n in lossy {
        world.hosts[*n].loss = 0.0;
    }
    let ill: BTreeSet<u64> = ill.iter().map(|n| *n as u64).collect();
    let all = reported_failures(world, &BTreeSet::new());
    let healthy = all.iter().filter(|(of, _)| !ill.contains(of)).count();
    FalseFailures {
        healthy_failed: healthy,
        ill_failed: all.len() - healthy,
        node_hours: (running.len() - ill.len()) as f64 * time.as_secs_f64() / 3_600.0,
    }
}

/// Returns the quantile `share` (between 0 and 1) of the sorted values.
#[must_use]
pub fn percentile(sorted: &[Duration], share: f64) -> Duration {
    let at = (sorted.len() as f64 * share).ceil() as usize;
    sorted
        .get(at.saturating_sub(1).min(sorted.len().saturating_sub(1)))
        .copied()
        .unwrap_or_default()
}
