//! A simulated network that runs real gossip cores in virtual time, with seeded packet delays, packet loss and
//! partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use weft_gossip::core::{GossipAction, GossipCore};
use weft_gossip::keyring::FrameCipher;
use weft_gossip::{
    GossipCoreConfig, GossipKeyring, GossipMember, GossipMemberStatus, KeyringKey, MemberEvent,
    MemberTags, UserEvent,
};

pub(crate) struct Node {
    pub(crate) core: GossipCore,
    framer: FrameCipher,
    pub(crate) address: SocketAddr,
    events: Vec<(Duration, MemberEvent)>,
    received_events: Vec<UserEvent>,
    pub(crate) left: bool,
}

pub(crate) struct World {
    pub(crate) now: Duration,
    rng: StdRng,
    pub(crate) loss: f64,
    pub(crate) nodes: BTreeMap<usize, Node>,
    /// Side of the network partition that each node is on.
    pub(crate) side: BTreeMap<usize, u8>,
    wire: BTreeMap<(Duration, u64), (SocketAddr, SocketAddr, Vec<u8>)>,
    pub(crate) sequence: u64,
    pub(crate) biggest: usize,
    pub(crate) undecryptable: u64,
    pub(crate) conflicts: usize,
    pub(crate) taken: Vec<(usize, String, SocketAddr)>,
}

impl World {
    pub(crate) fn seed(seed: u64) -> Self {
        println!("replay: seed {seed}");
        Self {
            now: Duration::from_secs(100),
            rng: StdRng::seed_from_u64(seed),
            loss: 0.0,
            nodes: BTreeMap::new(),
            side: BTreeMap::new(),
            wire: BTreeMap::new(),
            sequence: 0,
            biggest: 0,
            undecryptable: 0,
            conflicts: 0,
            taken: Vec::new(),
        }
    }

    pub(crate) fn config(n: usize, host: usize) -> GossipCoreConfig {
        let address = SocketAddr::from(([10, 0, (host >> 8) as u8, host as u8], 8301));
        let id = format!("00000000-0000-0000-0000-{n:012x}");
        let mut config = GossipCoreConfig::new(&format!("node-{n}"), &id, "dc1", address);
        config.tags = MemberTags::from([
            ("role".into(), "consul".into()),
            ("n".into(), n.to_string()),
        ]);
        config
    }

    pub(crate) fn start(&mut self, n: usize, config: GossipCoreConfig, key: Option<&str>) {
        let ring = key.map(|k| GossipKeyring::new(KeyringKey::parse(k).unwrap()));
        let node = Node {
            framer: FrameCipher::new(&config.datacenter, ring, true, true),
            address: config.advertise,
            core: GossipCore::new(config, self.now, self.rng.random()).unwrap(),
            events: Vec::new(),
            received_events: Vec::new(),
            left: false,
        };
        self.nodes.insert(n, node);
        self.side.insert(n, 0);
        self.perform(n);
    }

    pub(crate) fn servers(&mut self, count: usize) {
        for n in 1..=count {
            self.start(n, Self::config(n, n), None);
            if n > 1 {
                self.join(n, 1).unwrap();
            }
        }
    }

    fn at(&self, address: SocketAddr) -> Option<usize> {
        self.nodes
            .iter()
            .find(|(_, node)| node.address == address)
            .map(|(n, _)| *n)
    }

    fn connected(&self, a: usize, b: usize) -> bool {
        self.side[&a] == self.side[&b]
    }

