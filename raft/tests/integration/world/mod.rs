//! Test harness for an in-process cluster, with an in-memory network that can be partitioned and logs in memory or on
//! disk.
#![allow(
    dead_code,
    unreachable_pub,
    reason = "each test file uses its own part"
)]

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, duplex, split};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};
use uuid::Uuid;
use weft_proto::clock::SystemClock;
use weft_raft::log::{LogStore, MemoryLog, WalOptions, WriteAheadLog};
use weft_raft::{
    CommittedEntry, FatalError, FrozenState, Peer, RaftDialer, RaftId, RaftNode, RaftNodeConfig,
    RaftNodeStatus, RaftStartError, RaftStream, StateMachine,
};

/// Timeout for waits in tests. It is long enough that only a failing test reaches it, even on a loaded machine.
pub const TIME_LIMIT: Duration = Duration::from_secs(30);

pub fn id(n: usize) -> RaftId {
    RaftId(Uuid::from_u128(0xa000 + n as u128))
}

/// The applied entry bodies by log index. Must be identical on all replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Journal(pub BTreeMap<u64, Bytes>);

/// State machine that records the applied bodies and replies with the total number of applied entries.
pub struct Recorder(pub Arc<Mutex<Journal>>);

struct Frozen(Journal);

impl StateMachine for Recorder {
    fn apply(&mut self, batch: &[CommittedEntry]) -> Result<Vec<Bytes>, FatalError> {
        let mut journal = self.0.lock();
        let mut replies = Vec::new();
        for entry in batch {
            if entry.body == "poison" {
                return Err(FatalError("poisoned".into()));
            }
            if let Some((last, _)) = journal.0.last_key_value() {
                assert!(entry.index > *last, "applied {} after {last}", entry.index);
            }
            journal.0.insert(entry.index, entry.body.clone());
            replies.push(Bytes::from(journal.0.len().to_string()));
        }
        Ok(replies)
    }

    fn freeze(&mut self) -> Box<dyn FrozenState> {
        Box::new(Frozen(self.0.lock().clone()))
    }

    fn restore(&mut self, from: &mut dyn Read) -> Result<(), FatalError> {
        let mut text = String::new();
        from.read_to_string(&mut text)
            .map_err(|cause| FatalError(cause.to_string()))?;
        let mut journal = Journal::default();
        for line in text.lines() {
            let (index, body) = line
                .split_once(' ')
                .ok_or_else(|| FatalError("malformed".into()))?;
            let index = index.parse().map_err(|_| FatalError("malformed".into()))?;
            journal.0.insert(index, Bytes::from(body.to_owned()));
        }
        *self.0.lock() = journal;
        Ok(())
    }
}

impl FrozenState for Frozen {
    fn write(self: Box<Self>, to: &mut dyn Write) -> io::Result<()> {
        for (index, body) in self.0.0 {
            writeln!(to, "{index} {}", String::from_utf8_lossy(&body))?;
        }
        Ok(())
    }
}

/// In-memory network. Tracks the listening servers by address and the pairs of servers that are partitioned.
#[derive(Default)]
struct Net {
    listeners: Mutex<BTreeMap<String, (RaftId, RaftNode)>>,
    cut: watch::Sender<BTreeSet<(RaftId, RaftId)>>,
    /// One-way network latency.
    delay: Mutex<Duration>,
}

impl Net {
    /// Forwards bytes until a side closes.
    async fn copy(&self, mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) {
        let (send, mut sent) = mpsc::unbounded_channel();
        let read = async move {
            let mut buffer = vec![0; 64 * 1024];
            while let Ok(count @ 1..) = from.read(&mut buffer).await {
                let arrives = Instant::now() + *self.delay.lock();
                send.send((arrives, buffer[..count].to_vec())).ok();
            }
        };
        let write = async move {
            while let Some((arrives, bytes)) = sent.recv().await {
                sleep_until(arrives).await;
                if to.write_all(&bytes).await.is_err() {
                    return;
                }
            }
            to.shutdown().await.ok();
        };
        tokio::join!(read, write);
    }
}

struct NetDialer {
    from: RaftId,
    net: Arc<Net>,
}

