//! Drives a chaos run and builds its report. A run uses one cluster for a sequence of histories, each with fresh keys,
//! its own faults and its own verdict.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::ScopedJoinHandle;
use std::time::Duration;

use anyhow::{Result, ensure};
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};
use weft_proto::clock::{Clock as _, SystemClock, rfc3339};

use crate::checker::{KeyVerdict, SEARCH_LIMIT, check_key};
use crate::cluster::ChaosCluster;
use crate::faults::{FaultKind, FaultLengths, inject};
use crate::history::{KvOperation, KvOutcome, KvRequest};
use crate::network::ChaosNetwork;
use crate::sessions::{SessionCounts, hold_sessions};
use crate::watch::{WatchAnswer, check_watch};
use crate::workload::{KeyedOperations, KvUser, KvWorkload, WATCHED_KEYS};

const CLIENTS: usize = 12;
const SESSION_HOLDERS: usize = 4;
/// Maximum request rate of a plan, per second. Blocking queries add at most 200 requests per second.
pub const RATE_MAX: u32 = 1_200;
/// Slack allowed for a blocking query's response. Much longer than a normal response takes, and half of the longest
/// `wait`.
const WATCH_GRACE: Duration = Duration::from_secs(15);
/// Pause between the last two writes to the watched keys, so that the blocking queries can be reissued.
const BETWEEN_LAST_CHANGES: Duration = Duration::from_millis(300);
const LAST_TRIES: usize = 5;
/// Pause between the final reads, to limit their rate.
const LAST_READ_PAUSE: Duration = Duration::from_millis(2);

/// Configuration of a chaos run.
#[derive(Clone, Debug)]
pub struct ChaosPlan {
    /// The program under test.
    pub weft: PathBuf,
    /// Number of servers.
    pub servers: u8,
    /// Time after which no new history is started. The first history always runs.
    pub length: Duration,
    /// Duration of fault injection in each history.
    pub history: Duration,
    pub fault_lengths: FaultLengths,
    pub seed: u64,
    pub faults: Vec<FaultKind>,
    /// Requests per second; at most [`RATE_MAX`].
    pub rate: u32,
    /// Sets `performance.lease_reads`.
    pub lease_reads: bool,
    /// Folder for the servers' data.
    pub data: PathBuf,
}

/// A completed fault. Times are relative to the start of the history.
#[derive(Clone, Debug)]
pub struct ChaosFault {
    pub kind: FaultKind,
    pub servers: Vec<u8>,
    /// Human-readable duration, intensity or effect of the fault.
    pub details: String,
    pub start: Duration,
    pub end: Duration,
}

/// Statistics and violations of one history.
#[derive(Clone, Debug, Default)]
pub struct HistorySummary {
    pub number: u64,
    /// Wall-clock start time, for correlation with the server logs.
    pub began: String,
    pub operations: usize,
    /// Number of operations with an unknown result.
    pub unanswered: usize,
    /// Longest time without an acknowledged write.
    pub write_gap: Duration,
    pub faults: Vec<ChaosFault>,
    /// Number of sessions that expired after their holders stopped renewing them.
    pub ended_sessions: usize,
    /// Number of keys for which the checker reached its search limit.
    pub undecided: usize,
    /// Descriptions of the violations, each including all operations on the affected key.
    pub violations: Vec<String>,
}

/// Statistics and violations of a whole run.
#[derive(Clone, Debug, Default)]
pub struct ChaosReport {
    pub histories: u64,
    pub operations: usize,
    pub unanswered: usize,
    /// Number of server processes that were killed.
    pub kills: usize,
    pub faults: BTreeMap<FaultKind, usize>,
    pub elections: u64,
    /// Longest time without an acknowledged write.
    pub write_gap: Duration,
    pub ended_sessions: usize,
    pub undecided: usize,
    pub violations: Vec<String>,
    /// The servers' logs, if there is a violation.
    pub logs: String,
}