    /// Simulates a bidirectional state exchange over TCP. Returns the reason on failure.
    pub(crate) fn join(&mut self, from: usize, to: usize) -> Result<(), String> {
        if !self.connected(from, to) || self.nodes[&to].left {
            return Err("unreachable".into());
        }
        let now = self.now;
        let there = self.nodes[&to].address;
        let back = self.nodes[&from].address;
        let carry = |framer: &FrameCipher, other: &FrameCipher, core: &GossipCore| {
            let frame = framer.seal(&core.sync_state(now).encode()).unwrap();
            other.open(&frame).map_err(|e| e.reason().to_owned())
        };
        let push = carry(
            &self.nodes[&from].framer,
            &self.nodes[&to].framer,
            &self.nodes[&from].core,
        )?;
        let pull = carry(
            &self.nodes[&to].framer,
            &self.nodes[&from].framer,
            &self.nodes[&to].core,
        )?;
        let state = |bytes: &[u8]| weft_gossip::core::SyncState::decode(bytes).unwrap();
        // Merge in both directions even if the first merge fails, because a member that rejects a state still replies
        // with its identity.
        let pushed = self.act(to, |core, now| core.merge(now, back, state(&push)));
        let pulled = self.act(from, |core, now| core.merge(now, there, state(&pull)));
        pushed.and(pulled).map_err(|e| e.to_string())
    }

    /// Runs `call` on the core of node `n` and then performs the resulting actions.
    pub(crate) fn act<T>(
        &mut self,
        n: usize,
        call: impl FnOnce(&mut GossipCore, Duration) -> T,
    ) -> T {
        let result = call(&mut self.nodes.get_mut(&n).unwrap().core, self.now);
        self.perform(n);
        result
    }

    pub(crate) fn perform(&mut self, n: usize) {
        while let Some(action) = self.nodes.get_mut(&n).and_then(|node| node.core.poll()) {
            match action {
                GossipAction::Send { to, body } => self.send(n, to, &body),
                GossipAction::Sync { peer } => {
                    if let Some(to) = self.at(peer) {
                        let _ = self.join(n, to);
                    }
                }
                GossipAction::Event(event) => self
                    .nodes
                    .get_mut(&n)
                    .unwrap()
                    .events
                    .push((self.now, event)),
                GossipAction::UserEvent(event) => {
                    self.nodes.get_mut(&n).unwrap().received_events.push(event)
                }
                GossipAction::NameTaken { name, holder } => {
                    self.taken.push((n, name, holder));
                }
                GossipAction::LeaveDone => self.nodes.get_mut(&n).unwrap().left = true,
                // Ignore TCP probes, because simulated network faults affect TCP and UDP alike.
                GossipAction::ProbeOverTcp(_) => {}
                GossipAction::NameConflict { .. } | GossipAction::IdConflict { .. } => {
                    self.conflicts += 1
                }
            }
        }
    }

    fn send(&mut self, n: usize, to: SocketAddr, body: &[u8]) {
        let frame = self.nodes[&n].framer.seal(body).unwrap();
        self.biggest = self.biggest.max(frame.len());
        if self.rng.random_bool(self.loss) {
            return;
        }
        self.sequence += 1;
        let at = self.now + Duration::from_micros(self.rng.random_range(200..3_000));
        self.wire
            .insert((at, self.sequence), (self.nodes[&n].address, to, frame));
    }

    fn deliver(&mut self, from: SocketAddr, to: SocketAddr, frame: &[u8]) {
        let Some(target) = self.at(to) else { return };
        if self
            .at(from)
            .is_some_and(|source| !self.connected(source, target))
        {
            return;
        }
        let now = self.now;
        let node = self.nodes.get_mut(&target).unwrap();
        match node.framer.open(frame) {
            Ok(body) => {
                node.core.handle_packet(now, from, &body);
                self.perform(target);
            }
            Err(_) => self.undecryptable += 1,
        }
    }

    pub(crate) fn run(&mut self, time: Duration) {
        let end = self.now + time;
        loop {
            let packet = self.wire.keys().next().map(|(at, _)| *at);
            let timers = self
                .nodes
                .iter()
                .filter_map(|(n, node)| Some((node.core.next_timer()?, *n)));
            let timer = timers.min();
            let next = [packet, timer.map(|(at, _)| at)]
                .into_iter()
                .flatten()
                .min();
            let Some(next) = next.filter(|at| *at <= end) else {
                break;
            };
            self.now = self.now.max(next);
            if packet == Some(next) {
                let (_, (from, to, frame)) = self.wire.pop_first().unwrap();
                self.deliver(from, to, &frame);
            } else if let Some((_, n)) = timer {
                let now = self.now;
                self.nodes.get_mut(&n).unwrap().core.handle_timers(now);
                self.perform(n);
            }
        }
        self.now = end;
    }

