//! A simulated client that sends writes to the leader and reads to any server.
//!
//! Tracks the presumed leader and classifies failed writes as rejected or unknown. Requests are not retried implicitly.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;
use weft_catalog::CatalogState;
use weft_chaos::history::UNMET_CONDITIONS;
use weft_proto::v1;
use weft_proto::v1::outcome;
use weft_proto::v1::stamped::Command;
use weft_proto::v1::{KvCommand, KvEntry, KvVerb};
use weft_raft::ProposeError;

use super::network::{CallFailure, SimulatedNetwork};
use super::server::{SimulatedServer, number_of};

/// Machine number of the first client. Servers have lower numbers.
pub(super) const CLIENTS_FROM: u64 = 1_000;
/// Timeout for a reply from a server.
const REPLY_LIMIT: Duration = Duration::from_secs(2);
/// Maximum pause in the middle of a lease read, in microseconds. Simulates preemption by the operating system.
const PREEMPTION_MICROS: u64 = 300_000;

/// The reason that a write returned no result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum UnansweredWrite {
    /// The write had no effect and never will.
    Refused,
    /// The write may take effect at any later time.
    Unknown,
}

pub(super) struct ClusterClient {
    pub(super) network: SimulatedNetwork,
    /// Number of the client's machine.
    pub(super) machine: u64,
    pub(super) rng: StdRng,
    /// The server to which writes are sent.
    leader: u64,
}

impl ClusterClient {
    /// Creates a client on the given machine.
    pub(super) fn new(network: SimulatedNetwork, machine: u64, seed: u64) -> Self {
        Self {
            network,
            machine,
            rng: StdRng::seed_from_u64(seed),
            leader: 0,
        }
    }

    /// Creates another client on the same machine, for sending a concurrent request.
    pub(super) fn fork(&mut self) -> Self {
        let network = self.network.clone();
        let seed = self.rng.random();
        Self {
            leader: self.leader,
            ..Self::new(network, self.machine, seed)
        }
    }

    /// Sends a command to the leader and returns the catalog's result, which may be a rejection.
    ///
    /// Returns [`UnansweredWrite`] if there is no result.
    pub(super) async fn write(
        &mut self,
        command: Command,
    ) -> Result<outcome::Result, UnansweredWrite> {
        let written = self.network.call(
            self.machine,
            self.leader,
            REPLY_LIMIT,
            |server| async move { server.catalog.propose(&server.raft, command).await },
        );
        let failure = match written.await {
            Ok(Ok(v1::Outcome {
                result: Some(result),
                ..
            })) => return Ok(result),
            Ok(Err(ProposeError::NotLeader {
                leader: Some(leader),
            })) => {
                self.leader = number_of(&leader).unwrap_or_default();
                return Err(UnansweredWrite::Refused);
            }
            Ok(Ok(_) | Err(ProposeError::Unknown(_))) | Err(CallFailure::NoReply) => {
                UnansweredWrite::Unknown
            }
            Ok(Err(_)) | Err(CallFailure::Refused) => UnansweredWrite::Refused,
        };
        self.leader = self.network.random_server(&mut self.rng);
        Err(failure)
    }

    /// Retries [`Self::write`] until it returns a result, up to `attempts` times. Earlier attempts may also have taken
    /// effect.
    pub(super) async fn write_until_done(
        &mut self,
        command: &Command,
        attempts: usize,
    ) -> Result<(), String> {
        for _ in 0..attempts {
            if self.write(command.clone()).await.is_ok() {
                return Ok(());
            }
            sleep(Duration::from_millis(self.rng.random_range(10..200))).await;
        }
        Err(format!("no result after {attempts} attempts: {command:?}"))
    }

    /// Writes to a key, and returns whether the condition of the verb was met.
    pub(super) async fn write_key(
        &mut self,
        verb: KvVerb,
        entry: KvEntry,
    ) -> Result<bool, UnansweredWrite> {
        self.write_key_with_ttl(verb, entry, Duration::ZERO).await
    }

    /// Like [`Self::write_key`], but with a TTL unless `ttl` is zero.
    pub(super) async fn write_key_with_ttl(
        &mut self,
        verb: KvVerb,
        entry: KvEntry,
        ttl: Duration,
    ) -> Result<bool, UnansweredWrite> {
        let command = KvCommand {
            verb: verb.into(),
            ttl_millis: u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX),
            entry: Some(entry),
            ..KvCommand::default()
        };
        match self.write(Command::Kv(command)).await? {
            outcome::Result::Applied(is_met) => Ok(is_met),
            outcome::Result::Refusal(refusal)
                if UNMET_CONDITIONS.contains(&refusal.reason.as_str()) =>
            {
                Ok(false)
            }
            _ => Err(UnansweredWrite::Refused),
        }
    }

    /// Sets a key. If the server does not reply, switches to another server for the next write, as an agent would.
    pub(super) async fn set_key_or_change_server(&mut self, entry: KvEntry) -> bool {
        let tried = self.leader;
        let result = self.write_key(KvVerb::Set, entry).await;
        if result == Err(UnansweredWrite::Unknown) {
            let other = self.network.other_server(tried, &mut self.rng);
            self.leader = other.unwrap_or(tried);
        }
        result.is_ok()
    }

    /// Reads the catalog state from a random server, including every write that completed before this call. Returns
    /// `None` if the read fails.
    pub(super) async fn read_state(&mut self) -> Option<Arc<CatalogState>> {
        let to = self.network.random_server(&mut self.rng);
        let found = self
            .network
            .call(self.machine, to, REPLY_LIMIT, |server| async move {
                server.reads.barrier(REPLY_LIMIT).await.ok()?;
                Some(server.catalog.state())
            });
        found.await.ok().flatten()
    }

    /// Reads the catalog state of a random server, which may be outdated. Returns `None` if the read fails.
    pub(super) async fn read_stale_state(&mut self) -> Option<Arc<CatalogState>> {
        let to = self.network.random_server(&mut self.rng);
        let found = self
            .network
            .call(self.machine, to, REPLY_LIMIT, |server| async move {
                server.catalog.state()
            });
        found.await.ok()
    }

    /// Performs a linearizable read of a key, either on a random server or as a lease read on the leader. Returns
    /// `None` if the read fails.
    pub(super) async fn read_key(&mut self, key: Bytes) -> Option<Option<Arc<KvEntry>>> {
        let by_lease = self.rng.random_bool(0.3);
        let to = if by_lease {
            self.leader
        } else {
            self.network.random_server(&mut self.rng)
        };
        let mut pause = || {
            let is_long = self.rng.random_bool(0.1);
            let micros = self.rng.random_range(0..PREEMPTION_MICROS);
            Duration::from_micros(if is_long { micros } else { 0 })
        };
        let pause_before = pause();
        let pause_after = pause();
        let found = self
            .network
            .call(self.machine, to, REPLY_LIMIT, move |server| async move {
                if by_lease {
                    read_by_lease(&server, &key, pause_before, pause_after).await
                } else {
                    server.reads.barrier(REPLY_LIMIT).await.ok()?;
                    Some(server.catalog.entry(&key))
                }
            });
        found.await.ok().flatten()
    }
}

/// Reads from the leader under its lease, without contacting the followers.
async fn read_by_lease(
    server: &SimulatedServer,
    key: &[u8],
    pause_before: Duration,
    pause_after: Duration,
) -> Option<Option<Arc<KvEntry>>> {
    let term = server.reads.begin_lease_read()?;
    sleep(pause_before).await;
    let entry = server.catalog.entry(key);
    sleep(pause_after).await;
    server.reads.end_lease_read(term).then_some(entry)
}
