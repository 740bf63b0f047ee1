//! Outage scenarios that a cluster must survive, with one outage per run.
//!
//! Checks the guarantees that hold only when faults do not overlap: a live holder keeps its lock, a healthy majority
//! accepts writes, and a dead machine is detected in time.

use std::time::Duration;

use rand::RngExt;
use tokio::time::{Instant, sleep};
use weft_proto::clock::Clock;
use weft_proto::v1::stamped::Command;
use weft_proto::v1::{self, KvEntry, KvVerb};

use super::client::{CLIENTS_FROM, ClusterClient};
use super::members::leader_status;
use super::run::{ClusterRun, simulate};
use super::server::SimulatedClock;
use crate::agent;

/// Longest downtime that must not cause a lock to be lost.
const SHORT_ABSENCE: Duration = Duration::from_secs(5);
const DEAD_NOTICED_WITHIN: Duration = Duration::from_secs(12);
/// Maximum time from a leader failure to the next successful write, including the client's 2 s timeout.
const FAILOVER_LIMIT: Duration = Duration::from_secs(5);
const SLOW_FAILOVER_LIMIT: Duration = Duration::from_secs(20);
/// Observation period after an outage. Longer than any grace period and than twice the TTL, so that any wrongful expiry
/// has happened by then.
const OBSERVATION_PERIOD: Duration = Duration::from_secs(40);
const TTL: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outage {
    AgentPauses,
    AgentCrashes,
    MachineDies,
    LeaderPauses,
    LeaderDies,
    LeaderDiesOnSlowDisks,
    LeaderHasWrongClock,
    FollowersAreDown,
    SwitchIsDown,
}

impl Outage {
    pub const ALL: [Self; 9] = [
        Self::AgentPauses,
        Self::AgentCrashes,
        Self::MachineDies,
        Self::LeaderPauses,
        Self::LeaderDies,
        Self::LeaderDiesOnSlowDisks,
        Self::LeaderHasWrongClock,
        Self::FollowersAreDown,
        Self::SwitchIsDown,
    ];
}

/// Runs one outage scenario. Returns the time until the cluster accepted a write again, or until it released the dead
/// machine's lock.
///
/// # Errors
/// Returns a description of the violated guarantee.
pub fn survive(outage: Outage, seed: u64) -> Result<Duration, String> {
    simulate(seed, move |mut world| async move {
        let process = world.boot().await?;
        world.wait_for_convergence().await?;
        let mut holders: Vec<u64> = world.agents.iter().map(|agent| agent.machine).collect();
        for machine in &holders {
            let mut client = world.client(*machine);
            take_lock(&mut client).await?;
            process.spawn(renew_session(client));
        }
        sleep(Duration::from_millis(world.rng.random_range(5_000..8_000))).await;
        let took = world.inject_outage(outage).await?;
        holders.drain(..usize::from(outage == Outage::MachineDies));
        sleep(OBSERVATION_PERIOD).await;
        holders.retain(|machine| !world.holds_lock(*machine));
        if holders.is_empty() {
            Ok(took)
        } else {
            Err(format!(
                "the living machines {holders:?} have lost their locks"
            ))
        }
    })
}

impl ClusterRun {
    async fn inject_outage(&mut self, outage: Outage) -> Result<Duration, String> {
        let (leader, _) = leader_status(&self.network).ok_or("there is no leader")?;
        let followers: Vec<u64> = self
            .disks
            .keys()
            .copied()
            .filter(|number| *number != leader)
            .collect();
        let machine = self.agents[0].machine;
        let long = Duration::from_secs(self.rng.random_range(3..60));
        match outage {
            Outage::AgentPauses => self.gossip.pause(machine, SHORT_ABSENCE),
            Outage::AgentCrashes => {
                self.agents[0].stop();
                self.gossip.crash(machine);
                sleep(SHORT_ABSENCE).await;
                self.start_agent(0).await?;
            }
            Outage::MachineDies => {
                self.agents[0].stop();
                self.gossip.crash(machine);
                return within(
                    DEAD_NOTICED_WITHIN,
                    "the dead machine's lock has not ended",
                    || !self.holds_lock(machine),
                )
                .await;
            }
            Outage::LeaderPauses => self.pause(leader, SHORT_ABSENCE),
            Outage::LeaderDies => self.stop(leader, false),
            Outage::LeaderDiesOnSlowDisks => {
                // Slow down one or both followers. With only one slow disk, the fast candidate must adapt to waiting
                // for the slow voter.
                for number in &followers[self.rng.random_range(0..2)..] {
                    self.slow_disk(*number, Duration::from_hours(1));
                }
                self.stop(leader, false);
                return self.time_to_write(SLOW_FAILOVER_LIMIT).await;
            }
            Outage::LeaderHasWrongClock => self.skew_leader_clock(leader).await?,
            Outage::FollowersAreDown => {
                followers.iter().for_each(|number| self.stop(*number, true));
                sleep(long).await;
                for number in followers {
                    self.start(number).await?;
                }
            }
            Outage::SwitchIsDown => {
                let machines = self.gossip.running();
                for (from, to) in machines
                    .iter()
                    .flat_map(|from| machines.iter().map(|to| (*from, *to)))
                {
                    self.network.cut(from, to, Instant::now() + long);
                    self.gossip.cut(from, to, long);
                }
                sleep(long).await;
            }
        }
        self.time_to_write(FAILOVER_LIMIT).await
    }