    pub(crate) fn run_until(&mut self, limit: Duration, done: impl Fn(&Self) -> bool) -> Duration {
        let start = self.now;
        while !done(self) {
            assert!(
                self.now < start + limit,
                "not reached within {limit:?}:\n{}",
                self.describe_views()
            );
            self.run(Duration::from_millis(100));
        }
        self.now - start
    }

    /// Formats, for each node, the listed members that are not alive or have no tags. Used in failure messages.
    pub(crate) fn describe_views(&self) -> String {
        let row = |m: &GossipMember| {
            format!(
                " {}@{}={},{}tags",
                m.name,
                m.socket_address(),
                m.status,
                m.tags.len()
            )
        };
        let odd = |m: &GossipMember| {
            m.status != GossipMemberStatus::Alive || m.tags.is_empty() || self.nodes.len() < 12
        };
        let line = |(n, node): (&usize, &Node)| {
            let members = node.core.members();
            let odd: String = members.iter().filter(|m| odd(m)).map(|m| row(m)).collect();
            format!("{n}: {} members{odd}\n", members.len())
        };
        self.nodes.iter().map(line).collect()
    }

    pub(crate) fn kill(&mut self, n: usize) {
        self.nodes.remove(&n);
    }

    pub(crate) fn view(&self, n: usize) -> BTreeMap<String, (String, GossipMemberStatus)> {
        let row = |m: &GossipMember| (m.name.clone(), (m.socket_address().to_string(), m.status));
        self.nodes[&n]
            .core
            .members()
            .iter()
            .map(|m| row(m))
            .collect()
    }

    pub(crate) fn status(&self, on: usize, of: usize) -> Option<GossipMemberStatus> {
        self.view(on)
            .get(&format!("node-{of}"))
            .map(|(_, status)| *status)
    }

    /// Returns `true` if every running node lists exactly the `expected` nodes as alive, with their tags.
    pub(crate) fn all_see_alive(&self, expected: &[usize]) -> bool {
        let names: BTreeSet<String> = expected.iter().map(|n| format!("node-{n}")).collect();
        self.nodes.values().all(|node| {
            let alive = node.core.members();
            let alive: Vec<_> = alive
                .iter()
                .filter(|m| m.status == GossipMemberStatus::Alive)
                .collect();
            alive
                .iter()
                .all(|m| m.name == format!("node-{}", m.tag("n")))
                && alive
                    .iter()
                    .map(|m| m.name.clone())
                    .collect::<BTreeSet<_>>()
                    == names
        })
    }

    pub(crate) fn count(&self, wanted: fn(&MemberEvent) -> bool) -> usize {
        self.nodes
            .values()
            .flat_map(|node| &node.events)
            .filter(|(_, e)| wanted(e))
            .count()
    }

    pub(crate) fn fire(&mut self, n: usize, text: &str) -> Result<u64, weft_gossip::GossipError> {
        let now = self.now;
        let id = self.rng.random();
        let core = &mut self.nodes.get_mut(&n).unwrap().core;
        let fired = core.fire(now, id, text.as_bytes().to_vec());
        self.perform(n);
        fired
    }

    /// Returns the user events that node `n` received, ordered by Lamport time.
    pub(crate) fn received_events(&self, n: usize) -> Vec<String> {
        let mut received_events: Vec<_> = self.nodes[&n].received_events.iter().collect();
        received_events.sort_by_key(|event| event.time);
        received_events
            .iter()
            .map(|event| String::from_utf8(event.body.clone()).unwrap())
            .collect()
    }
}

pub(crate) fn is_failed(event: &MemberEvent) -> bool {
    matches!(event, MemberEvent::Failed(_))
}

pub(crate) const fn seconds(n: u64) -> Duration {
    Duration::from_secs(n)
}
