//! The clients of one history. Most read and write keys, and some watch keys with blocking queries.
//!
//! Chooses keys and requests, limits the request rate, and records the results without checking them.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use weft_proto::clock::{Clock as _, SystemClock};

use crate::client::KvClient;
use crate::history::{KvOperation, KvOutcome, KvRequest};
use crate::watch::WatchAnswer;

/// Number of watched keys. Keys 0 to 3 each have a blocking query and are used throughout the history.
pub(crate) const WATCHED_KEYS: u64 = 4;
/// Number of new keys per second. All clients share these keys, so that their requests contend.
const KEYS_PER_SECOND: u64 = 8;
/// Request timeout, after which the result is recorded as unknown.
const REQUEST_LIMIT: Duration = Duration::from_secs(1);
/// The shortest valid TTL, so that many keys expire during a history.
const KEY_TTL: Duration = Duration::from_secs(1);
const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(100);
/// `wait` time of blocking queries. Much longer than a wake-up takes, even on a busy machine.
const WATCH_WAIT: Duration = Duration::from_secs(30);
/// Shorter `wait` time for the first watched key, so that some queries time out without a change.
const SHORT_WATCH_WAIT: Duration = Duration::from_secs(1);
/// Pause between blocking queries, to limit their rate on a frequently changing key.
const WATCH_PAUSE: Duration = Duration::from_millis(20);
/// Maximum number of additional queries that a watcher makes for the final value before giving up.
const LAST_QUERIES_MAX: usize = 3;

/// Operations with their keys.
pub(crate) type KeyedOperations = Vec<(u64, KvOperation)>;

/// State shared by the clients of one history.
pub(crate) struct KvWorkload<'a> {
    pub(crate) clock: &'a SystemClock,
    pub(crate) servers: &'a [SocketAddr],
    pub(crate) sessions: &'a [String],
    /// Key prefix, which is unique to each history.
    pub(crate) prefix: String,
    pub(crate) seed: u64,
    pub(crate) begun: Duration,
    /// Time between two requests of a client.
    pub(crate) interval: Duration,
    pub(crate) next_value: AtomicU64,
    pub(crate) stops: AtomicBool,
    /// Final value of each watched key, or 0 if it has not been written yet.
    pub(crate) last_values: [AtomicU64; WATCHED_KEYS as usize],
    /// Set once all writes have finished.
    pub(crate) is_over: AtomicBool,
}

impl KvWorkload<'_> {
    pub(crate) fn new_value(&self) -> u64 {
        self.next_value.fetch_add(1, Ordering::Relaxed)
    }

    fn key(&self, key: u64) -> String {
        format!("{}/{key}", self.prefix)
    }

    /// Returns the number of keys introduced since the start of the history.
    pub(crate) fn keys_in_use(&self) -> u64 {
        let seconds = (self.clock.monotonic() - self.begun).as_secs();
        WATCHED_KEYS + KEYS_PER_SECOND * (seconds + 1)
    }

    /// Reads and writes until the workload stops.
    pub(crate) fn run_client(&self, client: usize) -> KeyedOperations {
        let mut user = KvUser::new(self, client);
        let mut next = self.clock.monotonic();
        while !self.stops.load(Ordering::Relaxed) {
            let key = user.choose_key();
            let request = user.choose_request(key);
            let outcome = user.execute(key, request);
            if matches!(outcome, KvOutcome::Unknown | KvOutcome::Refused) {
                std::thread::sleep(PAUSE_AFTER_ERROR);
            }
            let now = self.clock.monotonic();
            // Do not send a burst of requests to catch up after a slow response.
            next = now.max(next + self.interval);
            std::thread::sleep(next - now);
        }
        user.operations
    }

    /// Watches a key with blocking queries until its final value arrives.
    pub(crate) fn run_watch(&self, key: u64, client: usize) -> Vec<WatchAnswer> {
        let mut user = KvUser::new(self, client);
        let mut answers = Vec::new();
        let mut sent_index = 0;
        let mut last_queries = 0;
        let wait = match key {
            0 => SHORT_WATCH_WAIT,
            _ => WATCH_WAIT,
        };
        while last_queries < LAST_QUERIES_MAX {
            last_queries += usize::from(self.is_over.load(Ordering::Relaxed));
            let options = format!("index={sent_index}&wait={}s", wait.as_secs());
            let start = self.clock.monotonic() - self.begun;
            let (outcome, index) = user.send(key, KvRequest::Get, &options, 2 * WATCH_WAIT);
            let (KvOutcome::Read(record), Some(index)) = (outcome, index) else {
                user.change_server();
                std::thread::sleep(PAUSE_AFTER_ERROR);
                continue;
            };
            answers.push(WatchAnswer {
                start,
                end: self.clock.monotonic() - self.begun,
                wait,
                sent_index,
                index,
                record,
                is_reset: false,
                // `is_calm` is filled in at the end of the history, once it is known when the faults stopped.
                is_calm: false,
            });
            let last_value =
                usize::try_from(key).map_or(0, |key| self.last_values[key].load(Ordering::Relaxed));
            if record.is_some_and(|record| record.value == last_value) {
                break;
            }
            sent_index = index;
            std::thread::sleep(WATCH_PAUSE);
        }
        answers
    }
}