/// Starts a cluster, then records and checks histories until the time is up or a violation is found.
///
/// # Errors
/// Fails if this process is not running in private namespaces, or if the cluster or a fault cannot be set up.
pub fn run(plan: &ChaosPlan, mut progress: impl FnMut(&HistorySummary)) -> Result<ChaosReport> {
    let rates = 1..=RATE_MAX;
    ensure!(rates.contains(&plan.rate), "the rate must be in {rates:?}");
    let clock = SystemClock::new();
    let network = ChaosNetwork::new(plan.servers)?;
    let weft = &plan.weft;
    let data = &plan.data;
    let cluster = ChaosCluster::start(weft, plan.servers, plan.lease_reads, data, &clock)?;
    cluster.enable_key_history()?;
    let sessions = (0..CLIENTS).map(|_| cluster.create_session());
    let mut run = ChaosRun {
        plan,
        clock: &clock,
        network,
        sessions: sessions.collect::<Result<_>>()?,
        cluster,
        rng: StdRng::seed_from_u64(plan.seed),
        next_faults: Vec::new(),
    };
    let first_term = run.cluster.term();
    let begun = clock.monotonic();
    let mut report = ChaosReport::default();
    loop {
        let history = run.run_history(report.histories + 1)?;
        progress(&history);
        report.add(history);
        if !report.violations.is_empty() || clock.monotonic() >= begun + plan.length {
            break;
        }
    }
    report.elections = run.cluster.term().saturating_sub(first_term);
    if report.violations.is_empty() {
        let endless = run.cluster.endless_sessions();
        let name = |session| format!("this abandoned session does not end: {session}");
        report.violations.extend(endless.into_iter().map(name));
    }
    if !report.violations.is_empty() {
        report.logs = run.cluster.logs(usize::MAX);
    }
    Ok(report)
}

struct ChaosRun<'a> {
    plan: &'a ChaosPlan,
    clock: &'a SystemClock,
    network: ChaosNetwork,
    cluster: ChaosCluster<'a>,
    sessions: Vec<String>,
    rng: StdRng,
    /// Remaining fault kinds in the current round. Every kind is injected once before any kind is repeated.
    next_faults: Vec<FaultKind>,
}

impl<'a> ChaosRun<'a> {
    fn run_history(&mut self, number: u64) -> Result<HistorySummary> {
        let servers = self.cluster.http_addresses();
        let sessions = self.sessions.clone();
        let workload = self.workload(number, &servers, &sessions);
        let mut summary = HistorySummary {
            number,
            began: rfc3339(self.clock.wall()),
            ..Default::default()
        };
        let (injected, recovered, calm_since, operations, mut watches, holders) =
            std::thread::scope(|scope| {
                let workload = &workload;
                let clients: Vec<_> = (0..CLIENTS)
                    .map(|client| scope.spawn(move || workload.run_client(client)))
                    .collect();
                let watches: Vec<_> = (CLIENTS + 1..)
                    .zip(0..WATCHED_KEYS)
                    .map(|(client, key)| scope.spawn(move || workload.run_watch(key, client)))
                    .collect();
                let holders: Vec<_> = (0..SESSION_HOLDERS)
                    .map(|holder| scope.spawn(move || hold_sessions(workload, holder)))
                    .collect();
                // Defer error handling until the clients have been stopped.
                let injected = self.inject_faults(workload.begun, &mut summary);
                let recovered = self.cluster.wait_until_ready();
                let calm_since = self.clock.monotonic() - workload.begun;
                workload.stops.store(true, Ordering::Relaxed);
                let mut operations: KeyedOperations = clients.into_iter().flat_map(join).collect();
                if recovered.is_ok() {
                    operations.extend(finish(workload));
                }
                workload.is_over.store(true, Ordering::Relaxed);
                let watches: Vec<_> = watches.into_iter().map(join).collect();
                let holders: Vec<SessionCounts> = holders.into_iter().map(join).collect();
                (
                    injected, recovered, calm_since, operations, watches, holders,
                )
            });
        injected?;
        for answer in watches.iter_mut().flatten() {
            answer.is_calm = recovered.is_ok() && answer.start >= calm_since;
        }
        summary.operations = operations.len();
        summary.unanswered = operations
            .iter()
            .filter(|(_, operation)| operation.outcome == KvOutcome::Unknown)
            .count();
        summary.write_gap = write_gap(&operations);
        summary.check_operations(operations, &watches, recovered.is_ok());
        for violation in holders.iter().flat_map(|holder| &holder.violations) {
            let faults = summary.fault_lines();
            summary.violations.push(format!("{violation}\n\n{faults}"));
        }
        summary.ended_sessions = holders.iter().map(|holder| holder.ended).sum();
        if let Err(cause) = recovered {
            let faults = summary.fault_lines();
            summary.violations.push(format!("{cause:#}\n\n{faults}"));
        }
        Ok(summary)
    }

