//! Injects faults, one at a time.
//!
//! Defines how each kind of fault affects servers and links, how long it lasts, and how it is healed.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use clap::ValueEnum;
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rustix::process::Signal;
use weft_proto::clock::Clock as _;

use crate::cluster::ChaosCluster;
use crate::delay::{self, LinkDelay};
use crate::network::{ChaosNetwork, LinkFault, LinkFaults, faketime_library};

const FAULT_MIN: Duration = Duration::from_millis(300);
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// Packet delays to choose from, ranging from less than a heartbeat interval to several election timeouts.
const DELAYS_MS: [u32; 4] = [10, 50, 200, 1_000];
const FLAP_LENGTH: Duration = Duration::from_secs(10);
/// Half of a flapping link's period.
const FLAP_PAUSE: Duration = Duration::from_millis(200);
const FLAP_ELECTIONS_MAX: u64 = 1;
const FLAP_RECOVERY_MAX: Duration = Duration::from_secs(3);

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum FaultKind {
    /// A server is killed and restarted.
    Kill,
    /// All servers are killed at once and restarted.
    KillAll,
    /// A server, mostly the leader, is stopped (SIGSTOP) and continues after up to a minute.
    Pause,
    /// A minority of the servers is cut off from the others.
    Partition,
    /// Two servers cannot reach each other; the others reach both.
    Bridge,
    /// A server receives nothing from the others, but they receive its packets; or the reverse.
    OneWay,
    /// A server and the others lose 10 to 40 % of their packets.
    Loss,
    /// The packets of a server, or of all, arrive later, by 5 ms to 1.5 s, in one direction or both.
    Delay,
    /// For ten seconds, a server is cut off and connected again every 200 ms. Writes must continue within 3 seconds, after
    /// at most one election.
    Flap,
    /// A server runs with a clock that is an hour ahead or behind.
    Skew,
}

/// Maximum fault durations. A flapping link always lasts ten seconds.
#[derive(Clone, Copy, Debug)]
pub struct FaultLengths {
    pub pause: Duration,
    pub other: Duration,
}

/// Description of an injected fault and its observed effect.
pub(crate) struct FaultEffect {
    /// The affected servers, starting with the primary target.
    pub(crate) servers: Vec<u8>,
    pub(crate) details: String,
    /// Description of a guarantee that the cluster violated during the fault.
    pub(crate) violation: Option<String>,
}

impl FaultKind {
    /// Returns the missing prerequisite if this host cannot inject this kind of fault. Must be called inside a private
    /// network namespace.
    #[must_use]
    pub fn missing(self) -> Option<&'static str> {
        match self {
            Self::Delay if !delay::is_available() => Some(
                "the kernel's netem, or the packages vde-switch and vde-wirefilter and access to /dev/net/tun",
            ),
            Self::Skew if faketime_library().is_none() => Some("the package libfaketime"),
            _ => None,
        }
    }
}

impl FaultLengths {
    fn choose(self, kind: FaultKind, rng: &mut StdRng) -> Duration {
        match kind {
            FaultKind::Flap => FLAP_LENGTH,
            // Favor short pauses. With a maximum of 60 s, half of the pauses are under 3 s and one in eleven is over 30
            // s.
            FaultKind::Pause => {
                let ratio = self.pause.as_secs_f64() / PAUSE_MIN.as_secs_f64();
                PAUSE_MIN.mul_f64(ratio.max(1.0).powf(rng.random::<f64>().powi(2)))
            }
            _ => rng.random_range(FAULT_MIN..=self.other.max(FAULT_MIN)),
        }
    }
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.to_possible_value();
        f.pad(value.as_ref().map_or("skipped", |value| value.get_name()))
    }
}

/// Injects a fault, waits for a random duration, and heals the fault.
pub(crate) fn inject(
    kind: FaultKind,
    cluster: &mut ChaosCluster<'_>,
    network: &mut ChaosNetwork,
    lengths: FaultLengths,
    rng: &mut StdRng,
) -> Result<FaultEffect> {
    let length = lengths.choose(kind, rng);
    let affected = choose_servers(kind, cluster, rng);
    let first = *affected.first().context("a cluster has servers")?;
    let mut effect = FaultEffect {
        servers: affected.clone(),
        details: String::new(),
        violation: None,
    };
    match kind {
        FaultKind::Kill | FaultKind::KillAll => {
            for server in &affected {
                cluster.kill(*server);
            }
            std::thread::sleep(length);
            for server in &affected {
                cluster.launch(*server, None)?;
            }
        }
        FaultKind::Pause => {
            cluster.signal(first, Signal::STOP)?;
            std::thread::sleep(length);
            cluster.signal(first, Signal::CONT)?;
            effect.details = format!("{length:.1?}");
        }
        FaultKind::Partition | FaultKind::Bridge | FaultKind::OneWay | FaultKind::Loss => {
            network.set_faults(&link_faults(kind, cluster, &affected, rng))?;
            std::thread::sleep(length);
            network.set_faults(&LinkFaults::new())?;
        }
        FaultKind::Delay => {
            let delay = choose_delay(rng);
            network.delay(&affected, delay, cluster.clock)?;
            std::thread::sleep(length);
            network.end_delays()?;
            let inward = delay.inward_ms;
            let outward = delay.outward_ms;
            effect.details = format!("{inward} ms in, {outward} ms out");
        }
        FaultKind::Flap => flap(first, cluster, network, length, &mut effect)?,
        FaultKind::Skew => {
            let library = faketime_library().context("libfaketime is missing")?;
            let shift = if rng.random_bool(0.5) {
                "+3600"
            } else {
                "-3600"
            };
            restart(cluster, first, Some((library.as_path(), shift)))?;
            std::thread::sleep(length);
            restart(cluster, first, None)?;
        }
    }
    Ok(effect)
}

