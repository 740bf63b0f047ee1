//! Simulated clients of a [`PlantedStore`]. At each step, a seeded scheduler advances one client.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use weft_chaos::history::{KvOperation, KvOutcome, KvRequest};
use weft_chaos::watch::WatchAnswer;

use super::store::{KEYS, PlantedBug, PlantedStore};

const CLIENTS: usize = 4;
const STEPS: u64 = 400;
/// The key with a blocking query.
pub(crate) const WATCHED: usize = 0;
const WAIT: u64 = 64;
/// Slack allowed for blocking queries. A correct store wakes a query on the step after a change.
pub(crate) const GRACE: Duration = time(5);

/// Converts steps to a duration, at one millisecond per step.
const fn time(steps: u64) -> Duration {
    Duration::from_millis(steps)
}

/// The history recorded by the clients of one run.
pub(crate) struct SimulatedRun {
    pub(crate) operations: [Vec<KvOperation>; KEYS],
    pub(crate) answers: Vec<WatchAnswer>,
    /// Index of the watched key at the end.
    pub(crate) last_index: u64,
}

/// Runs all clients against a store with the given bug.
pub(crate) fn simulate(bug: Option<PlantedBug>, seed: u64) -> SimulatedRun {
    let mut simulation = Simulation {
        store: PlantedStore::new(bug, seed),
        rng: StdRng::seed_from_u64(!seed),
        calls: [None; CLIENTS],
        known_index: [[0; KEYS]; CLIENTS],
        next_value: 1,
        operations: [const { Vec::new() }; KEYS],
        watch: None,
        answers: Vec::new(),
    };
    for _ in 0..STEPS {
        let client = simulation.rng.random_range(0..CLIENTS);
        simulation.step(client);
    }
    simulation.finish()
}

#[derive(Clone, Copy)]
struct SimulatedCall {
    key: usize,
    request: KvRequest,
    start: u64,
    /// Set once the store has executed the request and the response is in flight.
    outcome: Option<KvOutcome>,
}

struct Simulation {
    store: PlantedStore,
    rng: StdRng,
    calls: [Option<SimulatedCall>; CLIENTS],
    /// Most recently read index, per client and key.
    known_index: [[u64; KEYS]; CLIENTS],
    next_value: u64,
    operations: [Vec<KvOperation>; KEYS],
    /// Start time and requested index of the pending blocking query.
    watch: Option<(u64, u64)>,
    answers: Vec<WatchAnswer>,
}

impl Simulation {
    fn step(&mut self, client: usize) {
        self.store.step();
        self.calls[client] = match self.calls[client].take() {
            None => {
                let key = self.rng.random_range(0..KEYS);
                let request = self.next_request(client, key);
                Some(self.begin(key, request))
            }
            Some(call) => self.advance(client, call),
        };
        self.poll();
    }

    fn begin(&self, key: usize, request: KvRequest) -> SimulatedCall {
        SimulatedCall {
            key,
            request,
            start: self.store.now,
            outcome: None,
        }
    }

    fn next_request(&mut self, client: usize, key: usize) -> KvRequest {
        let value = self.next_value;
        let session = client;
        self.next_value += 1;
        let index = if self.rng.random_ratio(1, 5) {
            0
        } else {
            self.known_index[client][key]
        };
        match self.rng.random_range(0..20) {
            0..8 => KvRequest::Get,
            8..12 => KvRequest::Put { value },
            12..16 => KvRequest::Cas { value, index },
            16..18 => KvRequest::Delete,
            18 => KvRequest::Acquire { value, session },
            _ => KvRequest::Release { value, session },
        }
    }

    /// Delivers the request to the store, or its response to the client. Returns `None` once the call has completed.
    fn advance(&mut self, client: usize, call: SimulatedCall) -> Option<SimulatedCall> {
        let SimulatedCall { key, request, .. } = call;
        let outcome = match call.outcome {
            Some(outcome) => outcome,
            None if self.rng.random_ratio(1, 20) => {
                // Simulate a request that is lost, or delayed beyond the client's timeout.
                if self.rng.random_bool(0.5) {
                    let delay = self.rng.random_range(0..60);
                    self.store.execute_later(key, request, delay);
                }
                KvOutcome::Unknown
            }
            None if request != KvRequest::Get && self.rng.random_ratio(1, 20) => {
                self.store.refuse(key, request);
                KvOutcome::Refused
            }
            None => {
                let outcome = Some(self.store.execute(key, request, call.start));
                return Some(SimulatedCall { outcome, ..call });
            }
        };
        if let KvOutcome::Read(record) = outcome {
            self.known_index[client][key] = record.map_or(0, |record| record.index);
        }
        self.record(client, call, outcome);
        None
    }

    fn record(&mut self, client: usize, call: SimulatedCall, outcome: KvOutcome) {
        self.operations[call.key].push(KvOperation {
            client,
            start: time(call.start),
            end: time(self.store.now),
            request: call.request,
            outcome,
        });
    }

    fn poll(&mut self) {
        let now = self.store.now;
        let Some((start, sent_index)) = self.watch else {
            let known = self.answers.last().map_or(0, |answer| answer.index);
            self.watch = Some((now, known));
            return;
        };
        let Some((index, record)) = self.store.poll(WATCHED, sent_index, start, WAIT) else {
            return;
        };
        self.answers.push(WatchAnswer {
            start: time(start),
            end: time(now),
            wait: time(WAIT),
            sent_index,
            index,
            record,
            is_reset: false,
            is_calm: true,
        });
        self.watch = None;
    }

    /// Finishes the run with three writes to the watched key. The second happens shortly after a query starts, and the
    /// third after a long idle period.
    fn finish(mut self) -> SimulatedRun {
        for client in 0..CLIENTS {
            if let Some(call) = self.calls[client].take() {
                self.record(client, call, KvOutcome::Unknown);
            }
        }
        for silence in [100, 5, 3 * WAIT] {
            for _ in 0..silence {
                self.store.step();
                self.poll();
            }
            let value = self.next_value;
            self.next_value += 1;
            let call = self.begin(WATCHED, KvRequest::Put { value });
            self.store.step();
            let outcome = self.store.execute(WATCHED, call.request, call.start);
            self.poll();
            self.record(CLIENTS, call, outcome);
        }
        for _ in 0..2 * WAIT {
            self.store.step();
            self.poll();
        }
        let call = self.begin(WATCHED, KvRequest::Get);
        let outcome = self.store.execute(WATCHED, call.request, call.start);
        self.record(CLIENTS, call, outcome);
        SimulatedRun {
            last_index: self.store.index(WATCHED),
            operations: self.operations,
            answers: self.answers,
        }
    }
}
