//! Cuts the power during random workloads, and compares the recovered log with an in-memory reference log.

use std::io;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use weft_raft::log::disk::fault::{FaultDisk, FaultPlan};
use weft_raft::log::{
    EntryKind, LogEntry, LogError, LogPosition, LogState, LogStore, MemoryLog, WalOptions,
    WriteAheadLog,
};

use super::{SeededRandom, at, is_long_form, log_contents, open, options, rounds};

/// Opens a log that writes an end marker as soon as its queue is empty, so that power cuts also tear marker records.
fn open_with_eager_end_marks(disk: &FaultDisk) -> Result<WriteAheadLog, LogError> {
    WriteAheadLog::open(
        Arc::new(disk.clone()),
        WalOptions {
            idle_after: Duration::ZERO,
            ..options()
        },
    )
}

#[derive(Clone, Debug)]
enum Call {
    Append(Vec<LogEntry>),
    Truncate(Option<LogPosition>),
    Purge(LogPosition),
    Vote(Bytes),
    Committed(LogPosition),
}

impl Call {
    fn on(&self, log: &dyn LogStore, flushed: weft_raft::log::FlushCallback) -> io::Result<()> {
        match self {
            Self::Append(entries) => log.append(entries.clone(), flushed),
            Self::Truncate(last) => log.truncate_after(*last, flushed),
            Self::Purge(up_to) => log.purge(*up_to, flushed),
            Self::Vote(vote) => log.save_vote(vote.clone(), flushed),
            Self::Committed(position) => log.save_committed(Some(*position)),
        }
    }
}

/// Generates a random operation that a Raft node could validly perform next on `log`.
fn random_call(random: &mut SeededRandom, log: &MemoryLog, term: &mut u64) -> Call {
    let state = log.state();
    let next = state.last.map_or(0, |p| p.index + 1);
    let committed = state
        .committed
        .map_or(0, |p| p.index + 1)
        .max(state.purged.map_or(0, |p| p.index + 1));
    match random.below(20) {
        0 | 1 if next > committed => {
            // Like a real follower, only truncate uncommitted entries.
            *term += 1;
            let keep = committed + random.below(next - committed);
            Call::Truncate(keep.checked_sub(1).map(|index| match state.purged {
                Some(purged) if purged.index == index => purged,
                _ => log.read(index, index + 1, 0).unwrap()[0].position,
            }))
        }
        2 if committed > 0 => Call::Purge(at(*term, committed - 1)),
        3 if random.below(6) == 0 => Call::Purge(at(*term, next + random.below(20))),
        4 | 5 => Call::Vote(Bytes::from(vec![
            random.below(256) as u8;
            random.below(40) as usize
        ])),
        6..=8 if next > committed => {
            Call::Committed(at(*term, committed + random.below(next - committed)))
        }
        _ => {
            let count = 1 + random.below(4);
            let entries = (next..next + count)
                .map(|index| random_entry(random, *term, index))
                .collect();
            Call::Append(entries)
        }
    }
}

fn random_entry(random: &mut SeededRandom, term: u64, index: u64) -> LogEntry {
    let len = [
        0,
        8,
        8 + random.below(300),
        random.below(2_000),
        random.below(12_000),
    ][random.below(5) as usize];
    let body: Vec<u8> = (0..len).map(|_| random.below(256) as u8).collect();
    LogEntry {
        position: at(term, index),
        kind: EntryKind::Normal,
        body: body.into(),
    }
}

/// The operations issued before the disk failed. The first `acked` operations were acknowledged.
struct LogRun {
    calls: Vec<Call>,
    acked: usize,
}

/// Issues up to `count` random operations, stopping early if the disk fails. Randomly waits for completion, so that
/// batch sizes vary.
fn run_random_calls(
    random: &mut SeededRandom,
    disk: &FaultDisk,
    base: &MemoryLog,
    count: u64,
    term: &mut u64,
) -> Option<LogRun> {
    let log = if random.below(2) == 0 {
        open(disk)
    } else {
        open_with_eager_end_marks(disk)
    }
    .ok()?;
    let acked = Arc::new(Mutex::new(0));
    let (done, acks) = mpsc::channel();
    let mut log_run = LogRun {
        calls: Vec::new(),
        acked: 0,
    };
    let mut in_flight = 0;
    for _ in 0..count {
        let call = random_call(random, base, term);
        let number = log_run.calls.len() + 1;
        let acked = Arc::clone(&acked);
        let done = done.clone();
        let flushed = Box::new(move |outcome: io::Result<()>| {
            if outcome.is_ok() {
                *acked.lock() = number;
            }
            let _ = done.send(outcome.is_ok());
        });
        if call.on(&log, flushed).is_err() {
            break;
        }
        call.on(base, Box::new(|_| ())).unwrap();
        in_flight += u64::from(!matches!(call, Call::Committed(_)));
        log_run.calls.push(call);
        // Randomly either wait for all pending operations or let them queue up.
        let steps_to_wait = if random.below(3) == 0 { in_flight } else { 0 };
        for _ in 0..steps_to_wait {
            in_flight -= 1;
            let _ = acks.recv();
        }
    }
    drop(log);
    log_run.acked = *acked.lock();
    Some(log_run)
}

