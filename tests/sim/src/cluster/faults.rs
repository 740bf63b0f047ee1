//! Injects faults into a run, one at a time and at random times.
//!
//! Defines the kinds of faults and their durations, and counts how often each occurs.

use std::ops::AddAssign;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rand::RngExt;
use tokio::time::{Instant, sleep};

use super::client::CLIENTS_FROM;
use super::run::{CLIENTS, ClusterRun};

/// Maximum duration of a pause or a partition, in milliseconds.
const FAULT_MILLIS_MAX: u64 = 8_000;

/// Number of injected faults of each kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FaultCounts {
    /// Servers that were killed.
    pub kills: u64,
    /// Servers that lost power, which discards some unsynced writes.
    pub power_cuts: u64,
    /// Servers that were temporarily paused.
    pub pauses: u64,
    /// Temporary network partitions, in one or both directions.
    pub partitions: u64,
    /// Number of servers that were added to or removed from the cluster.
    pub member_changes: u64,
    /// Agents that crashed.
    pub agent_crashes: u64,
    /// Disks that were temporarily slowed down.
    pub slow_disks: u64,
    /// Wall clocks that were temporarily skewed.
    pub wrong_clocks: u64,
}

impl FaultCounts {
    /// Returns the total number of faults.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.kills
            + self.power_cuts
            + self.pauses
            + self.partitions
            + self.member_changes
            + self.agent_crashes
            + self.slow_disks
            + self.wrong_clocks
    }
}

impl AddAssign for FaultCounts {
    fn add_assign(&mut self, other: Self) {
        self.kills += other.kills;
        self.power_cuts += other.power_cuts;
        self.pauses += other.pauses;
        self.partitions += other.partitions;
        self.member_changes += other.member_changes;
        self.agent_crashes += other.agent_crashes;
        self.slow_disks += other.slow_disks;
        self.wrong_clocks += other.wrong_clocks;
    }
}

impl ClusterRun {
    /// Injects a random fault. If the chosen server is down, restarts it instead.
    pub(super) async fn fault(&mut self) -> Result<(), String> {
        if self.rng.random_bool(0.3) {
            return self.change_agent().await;
        }
        let number = self.network.random_server(&mut self.rng);
        if self.network.server(number).is_none() {
            return self.start(number).await;
        }
        let time = self.fault_time();
        match self.rng.random_range(0..12) {
            0..2 => self.stop(number, false),
            2..4 => self.stop(number, true),
            4..6 => self.pause(number, time),
            6 => self.slow_disk(number, time),
            7 => self.wrong_clock(number, time),
            _ => self.cut_links(number),
        }
        Ok(())
    }

    /// Starts, stops, partitions or reconfigures a random agent.
    async fn change_agent(&mut self) -> Result<(), String> {
        let number = self.rng.random_range(0..self.agents.len());
        let agent = &mut self.agents[number];
        if !agent.is_running() {
            return self.start_agent(number).await;
        }
        match self.rng.random_range(0..6) {
            0 => {
                agent.stop();
                self.gossip.crash(agent.machine);
                self.report.faults.agent_crashes += 1;
            }
            1 => {
                let machine = agent.machine;
                self.cut_links(machine);
            }
            _ => agent.change_services(&mut self.rng).await?,
        }
        Ok(())
    }

    fn fault_time(&mut self) -> Duration {
        Duration::from_millis(self.rng.random_range(50..FAULT_MILLIS_MAX))
    }

    pub(super) fn stop(&mut self, number: u64, loses_power: bool) {
        let Some(server) = self.network.disconnect(number, loses_power) else {
            return;
        };
        server.process.kill();
        self.gossip.crash(number);
        if loses_power {
            let seed = self.rng.random();
            if let Some(disk) = self.disks.get_mut(&number) {
                disk.log = disk.log.after_power_cut(seed);
            }
            self.report.faults.power_cuts += 1;
        } else {
            self.report.faults.kills += 1;
        }
        self.network
            .record("stop", &[number, u64::from(loses_power)]);
    }

    pub(super) fn slow_disk(&mut self, number: u64, time: Duration) {
        let delay = self.disks[&number].sync_delay.clone();
        delay.store(self.rng.random_range(100..=600), Ordering::Relaxed);
        self.after(time, move || delay.store(0, Ordering::Relaxed));
        self.report.faults.slow_disks += 1;
    }

    /// Skews a server's wall clock by between two minutes and 16 years, in either direction.
    pub(super) fn wrong_clock(&mut self, number: u64, time: Duration) {
        let error = self.disks[&number].clock_error.clone();
        let millis = 120_000_i64 << self.rng.random_range(0..23);
        error.store(
            if self.rng.random() { millis } else { -millis },
            Ordering::Relaxed,
        );
        self.after(time, move || error.store(0, Ordering::Relaxed));
        self.report.faults.wrong_clocks += 1;
    }

    fn after(&mut self, time: Duration, end: impl FnOnce() + Send + 'static) {
        self.scheduler.process(self.rng.random()).spawn(async move {
            sleep(time).await;
            end();
        });
    }

    pub(super) fn pause(&mut self, number: u64, time: Duration) {
        let Some(server) = self.network.server(number) else {
            return;
        };
        server.process.pause();
        self.gossip.pause(number, time);
        self.after(time, move || server.process.resume());
        self.report.faults.pauses += 1;
        self.network.record("pause", &[number]);
    }

    /// Partitions a machine from all other machines or from one random server, in one or both directions.
    fn cut_links(&mut self, number: u64) {
        let time = self.fault_time();
        let until = Instant::now() + time;
        let direction = self.rng.random_range(0..3);
        let clients = CLIENTS_FROM..CLIENTS_FROM + CLIENTS;
        let only = self.rng.random_bool(0.3);
        let only = only.then(|| self.network.random_server(&mut self.rng));
        let machines = self.disks.keys().copied().chain(clients);
        let machines = machines.chain(self.agents.iter().map(|agent| agent.machine));
        for other in machines {
            if other == number || only.is_some_and(|only| only != other) {
                continue;
            }
            if direction != 0 {
                self.network.cut(number, other, until);
                self.gossip.cut(number, other, time);
            }
            if direction != 1 {
                self.network.cut(other, number, until);
                self.gossip.cut(other, number, time);
            }
        }
        self.report.faults.partitions += 1;
    }
}