    fn workload<'w>(
        &self,
        number: u64,
        servers: &'w [SocketAddr],
        sessions: &'w [String],
    ) -> KvWorkload<'w>
    where
        'a: 'w,
    {
        let clients = u32::try_from(CLIENTS).unwrap_or(u32::MAX);
        KvWorkload {
            clock: self.clock,
            servers,
            sessions,
            prefix: format!("chaos/{number}"),
            seed: self.plan.seed.wrapping_add(number),
            begun: self.clock.monotonic(),
            interval: Duration::from_secs(1) * clients / self.plan.rate,
            next_value: AtomicU64::new(1),
            stops: AtomicBool::new(false),
            last_values: Default::default(),
            is_over: AtomicBool::new(false),
        }
    }

    fn inject_faults(&mut self, begun: Duration, summary: &mut HistorySummary) -> Result<()> {
        let end = begun + self.plan.history;
        while self.clock.monotonic() < end {
            if self.next_faults.is_empty() {
                self.next_faults.clone_from(&self.plan.faults);
                self.next_faults.shuffle(&mut self.rng);
            }
            if let Some(kind) = self.next_faults.pop() {
                let cluster = &mut self.cluster;
                let network = &mut self.network;
                let start = self.clock.monotonic() - begun;
                let lengths = self.plan.fault_lengths;
                let effect = inject(kind, cluster, network, lengths, &mut self.rng)?;
                summary.violations.extend(effect.violation);
                summary.faults.push(ChaosFault {
                    kind,
                    servers: effect.servers,
                    details: effect.details,
                    start,
                    end: self.clock.monotonic() - begun,
                });
            }
            let pause = self.rng.random_range(100..1_500);
            std::thread::sleep(Duration::from_millis(pause));
        }
        Ok(())
    }
}

fn join<T>(thread: ScopedJoinHandle<'_, T>) -> T {
    thread
        .join()
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Writes each watched key twice and then reads every key. The second write happens while all blocking queries are
/// waiting and no fault is active.
fn finish(workload: &KvWorkload<'_>) -> KeyedOperations {
    let mut user = KvUser::new(workload, CLIENTS);
    for is_last in [false, true] {
        for (key, last_value) in (0..).zip(&workload.last_values) {
            let value = workload.new_value();
            if is_last {
                last_value.store(value, Ordering::Relaxed);
            }
            let mut tries = (0..LAST_TRIES).map(|_| user.execute(key, KvRequest::Put { value }));
            let _ = tries.any(|outcome| outcome == KvOutcome::Written(true));
        }
        std::thread::sleep(BETWEEN_LAST_CHANGES);
    }
    for key in 0..workload.keys_in_use() {
        let mut tries = (0..LAST_TRIES).map(|_| user.execute(key, KvRequest::Get));
        let _ = tries.any(|outcome| matches!(outcome, KvOutcome::Read(_)));
        std::thread::sleep(LAST_READ_PAUSE);
    }
    user.operations
}

fn write_gap(operations: &[(u64, KvOperation)]) -> Duration {
    let writes = operations.iter().map(|(_, operation)| operation);
    let writes = writes.filter(|operation| operation.is_acknowledged_change());
    let mut ends: Vec<_> = writes.map(|operation| operation.end).collect();
    ends.sort_unstable();
    let gaps = ends.windows(2).map(|pair| pair[1] - pair[0]);
    gaps.max().unwrap_or_default()
}

impl HistorySummary {
    /// Checks the operations and blocking queries, and records any violations. `is_complete` indicates that the last
    /// operation on each watched key is a read of its final value.
    fn check_operations(
        &mut self,
        operations: KeyedOperations,
        watches: &[Vec<WatchAnswer>],
        is_complete: bool,
    ) {
        let mut by_key: BTreeMap<u64, Vec<KvOperation>> = BTreeMap::new();
        for (key, operation) in operations {
            by_key.entry(key).or_default().push(operation);
        }
        for (key, answers) in (0..).zip(watches) {
            let operations = by_key.entry(key).or_default();
            let last_index = match operations.last().map(|operation| operation.outcome) {
                Some(KvOutcome::Read(Some(record))) if is_complete => Some(record.index),
                _ => None,
            };
            for violation in check_watch(answers, operations, last_index, WATCH_GRACE) {
                self.add_violation(key, &violation, operations);
            }
            operations.extend(answers.iter().map(|answer| KvOperation {
                client: CLIENTS + 1,
                start: answer.start,
                end: answer.end,
                request: KvRequest::Get,
                outcome: KvOutcome::Read(answer.record),
            }));
        }
        for (key, operations) in &by_key {
            match check_key(operations, SEARCH_LIMIT) {
                KeyVerdict::Linearizable => (),
                KeyVerdict::Undecided => self.undecided += 1,
                KeyVerdict::Violated(violation) => self.add_violation(*key, &violation, operations),
            }
        }
    }

    fn add_violation(&mut self, key: u64, found: &impl fmt::Display, operations: &[KvOperation]) {
        let mut operations = operations.to_vec();
        operations.sort_by_key(|operation| operation.start);
        let number = self.number;
        let faults = self.fault_lines();
        let mut text = format!("key chaos/{number}/{key}: {found}\n\n{faults}");
        text += "\nall operations on this key:\n";
        for operation in &operations {
            text += &format!("  {operation}\n");
        }
        self.violations.push(text);
    }

    fn fault_lines(&self) -> String {
        let number = self.number;
        let began = &self.began;
        let mut text = format!("faults of history {number}, which began at {began}:\n");
        for fault in &self.faults {
            let start = fault.start.as_secs_f64();
            let end = fault.end.as_secs_f64();
            text += &format!("  {start:>9.4} s to {end:>9.4} s  {fault}\n");
        }
        text
    }
}

impl fmt::Display for ChaosFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?}", self.kind, self.servers)?;
        match self.details.as_str() {
            "" => Ok(()),
            details => write!(f, " ({details})"),
        }
    }
}

