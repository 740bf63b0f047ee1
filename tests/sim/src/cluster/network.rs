//! The network between simulated servers and their clients.
//!
//! Delivers requests and replies, and tracks which servers are running and which machines have lost power. Payloads are
//! opaque and are only added to a trace hash.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::hash::{DefaultHasher, Hasher as _};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom as _;
use tokio::time::{Instant, sleep_until, timeout};
use weft_raft::simulation::SimulatedProcess;
use weft_raft::{Peer, RaftDialer, RaftStream};

use super::links::MachineLinks;
use super::server::{SimulatedServer, number_of};
use super::stream::SimulatedStream;

/// Value of `ECONNREFUSED` on Linux.
const CONNECTION_REFUSED: i32 = 111;

/// The reason that a request received no reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CallFailure {
    /// The server is not running and did not receive the request.
    Refused,
    /// The request timed out, but may still reach the server.
    NoReply,
}

/// Handle to a simulation's network. Clones share the same network.
#[derive(Clone)]
pub(super) struct SimulatedNetwork {
    state: Arc<Mutex<NetworkState>>,
    /// The process that runs the tasks for in-flight requests.
    carrier: SimulatedProcess,
}

struct NetworkState {
    links: MachineLinks,
    trace: DefaultHasher,
    /// The running servers.
    servers: BTreeMap<u64, SimulatedServer>,
    /// The servers that clients can choose from, whether running or not.
    known: Vec<u64>,
    /// Machines that have lost power. Their connections are dropped without notifying the peer.
    without_power: BTreeSet<u64>,
}

impl SimulatedNetwork {
    pub(super) fn new(seed: u64, carrier: SimulatedProcess) -> Self {
        let state = NetworkState {
            links: MachineLinks::new(seed),
            trace: DefaultHasher::new(),
            servers: BTreeMap::new(),
            known: Vec::new(),
            without_power: BTreeSet::new(),
        };
        Self {
            state: Arc::new(Mutex::new(state)),
            carrier,
        }
    }

    /// Makes a server reachable.
    pub(super) fn connect(&self, number: u64, server: SimulatedServer) {
        let mut state = self.state.lock();
        state.without_power.remove(&number);
        state.servers.insert(number, server);
    }

    /// Removes a server if it is running. If `loses_power` is set, its peers are not notified.
    pub(super) fn disconnect(&self, number: u64, loses_power: bool) -> Option<SimulatedServer> {
        let mut state = self.state.lock();
        let server = state.servers.remove(&number)?;
        if loses_power {
            state.without_power.insert(number);
        }
        Some(server)
    }

    pub(super) fn server(&self, number: u64) -> Option<SimulatedServer> {
        self.state.lock().servers.get(&number).cloned()
    }

    pub(super) fn servers(&self) -> Vec<(u64, SimulatedServer)> {
        let state = self.state.lock();
        let servers = state.servers.iter();
        servers
            .map(|(number, server)| (*number, server.clone()))
            .collect()
    }

    /// Sets the servers that clients can choose from.
    pub(super) fn set_known(&self, known: Vec<u64>) {
        self.state.lock().known = known;
    }

    /// Returns a random known server.
    pub(super) fn random_server(&self, rng: &mut StdRng) -> u64 {
        let state = self.state.lock();
        state.known.iter().copied().choose(rng).unwrap_or_default()
    }

    /// Returns a random known server other than `number`, if any.
    pub(super) fn other_server(&self, number: u64, rng: &mut StdRng) -> Option<u64> {
        let state = self.state.lock();
        let others = state.known.iter().filter(|known| **known != number);
        others.copied().choose(rng)
    }

    /// Drops all servers, which breaks the reference cycle between the servers and the network.
    pub(super) fn close(&self) {
        let servers = std::mem::take(&mut self.state.lock().servers);
        drop(servers);
    }

    /// Adds an event to the trace.
    pub(super) fn record(&self, event: &str, numbers: &[u64]) {
        let mut state = self.state.lock();
        state.trace.write(event.as_bytes());
        for number in numbers {
            state.trace.write_u64(*number);
        }
    }

    /// Returns the hash of all recorded events and messages.
    pub(super) fn trace(&self) -> u64 {
        self.state.lock().trace.finish()
    }

    /// Drops all traffic from one machine to another until `until`.
    pub(super) fn cut(&self, from: u64, to: u64, until: Instant) {
        self.state.lock().links.cut(from, to, until);
        self.record("cut", &[from, to]);
    }

    pub(super) fn is_cut(&self, from: u64, to: u64) -> bool {
        self.state.lock().links.is_cut(from, to, Instant::now())
    }

    pub(super) fn has_power(&self, number: u64) -> bool {
        !self.state.lock().without_power.contains(&number)
    }

    /// Adds `data` to the trace and returns its arrival time.
    pub(super) fn send(&self, from: u64, to: u64, data: &[u8]) -> Instant {
        self.record("data", &[from, to, data.len() as u64]);
        let mut state = self.state.lock();
        state.trace.write(data);
        state.links.arrival(from, to)
    }

    /// Returns the time at which the peer observes a connection close that happens now.
    pub(super) fn end_arrival(&self, from: u64, to: u64) -> Instant {
        self.state.lock().links.end_arrival(from, to)
    }

    /// Sleeps for the transit time of a message that is sent now.
    async fn transfer(&self, from: u64, to: u64) {
        let arrival = self.state.lock().links.arrival(from, to);
        sleep_until(arrival).await;
    }

    /// Simulates an RPC from machine `from` that runs `work` on server `to`. Waits up to `limit` for the reply.
    pub(super) async fn call<T, F>(
        &self,
        from: u64,
        to: u64,
        limit: Duration,
        work: impl FnOnce(SimulatedServer) -> F + Send + 'static,
    ) -> Result<T, CallFailure>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let network = self.clone();
        // Spawn a separate task, so that the request is delivered even if the sender stops waiting for the reply.
        let called = self.carrier.spawn(async move {
            network.transfer(from, to).await;
            let server = network.server(to).ok_or(CallFailure::Refused)?;
            let process = server.process.clone();
            let reply = process.spawn(work(server)).await;
            let reply = reply.map_err(|_| CallFailure::NoReply)?;
            network.transfer(to, from).await;
            Ok::<_, CallFailure>(reply)
        });
        match timeout(limit, called).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) | Err(_) => Err(CallFailure::NoReply),
        }
    }
}

/// Opens connections between servers.
pub(super) struct SimulatedDialer {
    from: u64,
    network: SimulatedNetwork,
}

impl SimulatedDialer {
    pub(super) fn new(from: u64, network: SimulatedNetwork) -> Self {
        Self { from, network }
    }
}

impl RaftDialer for SimulatedDialer {
    fn dial(
        &self,
        peer: &Peer,
    ) -> Pin<Box<dyn Future<Output = io::Result<Box<dyn RaftStream>>> + Send>> {
        let network = self.network.clone();
        let from = self.from;
        let to = number_of(peer);
        Box::pin(async move {
            let to = to.ok_or(io::ErrorKind::AddrNotAvailable)?;
            network.transfer(from, to).await;
            if !network.has_power(to) {
                return std::future::pending().await;
            }
            let server = network.server(to);
            network.transfer(to, from).await;
            let Some(server) = server else {
                return Err(io::Error::from_raw_os_error(CONNECTION_REFUSED));
            };
            let (near, far) = SimulatedStream::pair(&network, from, to);
            let raft = server.raft.clone();
            server
                .process
                .spawn(async move { raft.serve(Box::new(far)) });
            Ok(Box::new(near) as Box<dyn RaftStream>)
        })
    }
}