    async fn skew_leader_clock(&mut self, leader: u64) -> Result<(), String> {
        self.wrong_clock(leader, OBSERVATION_PERIOD);
        let right = SimulatedClock::start(self.begun).wall();
        for (number, server) in self.network.servers() {
            if server.catalog.wall().get().abs_diff(right.get()) > 1_000 {
                return Err(format!("server {number} goes by a wrong clock"));
            }
        }
        let has_successor =
            || leader_status(&self.network).is_some_and(|(number, _)| number != leader);
        within(
            FAILOVER_LIMIT,
            "the leader has not given way",
            has_successor,
        )
        .await
        .map(drop)
    }

    async fn time_to_write(&mut self, limit: Duration) -> Result<Duration, String> {
        let begun = Instant::now();
        let mut client = self.client(CLIENTS_FROM);
        let entry = KvEntry {
            key: "probe".into(),
            ..KvEntry::default()
        };
        while !client.set_key_or_change_server(entry.clone()).await {
            if begun.elapsed() > limit {
                return Err(format!(
                    "a healthy majority has taken no write for {limit:?}"
                ));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(begun.elapsed())
    }

    fn holds_lock(&self, machine: u64) -> bool {
        let name = agent::config(machine).name;
        self.network.servers().iter().all(|(_, server)| {
            server
                .catalog
                .entry(name.as_bytes())
                .is_some_and(|entry| entry.session == name)
        })
    }
}

/// Creates a session and acquires a lock, both named after the client's node. The session is invalidated when the node
/// fails or the TTL expires.
async fn take_lock(client: &mut ClusterClient) -> Result<(), String> {
    let name = agent::config(client.machine).name;
    let session = v1::Session {
        id: name.clone(),
        node: name.clone(),
        node_checks: vec!["serfHealth".into()],
        ttl: weft_proto::duration::format(TTL),
        ttl_millis: TTL.as_secs() * 1_000,
        ..v1::Session::default()
    };
    client
        .write_until_done(
            &Command::SessionCreate(v1::SessionCreate {
                session: Some(session),
            }),
            100,
        )
        .await?;
    let entry = KvEntry {
        key: name.clone().into(),
        session: name,
        ..KvEntry::default()
    };
    let is_taken = client.write_key(KvVerb::Lock, entry).await == Ok(true);
    is_taken
        .then_some(())
        .ok_or_else(|| "a lock was not taken".to_owned())
}

async fn renew_session(mut client: ClusterClient) {
    let renew = Command::SessionRenew(v1::SessionRenew {
        id: agent::config(client.machine).name,
    });
    loop {
        // Like Consul's client, renew after half the TTL, and retry every second after an error.
        let is_renewed = client.write(renew.clone()).await.is_ok();
        sleep(if is_renewed {
            TTL / 2
        } else {
            Duration::from_secs(1)
        })
        .await;
    }
}

async fn within(
    limit: Duration,
    otherwise: &str,
    condition: impl Fn() -> bool,
) -> Result<Duration, String> {
    let begun = Instant::now();
    while !condition() {
        if begun.elapsed() > limit {
            return Err(format!("{otherwise} within {limit:?}"));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(begun.elapsed())
}