fn choose_delay(rng: &mut StdRng) -> LinkDelay {
    let ms = *DELAYS_MS.choose(rng).unwrap_or(&DELAYS_MS[0]);
    let (inward_ms, outward_ms) = *[(ms, ms), (ms, 0), (0, ms)]
        .choose(rng)
        .unwrap_or(&(ms, ms));
    LinkDelay {
        inward_ms,
        outward_ms,
    }
}

/// Repeatedly disconnects and reconnects a server for `length`, and measures the resulting elections and recovery time.
fn flap(
    server: u8,
    cluster: &ChaosCluster<'_>,
    network: &ChaosNetwork,
    length: Duration,
    effect: &mut FaultEffect,
) -> Result<()> {
    // Wait for the cluster to recover first, so that elections caused by an earlier fault are not counted.
    cluster.time_to_write();
    let clock = cluster.clock;
    let first_term = cluster.term();
    let end = clock.monotonic() + length;
    while clock.monotonic() < end {
        for is_connected in [false, true] {
            network.set_connected(server, is_connected)?;
            std::thread::sleep(FLAP_PAUSE);
        }
    }
    let elections = cluster.term().saturating_sub(first_term);
    let recovery = cluster.time_to_write();
    effect.details = format!("{elections} elections, writes after {recovery:.1?}");
    if elections > FLAP_ELECTIONS_MAX || recovery > FLAP_RECOVERY_MAX {
        effect.violation = Some(format!(
            "the link of server {server} was unstable for {length:?}: {}; there may be {FLAP_ELECTIONS_MAX} election, \
             and writes must continue within {FLAP_RECOVERY_MAX:?}",
            effect.details
        ));
    }
    Ok(())
}

fn restart(
    cluster: &mut ChaosCluster<'_>,
    server: u8,
    faketime: Option<(&Path, &str)>,
) -> Result<()> {
    cluster.kill(server);
    cluster.launch(server, faketime)
}

/// Chooses the servers that a fault affects. The leader is the most important target, so it is picked explicitly for
/// 80% of pauses and 50% of other faults.
fn choose_servers(kind: FaultKind, cluster: &ChaosCluster<'_>, rng: &mut StdRng) -> Vec<u8> {
    let mut servers = cluster.names();
    servers.shuffle(rng);
    let leaders_share = match kind {
        FaultKind::Pause => 0.8,
        _ => 0.5,
    };
    let leader = if rng.random_bool(leaders_share) {
        cluster.leader()
    } else {
        None
    };
    // Move the leader to the front. The sort is stable, so the other servers remain shuffled.
    servers.sort_by_key(|server| Some(*server) != leader);
    let minority = (servers.len() - 1) / 2;
    let count = match kind {
        FaultKind::KillAll => servers.len(),
        FaultKind::Delay if rng.random_ratio(1, 3) => servers.len(),
        FaultKind::Bridge => 2,
        FaultKind::Partition => rng.random_range(1..=minority.max(1)),
        _ => 1,
    };
    servers.truncate(count);
    servers
}

fn link_faults(
    kind: FaultKind,
    cluster: &ChaosCluster<'_>,
    affected: &[u8],
    rng: &mut StdRng,
) -> LinkFaults {
    let fault = match kind {
        FaultKind::Loss => LinkFault::Loss(*[10, 20, 40].choose(rng).unwrap_or(&20)),
        _ => LinkFault::Cut,
    };
    let (inward, outward) = match kind {
        FaultKind::OneWay => {
            let inward = rng.random_bool(0.5);
            (inward, !inward)
        }
        _ => (true, true),
    };
    let (own, others): (Vec<_>, Vec<_>) = match (kind, affected) {
        (FaultKind::Bridge, [one, other]) => (vec![*one], vec![*other]),
        _ => cluster
            .names()
            .into_iter()
            .partition(|server| affected.contains(server)),
    };
    let mut faults = LinkFaults::new();
    for server in &own {
        for other in &others {
            if inward {
                faults.insert((*other, *server), fault);
            }
            if outward {
                faults.insert((*server, *other), fault);
            }
        }
    }
    faults
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;

    use super::*;

    #[test]
    fn pause_durations_are_bounded_and_mostly_short() {
        let lengths = FaultLengths {
            pause: Duration::from_secs(60),
            other: Duration::from_secs(5),
        };
        let mut rng = StdRng::seed_from_u64(1);
        let mut pauses: Vec<_> = (0..1_000)
            .map(|_| lengths.choose(FaultKind::Pause, &mut rng))
            .collect();
        pauses.sort();
        assert!(PAUSE_MIN <= pauses[0] && pauses[999] <= lengths.pause);
        assert!(pauses[500] < Duration::from_secs(4));
        assert!(pauses[960] > Duration::from_secs(30));
    }
}
