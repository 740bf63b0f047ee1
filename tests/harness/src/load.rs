//! Background writers and readers with a client-side consistency oracle.
//!
//! Tracks acknowledged writes and checks each read against them. A write without a response is treated as having an
//! unknown outcome, not as failed.
//!
//! Each key has a single writer that writes increasing values. A linearizable read must therefore return at least `v`
//! if it starts after `v` was acknowledged or was returned by another linearizable read.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::{Api, World};

/// Request timeout, after which the outcome is treated as unknown.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// Backoff after a failed request.
const PAUSE: Duration = Duration::from_millis(20);

/// A running set of writer and reader threads.
pub struct Load {
    stop: Arc<AtomicBool>,
    keys: Vec<Arc<Key>>,
    threads: Vec<JoinHandle<()>>,
}

struct Key {
    name: String,
    /// Highest value that was acknowledged or returned by a completed linearizable read.
    floor: AtomicU64,
    /// Highest value that the writer has attempted to write.
    tried: AtomicU64,
    acknowledged: AtomicU64,
    unknown: AtomicU64,
    reads: AtomicU64,
    unanswered: AtomicU64,
    stale: AtomicU64,
}

/// Totals of a finished load run.
#[derive(Debug, Default)]
pub struct LoadTotals {
    pub acknowledged: u64,
    pub unknown: u64,
    pub reads: u64,
    pub unanswered_reads: u64,
    pub stale_reads: u64,
    pub lost: u64,
}

impl Load {
    /// Starts one writer for each of `writers` keys, and one reader per key on every agent.
    pub fn start(world: &World, writers: usize) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let apis: Vec<_> = world
            .names()
            .into_iter()
            .map(|n| world.at(n).within(REQUEST_TIMEOUT))
            .collect();
        let keys: Vec<_> = (0..writers).map(|n| Arc::new(Key::new(n))).collect();
        let mut threads = Vec::new();
        for (n, key) in keys.iter().enumerate() {
            let turned: Vec<_> = apis
                .iter()
                .cycle()
                .skip(n)
                .take(apis.len())
                .cloned()
                .collect();
            let of_writer = key.clone();
            let stopped = stop.clone();
            threads.push(std::thread::spawn(move || {
                of_writer.write(&stopped, &turned)
            }));
            for api in apis.clone() {
                let of_reader = key.clone();
                let stopped = stop.clone();
                threads.push(std::thread::spawn(move || of_reader.read(&stopped, &api)));
            }
        }
        Self {
            stop,
            keys,
            threads,
        }
    }

    /// Returns the number of acknowledged writes.
    pub fn acknowledged(&self) -> u64 {
        self.keys
            .iter()
            .map(|key| key.acknowledged.load(Ordering::SeqCst))
            .sum()
    }

    /// Returns the number of completed linearizable reads.
    pub fn reads(&self) -> u64 {
        self.keys
            .iter()
            .map(|key| key.reads.load(Ordering::SeqCst))
            .sum()
    }

    /// Stops the load, reads every key back from every running agent, and returns the totals.
    pub fn finish(self, world: &World) -> LoadTotals {
        self.stop.store(true, Ordering::SeqCst);
        for thread in self.threads {
            thread.join().expect("writers and readers do not panic");
        }
        world.settle();
        let mut totals = LoadTotals::default();
        for key in &self.keys {
            let floor = key.floor.load(Ordering::SeqCst);
            for n in world.running() {
                let value: u64 = world
                    .at(n)
                    .kv_get(&key.name, "")
                    .map_or(0, |text| text.parse().expect("a number we wrote"));
                assert!(
                    value <= key.tried.load(Ordering::SeqCst),
                    "{} holds {value}, which nobody wrote",
                    key.name
                );
                totals.lost += u64::from(value < floor);
            }
            let read = |counter: &AtomicU64| counter.load(Ordering::SeqCst);
            totals.acknowledged += read(&key.acknowledged);
            totals.unknown += read(&key.unknown);
            totals.reads += read(&key.reads);
            totals.unanswered_reads += read(&key.unanswered);
            totals.stale_reads += read(&key.stale);
        }
        println!("{totals:?}");
        totals
    }
}

impl LoadTotals {
    /// Asserts that no write was lost, no read was stale, and at least one write and one read succeeded.
    #[track_caller]
    pub fn assert_consistent(&self) {
        assert_eq!((self.lost, self.stale_reads), (0, 0), "{self:?}");
        assert!(
            self.acknowledged > 0 && self.reads > 0,
            "the load did nothing: {self:?}"
        );
    }
}

impl Key {
    fn new(n: usize) -> Self {
        let zero = AtomicU64::default;
        Self {
            name: format!("load/{n}"),
            floor: zero(),
            tried: zero(),
            acknowledged: zero(),
            unknown: zero(),
            reads: zero(),
            unanswered: zero(),
            stale: zero(),
        }
    }

    fn write(&self, stop: &AtomicBool, apis: &[Api]) {
        let mut turn = 0;
        while !stop.load(Ordering::SeqCst) {
            let value = self.tried.fetch_add(1, Ordering::SeqCst) + 1;
            let answer =
                apis[turn % apis.len()].put(&format!("/v1/kv/{}", self.name), value.to_string());
            if answer.is_ok_and(|reply| reply.status == 200 && reply.text() == "true") {
                self.floor.fetch_max(value, Ordering::SeqCst);
                self.acknowledged.fetch_add(1, Ordering::SeqCst);
            } else {
                self.unknown.fetch_add(1, Ordering::SeqCst);
                turn += 1;
                std::thread::sleep(PAUSE);
            }
        }
    }

    fn read(&self, stop: &AtomicBool, api: &Api) {
        while !stop.load(Ordering::SeqCst) {
            let floor = self.floor.load(Ordering::SeqCst);
            let Some(value) = self.read_once(api) else {
                self.unanswered.fetch_add(1, Ordering::SeqCst);
                std::thread::sleep(PAUSE);
                continue;
            };
            self.reads.fetch_add(1, Ordering::SeqCst);
            if value < floor {
                println!(
                    "stale read of {}: {value}, though {floor} was acknowledged before",
                    self.name
                );
                self.stale.fetch_add(1, Ordering::SeqCst);
            }
            self.floor.fetch_max(value, Ordering::SeqCst);
        }
    }

    /// Performs a linearizable read. Returns 0 if the key does not exist yet, and `None` if the request fails.
    fn read_once(&self, api: &Api) -> Option<u64> {
        let reply = api.get(&format!("/v1/kv/{}?raw", self.name)).ok()?;
        match reply.status {
            200 => Some(reply.text().parse().expect("a number we wrote")),
            404 => Some(0),
            _ => None,
        }
    }
}