impl fmt::Display for HistorySummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let operations = self.operations;
        let unanswered = self.unanswered;
        write!(
            f,
            "history {}: {operations} operations, {unanswered} without an answer;",
            self.number
        )?;
        for fault in &self.faults {
            write!(f, " {fault}")?;
        }
        let violations = self.violations.len();
        let undecided = self.undecided;
        let gap = self.write_gap;
        write!(
            f,
            "; no write for {gap:.1?}; {violations} violations, {undecided} unknown"
        )
    }
}

impl ChaosReport {
    fn add(&mut self, history: HistorySummary) {
        self.histories += 1;
        self.operations += history.operations;
        self.unanswered += history.unanswered;
        self.write_gap = self.write_gap.max(history.write_gap);
        self.ended_sessions += history.ended_sessions;
        self.undecided += history.undecided;
        self.violations.extend(history.violations);
        for fault in history.faults {
            *self.faults.entry(fault.kind).or_default() += 1;
            if matches!(fault.kind, FaultKind::Kill | FaultKind::KillAll) {
                self.kills += fault.servers.len();
            }
        }
    }

    /// Returns the statistics as JSON. The `unknown` field is the number of keys for which the checker reached its
    /// limit.
    #[must_use]
    pub fn to_json(&self) -> Value {
        let faults = self.faults.iter();
        let faults: BTreeMap<_, _> = faults.map(|(kind, n)| (kind.to_string(), n)).collect();
        json!({
            "histories": self.histories,
            "operations": self.operations,
            "unanswered": self.unanswered,
            "kills": self.kills,
            "faults": faults,
            "elections": self.elections,
            "longest_write_gap_seconds": self.write_gap.as_secs_f64(),
            "ended_sessions": self.ended_sessions,
            "violations": self.violations.len(),
            "unknown": self.undecided,
        })
    }
}

impl fmt::Display for ChaosReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "histories   {}", self.histories)?;
        writeln!(f, "operations  {}", self.operations)?;
        writeln!(f, "unanswered  {}", self.unanswered)?;
        writeln!(f, "kills       {}", self.kills)?;
        for (kind, count) in &self.faults {
            writeln!(f, "{kind:<11} {count}")?;
        }
        writeln!(f, "elections   {}", self.elections)?;
        writeln!(f, "write gap   {:.1?}", self.write_gap)?;
        writeln!(f, "sessions    {}", self.ended_sessions)?;
        writeln!(f, "violations  {}", self.violations.len())?;
        write!(f, "unknown     {}", self.undecided)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_gap_is_measured_between_acknowledged_writes_across_keys() {
        let operation = |end, outcome| KvOperation {
            client: 0,
            start: Duration::ZERO,
            end: Duration::from_secs(end),
            request: KvRequest::Put { value: end },
            outcome,
        };
        let written = KvOutcome::Written(true);
        let operations = [
            (1, operation(9, written)),
            (2, operation(1, written)),
            (1, operation(4, KvOutcome::Unknown)),
            (1, operation(2, written)),
        ];
        assert_eq!(write_gap(&operations), Duration::from_secs(7));
    }
}