/// One client, with a connection to each server that it has used.
pub(crate) struct KvUser<'a> {
    workload: &'a KvWorkload<'a>,
    client: usize,
    connections: Vec<KvClient<'a>>,
    server: usize,
    /// Key and index of the last read, which a subsequent compare-and-set needs in order to succeed.
    last_read: (u64, u64),
    rng: StdRng,
    pub(crate) operations: KeyedOperations,
}

impl<'a> KvUser<'a> {
    pub(crate) fn new(workload: &'a KvWorkload<'a>, client: usize) -> Self {
        let connect = |address: &SocketAddr| KvClient::new(*address, workload.clock);
        Self {
            workload,
            client,
            connections: workload.servers.iter().map(connect).collect(),
            server: client % workload.servers.len(),
            last_read: (0, 0),
            rng: StdRng::seed_from_u64(workload.seed ^ (client as u64).rotate_left(32)),
            operations: Vec::new(),
        }
    }

    fn change_server(&mut self) {
        self.server = (self.server + 1) % self.connections.len();
    }

    /// Chooses the key for the next request. One in ten requests uses a watched key, and most of the rest use the
    /// newest keys. Older keys are revisited to detect lost writes.
    fn choose_key(&mut self) -> u64 {
        let end = self.workload.keys_in_use();
        match self.rng.random_range(0..20) {
            0..2 => self.rng.random_range(0..WATCHED_KEYS),
            2..6 => self.rng.random_range(WATCHED_KEYS..end),
            // Reuse the key that was just read, so that a compare-and-set can succeed.
            6..10 if self.last_read.0 >= WATCHED_KEYS => self.last_read.0,
            _ => self.rng.random_range(end - KEYS_PER_SECOND..end),
        }
    }

    fn choose_request(&mut self, key: u64) -> KvRequest {
        let value = self.workload.new_value();
        let session = self.client % self.workload.sessions.len().max(1);
        let index = match self.last_read {
            (of, index) if of == key => index,
            _ => 0,
        };
        // The checks of blocking queries assume that only clients change a key.
        let choices = if key < WATCHED_KEYS { 20 } else { 23 };
        match self.rng.random_range(0..choices) {
            20 => KvRequest::PutWithTtl {
                value,
                ttl: KEY_TTL,
            },
            21 => KvRequest::Renew,
            22 => {
                let connection = &mut self.connections[self.server];
                connection
                    .plan_rollback(&self.workload.key(key), REQUEST_LIMIT)
                    .unwrap_or(KvRequest::Get)
            }
            0..9 => KvRequest::Get,
            9..13 => KvRequest::Put { value },
            13..17 => KvRequest::Cas { value, index },
            17 => KvRequest::Delete,
            18 => KvRequest::Acquire { value, session },
            _ => KvRequest::Release { value, session },
        }
    }

    /// Sends a request and records it. Reads randomly use the `default` or `consistent` mode.
    pub(crate) fn execute(&mut self, key: u64, request: KvRequest) -> KvOutcome {
        let is_consistent = request == KvRequest::Get && self.rng.random_bool(0.5);
        let options = if is_consistent { "consistent" } else { "" };
        if self.rng.random_ratio(1, 10) {
            self.change_server();
        }
        let start = self.workload.clock.monotonic() - self.workload.begun;
        let (outcome, _) = self.send(key, request, options, REQUEST_LIMIT);
        match outcome {
            KvOutcome::Unknown | KvOutcome::Refused => self.change_server(),
            KvOutcome::Read(record) => {
                self.last_read = (key, record.map_or(0, |record| record.index));
            }
            KvOutcome::Written(_) => (),
        }
        let operation = KvOperation {
            client: self.client,
            start,
            end: self.workload.clock.monotonic() - self.workload.begun,
            request,
            outcome,
        };
        self.operations.push((key, operation));
        outcome
    }

    fn send(
        &mut self,
        key: u64,
        request: KvRequest,
        options: &str,
        limit: Duration,
    ) -> (KvOutcome, Option<u64>) {
        let sessions = self.workload.sessions;
        let key = self.workload.key(key);
        self.connections[self.server].execute(&key, request, options, sessions, limit)
    }
}