impl RaftDialer for NetDialer {
    fn dial(&self, peer: &Peer) -> BoxFuture<'static, io::Result<Box<dyn RaftStream>>> {
        let net = self.net.clone();
        let from = self.from;
        let address = peer.address.clone();
        async move {
            let found = net.listeners.lock().get(&address).cloned();
            let (to, node) =
                found.ok_or_else(|| io::Error::from(io::ErrorKind::ConnectionRefused))?;
            let pair = (from.min(to), from.max(to));
            if net.cut.borrow().contains(&pair) {
                // Simulate a black hole by never completing the connection.
                std::future::pending::<()>().await;
            }
            let (near, near_end) = duplex(64 * 1024);
            let (far, far_end) = duplex(64 * 1024);
            let mut cut = net.cut.subscribe();
            tokio::spawn(async move {
                let (from_near, to_near) = split(near_end);
                let (from_far, to_far) = split(far_end);
                let copied =
                    futures::future::join(net.copy(from_near, to_far), net.copy(from_far, to_near));
                let was_cut = tokio::select! {
                    _ = copied => false,
                    _ = cut.wait_for(|cut| cut.contains(&pair)) => true,
                };
                if was_cut {
                    // Keep the connection open but silent during the partition. Close it once the partition heals, as a
                    // real connection would be reset.
                    cut.wait_for(|cut| !cut.contains(&pair)).await.ok();
                }
            });
            node.serve(Box::new(far));
            Ok(Box::new(near) as Box<dyn RaftStream>)
        }
        .boxed()
    }
}

pub struct Options {
    pub on_disk: bool,
    pub tune: fn(&mut RaftNodeConfig),
}

impl Default for Options {
    fn default() -> Self {
        Self {
            on_disk: false,
            tune: |_| {},
        }
    }
}

struct Server {
    dir: PathBuf,
    address: String,
    journal: Arc<Mutex<Journal>>,
    node: Option<RaftNode>,
    memory: Arc<MemoryLog>,
}

pub struct World {
    options: Options,
    net: Arc<Net>,
    root: tempfile::TempDir,
    servers: Vec<Server>,
}

impl World {
    /// Starts `count` servers without bootstrapping a cluster.
    pub fn new(count: usize, options: Options) -> Self {
        let root = tempfile::tempdir().unwrap();
        let mut world = Self {
            options,
            net: Arc::default(),
            root,
            servers: Vec::new(),
        };
        for _ in 0..count {
            world.add();
        }
        world
    }

    /// Starts a cluster of `count` voters and waits for a leader.
    pub async fn cluster(count: usize, options: Options) -> Self {
        let world = Self::new(count, options);
        let peers = (0..count).map(|n| world.peer(n)).collect();
        world.node(0).bootstrap(peers).await.unwrap();
        world.leader().await;
        world
    }

    /// Starts an additional server and returns its index.
    pub fn add(&mut self) -> usize {
        let n = self.servers.len();
        self.servers.push(Server {
            dir: self.root.path().join(n.to_string()),
            address: format!("10.0.0.{n}:8300"),
            journal: Arc::default(),
            node: None,
            memory: Arc::new(MemoryLog::new()),
        });
        self.start(n).unwrap();
        n
    }

    pub fn peer(&self, n: usize) -> Peer {
        Peer {
            id: id(n),
            name: format!("server-{n}"),
            address: self.servers[n].address.clone(),
            public_key: Bytes::from_static(b"key"),
        }
    }

    pub fn node(&self, n: usize) -> &RaftNode {
        self.servers[n]
            .node
            .as_ref()
            .expect("this server is running")
    }

    pub fn dir(&self, n: usize) -> PathBuf {
        self.servers[n].dir.clone()
    }

    pub fn journal(&self, n: usize) -> Journal {
        self.servers[n].journal.lock().clone()
    }

    pub fn start(&mut self, n: usize) -> Result<(), RaftStartError> {
        let mut config = RaftNodeConfig::new(id(n), "dc1");
        (self.options.tune)(&mut config);
        let server = &mut self.servers[n];
        let mut snapshots = None;
        let store: Arc<dyn LogStore> = if self.options.on_disk {
            snapshots = Some(server.dir.join("snapshots"));
            let wal = server.dir.join("wal");
            std::fs::create_dir_all(&wal).unwrap();
            let options = WalOptions {
                segment_bytes: 1024 * 1024,
                ..WalOptions::default()
            };
            Arc::new(WriteAheadLog::open_dir(&wal, options).unwrap())
        } else {
            server.memory.clone()
        };
        // Reset the in-memory state, as a process restart would.
        server.journal = Arc::default();
        let machine = Recorder(server.journal.clone());
        let dialer = Arc::new(NetDialer {
            from: id(n),
            net: self.net.clone(),
        });
        let clock = Arc::new(SystemClock::new());
        let node = RaftNode::start(config, store, snapshots, machine, dialer, clock)?;
        self.net
            .listeners
            .lock()
            .insert(server.address.clone(), (id(n), node.clone()));
        server.node = Some(node);
        Ok(())
    }

    pub async fn stop(&mut self, n: usize) {
        let server = &mut self.servers[n];
        self.net.listeners.lock().remove(&server.address);
        server
            .node
            .take()
            .expect("this server is running")
            .shutdown()
            .await;
    }