/// Builds a reference log by applying `calls` on top of `base`.
fn replay(base: &(LogState, Vec<LogEntry>), calls: &[Call]) -> MemoryLog {
    let log = MemoryLog::new();
    let (state, entries) = base;
    if let Some(purged) = state.purged {
        log.purge(purged, Box::new(|_| ())).unwrap();
    }
    log.append(entries.clone(), Box::new(|_| ())).unwrap();
    log.save_vote(state.vote.clone().unwrap_or_default(), Box::new(|_| ()))
        .unwrap();
    log.save_committed(state.committed).unwrap();
    for call in calls {
        call.on(&log, Box::new(|_| ())).unwrap();
    }
    log
}

/// Returns the log contents normalized for comparison. A missing vote counts as empty, and the commit position is
/// ignored because it may lag.
fn comparable(log: &dyn LogStore) -> (LogState, Vec<LogEntry>) {
    let (mut state, entries) = log_contents(log);
    state.vote.get_or_insert_default();
    state.committed = None;
    (state, entries)
}

/// Asserts that the recovered log equals the reference log after some prefix of the operations that includes all
/// acknowledged operations.
///
/// The last append may survive partially, because its entries are separate records.
fn check_recovered_log(
    log: &WriteAheadLog,
    base: &(LogState, Vec<LogEntry>),
    log_run: &LogRun,
    seed: u64,
) {
    let found = comparable(log);
    let last_found = found.0.last;
    for kept in log_run.acked..=log_run.calls.len() {
        if comparable(&replay(base, &log_run.calls[..kept])) == found {
            return;
        }
        let Some(Call::Append(entries)) = log_run.calls.get(kept) else {
            continue;
        };
        for part in 1..entries.len() {
            let mut calls = log_run.calls[..kept].to_vec();
            calls.push(Call::Append(entries[..part].to_vec()));
            if comparable(&replay(base, &calls)) == found {
                return;
            }
        }
    }
    panic!(
        "seed {seed}: no number of calls from {} to {} explains last {last_found:?}; calls {:#?}",
        log_run.acked,
        log_run.calls.len(),
        log_run
            .calls
            .iter()
            .map(|c| format!("{c:?}").chars().take(120).collect::<String>())
            .collect::<Vec<_>>()
    );
}

#[test]
fn power_cuts_preserve_acknowledged_writes() {
    for seed in rounds(60) {
        let mut random = SeededRandom::new(seed + 1);
        let mut disk = FaultDisk::new();
        let mut base = (LogState::default(), Vec::new());
        let mut term = 1;
        for cut in 0..6 {
            disk.plan(FaultPlan {
                dies_at_change: Some(random.below(60)),
                ..FaultPlan::default()
            });
            let model = replay(&base, &[]);
            let log_run =
                run_random_calls(&mut random, &disk, &model, 60, &mut term).unwrap_or(LogRun {
                    calls: Vec::new(),
                    acked: 0,
                });
            if random.below(3) == 0 {
                // Simulate a process crash without a power cut. Unsynced writes remain visible but are not durable.
                disk.plan(FaultPlan::default());
            } else {
                disk = disk.after_power_cut(seed * 31 + cut);
            }
            let log = open(&disk).unwrap_or_else(|e| panic!("seed {seed}, cut {cut}: {e}"));
            check_recovered_log(&log, &base, &log_run, seed);
            base = log_contents(&log);
            let committed = base.0.committed;
            assert!(
                committed.is_none_or(|c| base.0.last.is_some_and(|l| l.index >= c.index)),
                "seed {seed}"
            );
            drop(log);
        }
    }
}

#[test]
fn log_recovers_from_power_cut_at_every_disk_operation() {
    // Run a fixed workload that rotates, truncates, purges and recycles, and cut the power at each disk operation in
    // turn.
    let workload = |random: &mut SeededRandom, disk: &FaultDisk| {
        let mut term = 1;
        run_random_calls(random, disk, &MemoryLog::new(), 50, &mut term)
    };
    let whole = FaultDisk::new();
    whole.plan(FaultPlan::default());
    let _ = workload(&mut SeededRandom::new(77), &whole);
    let changes = whole.changes();
    assert!(changes > 100, "the workload made only {changes} changes");
    let base = (LogState::default(), Vec::new());
    for change in 0..changes {
        for seed in (0..3).filter(|seed| is_long_form() || *seed == change % 3) {
            let disk = FaultDisk::new();
            disk.plan(FaultPlan {
                dies_at_change: Some(change),
                ..FaultPlan::default()
            });
            let log_run = workload(&mut SeededRandom::new(77), &disk).unwrap_or(LogRun {
                calls: Vec::new(),
                acked: 0,
            });
            let log = open(&disk.after_power_cut(seed))
                .unwrap_or_else(|e| panic!("change {change}, seed {seed}: {e}"));
            check_recovered_log(&log, &base, &log_run, seed);
        }
    }
}

#[test]
fn commit_position_is_not_persisted_until_log_reaches_it() {
    // When a snapshot is installed, its commit position may be saved before the purge that advances the log to that
    // position.
    let disk = FaultDisk::new();
    let log = open(&disk).unwrap();
    log.save_committed(Some(at(1, 9))).unwrap();
    let vote = || {
        let (done, waits) = mpsc::channel();
        log.save_vote(
            Bytes::from_static(b"v"),
            Box::new(move |o| done.send(o).unwrap()),
        )
        .unwrap();
        waits.recv().unwrap().unwrap();
    };
    vote();
    assert_eq!(
        open(&disk.after_power_cut(1)).unwrap().state().committed,
        None
    );
    log.purge(at(1, 9), Box::new(|_| ())).unwrap();
    vote();
    assert_eq!(
        open(&disk.after_power_cut(1)).unwrap().state().committed,
        Some(at(1, 9))
    );
}