    /// Deletes all data of server `n`.
    pub fn wipe(&mut self, n: usize) {
        let server = &mut self.servers[n];
        assert!(server.node.is_none(), "stop it first");
        std::fs::remove_dir_all(&server.dir).ok();
        server.memory = Arc::new(MemoryLog::new());
    }

    /// Saves a copy of the data directory of server `n`, which must be stopped.
    pub fn save_disk(&self, n: usize) {
        assert!(self.servers[n].node.is_none(), "stop it first");
        let dir = self.dir(n);
        let copy = self.dir(n).with_extension("older");
        let copied = std::process::Command::new("cp")
            .arg("-a")
            .args([dir, copy])
            .status();
        assert!(copied.unwrap().success());
    }

    /// Rolls the data directory of server `n` back to the copy made by [`Self::save_disk`]. The server must be stopped.
    pub fn restore_disk(&self, n: usize) {
        assert!(self.servers[n].node.is_none(), "stop it first");
        let dir = self.dir(n);
        std::fs::remove_dir_all(&dir).unwrap();
        std::fs::rename(dir.with_extension("older"), &dir).unwrap();
    }

    pub fn move_to(&mut self, n: usize, address: &str) {
        assert!(self.servers[n].node.is_none(), "stop it first");
        self.servers[n].address = address.to_owned();
    }

    /// Makes server `n` reachable at an additional address.
    pub fn alias(&self, n: usize, address: &str) {
        self.net
            .listeners
            .lock()
            .insert(address.to_owned(), (id(n), self.node(n).clone()));
    }

    pub fn unalias(&self, address: &str) {
        self.net.listeners.lock().remove(address);
    }

    /// Partitions server `n` from all other servers.
    pub fn isolate(&self, n: usize) {
        let pairs = (0..self.servers.len()).filter(|m| *m != n);
        let pairs: Vec<_> = pairs
            .map(|m| (id(n).min(id(m)), id(n).max(id(m))))
            .collect();
        self.net.cut.send_modify(|cut| cut.extend(pairs));
    }

    /// Sets the one-way network latency.
    pub fn delay(&self, delay: Duration) {
        *self.net.delay.lock() = delay;
    }

    pub fn heal(&self) {
        self.net.cut.send_modify(BTreeSet::clear);
    }

    fn running(&self) -> impl Iterator<Item = (usize, &RaftNode)> {
        self.servers
            .iter()
            .enumerate()
            .filter_map(|(n, server)| Some((n, server.node.as_ref()?)))
    }

    /// Waits for a leader that can confirm its leadership with a quorum, and returns its index.
    pub async fn leader(&self) -> usize {
        self.leader_except(usize::MAX).await
    }

    /// Like [`Self::leader`], but ignores server `not`.
    pub async fn leader_except(&self, not: usize) -> usize {
        let found = async {
            loop {
                for (n, node) in self.running() {
                    if n != not && node.status().is_leader() && node.read_index().await.is_ok() {
                        return n;
                    }
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(TIME_LIMIT, found)
            .await
            .expect("no leader was elected")
    }

    /// Proposes `body` on the current leader, retrying on failure, and returns its log index.
    pub async fn put(&self, body: &str) -> u64 {
        let proposing = async {
            loop {
                let leader = self.leader().await;
                if let Ok(applied) = self
                    .node(leader)
                    .propose(Bytes::from(body.to_owned()))
                    .await
                {
                    return applied.index;
                }
            }
        };
        tokio::time::timeout(TIME_LIMIT, proposing)
            .await
            .expect("nothing was accepted")
    }

    pub async fn wait_status(
        &self,
        n: usize,
        what: &str,
        is: impl FnMut(&Arc<RaftNodeStatus>) -> bool,
    ) -> Arc<RaftNodeStatus> {
        let mut status = self.node(n).watch_status();
        let found = tokio::time::timeout(TIME_LIMIT, status.wait_for(is)).await;
        match found {
            Ok(found) => found.expect("the node stopped").clone(),
            Err(_) => panic!(
                "server {n}: never {what}; last: {:?}",
                self.node(n).status()
            ),
        }
    }

    /// Waits until servers `n` and `with` have applied `index`, and asserts that their applied entries match up to that
    /// index.
    pub async fn assert_in_sync(&self, n: usize, with: usize, index: u64) {
        for server in [n, with] {
            self.node(server)
                .wait_applied(index, TIME_LIMIT)
                .await
                .unwrap();
        }
        let upto = |journal: Journal| {
            journal
                .0
                .into_iter()
                .filter(|(at, _)| *at <= index)
                .collect::<Vec<_>>()
        };
        assert_eq!(upto(self.journal(n)), upto(self.journal(with)));
    }
}
