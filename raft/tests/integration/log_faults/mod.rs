//! Fault injection tests for the write-ahead log: power cuts, corruption and I/O errors.
//!
//! To replay one case, run `WEFT_SEED=123 cargo test -p weft-raft --test integration log_faults::power_cuts`. For an
//! extended run, use `WEFT_LOG_ROUNDS=50000 cargo test --release -p weft-raft --test integration log_faults::`.

use std::collections::BTreeMap;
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

/// A small seeded random number generator, so that a failure can be replayed.
struct SeededRandom(u64);

impl SeededRandom {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0.wrapping_mul(0x2545_F491_4F6C_DD1D) >> 32) % bound
    }

    fn new(seed: u64) -> Self {
        Self(seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1)
    }
}

/// Returns the seeds for a randomized test. `WEFT_SEED` selects a single seed, and `WEFT_LOG_ROUNDS` overrides the
/// number of rounds.
fn rounds(default: u64) -> std::ops::Range<u64> {
    let number = |name: &str| std::env::var(name).ok().and_then(|v| v.parse::<u64>().ok());
    match number("WEFT_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("WEFT_LOG_ROUNDS").unwrap_or(default),
    }
}

fn is_long_form() -> bool {
    std::env::var_os("WEFT_LOG_ROUNDS").is_some()
}

fn options() -> WalOptions {
    WalOptions {
        segment_bytes: 8 << 10,
        cache_bytes: 500,
        idle_after: Duration::from_secs(3_600),
        ..WalOptions::default()
    }
}

fn open(disk: &FaultDisk) -> Result<WriteAheadLog, LogError> {
    WriteAheadLog::open(Arc::new(disk.clone()), options())
}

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

fn at(term: u64, index: u64) -> LogPosition {
    LogPosition {
        term,
        leader: u128::from(term),
        index,
    }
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

/// Returns the state and all entries of `log`.
fn log_contents(log: &dyn LogStore) -> (LogState, Vec<LogEntry>) {
    let state = log.state();
    let next = state.last.map_or(0, |p| p.index + 1);
    let kept = log.usage().entries;
    let entries = log.read(next - kept, next, usize::MAX).unwrap();
    (state, entries)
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
    assert!(changes > 100, "the story made {changes} changes only");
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

/// Builds a cleanly closed log with several segments. Returns its files and its expected contents.
fn sample() -> (BTreeMap<String, Vec<u8>>, (LogState, Vec<LogEntry>)) {
    let disk = FaultDisk::new();
    let log = open(&disk).unwrap();
    let mut random = SeededRandom::new(5);
    let (done, waits) = mpsc::channel();
    let callback = || -> weft_raft::log::FlushCallback {
        let done = done.clone();
        Box::new(move |outcome| done.send(outcome).unwrap())
    };
    log.save_vote(Bytes::from_static(b"a vote"), callback())
        .unwrap();
    for index in 0..120 {
        let body = vec![index as u8; 40 + random.below(300) as usize];
        let kind = EntryKind::Normal;
        log.append(
            vec![LogEntry {
                position: at(1, index),
                kind,
                body: body.into(),
            }],
            callback(),
        )
        .unwrap();
        waits.recv().unwrap().unwrap();
    }
    log.truncate_after(Some(at(1, 109)), callback()).unwrap();
    log.save_committed(Some(at(1, 100))).unwrap();
    log.purge(at(1, 30), callback()).unwrap();
    waits.iter().take(3).for_each(|outcome| outcome.unwrap());
    let kept = log_contents(&log);
    drop(log);
    (disk.contents(), kept)
}

/// Opens a log from possibly corrupted files and returns its contents.
fn reopen(files: &BTreeMap<String, Vec<u8>>) -> Result<(LogState, Vec<LogEntry>), LogError> {
    open(&FaultDisk::of(files)).map(|log| log_contents(&log))
}

fn names_file_and_offset(error: &LogError, file: &str) -> bool {
    let message = error.to_string();
    message.contains(file) && message.contains("offset") && message.contains("rejoin")
}

#[test]
fn flipped_bits_are_detected_or_harmless() {
    let (files, kept) = sample();
    let names: Vec<&String> = files.keys().collect();
    assert!(names.len() >= 4, "{names:?}");
    let mut detected = 0;
    let mut harmless = 0;
    for seed in rounds(300) {
        let mut random = SeededRandom::new(seed + 1);
        let name = names[random.below(names.len() as u64) as usize];
        let mut damaged = files.clone();
        let bytes = damaged.get_mut(name).unwrap();
        let bit = random.below(bytes.len() as u64 * 8) as usize;
        bytes[bit / 8] ^= 1 << (bit % 8);
        match reopen(&damaged) {
            Ok(found) => {
                assert_eq!(
                    found, kept,
                    "seed {seed}: bit {bit} of {name} changed the log silently"
                );
                harmless += 1;
            }
            Err(e) => {
                assert!(
                    names_file_and_offset(&e, name) && e.must_rejoin(),
                    "seed {seed}: {e}"
                );
                detected += 1;
            }
        }
    }
    println!("{detected} detected, {harmless} harmless");
}

#[test]
fn corrupting_any_byte_never_changes_log_silently() {
    let (files, kept) = sample();
    let step = if is_long_form() { 5 } else { 29 };
    let mut guarded = 0;
    for (name, whole) in &files {
        for at in (0..whole.len()).step_by(step) {
            let mut damaged = files.clone();
            damaged.get_mut(name).unwrap()[at] ^= 0x10;
            match reopen(&damaged) {
                Ok(found) => assert_eq!(found, kept, "byte {at} of {name}"),
                Err(_) => guarded += 1,
            }
        }
    }
    assert!(
        guarded * step > 20_000,
        "only {guarded} bytes of the sample are guarded"
    );
}

#[test]
fn truncated_segment_files_are_detected() {
    let (files, kept) = sample();
    let names: Vec<&String> = files.keys().collect();
    for seed in rounds(60) {
        let mut random = SeededRandom::new(seed + 1);
        let name = names[random.below(names.len() as u64) as usize];
        let mut damaged = files.clone();
        let bytes = damaged.get_mut(name).unwrap();
        bytes.truncate(random.below(bytes.len() as u64) as usize);
        match reopen(&damaged) {
            Ok(found) => assert_eq!(found, kept, "seed {seed}: {name} shortened"),
            Err(e) => assert!(names_file_and_offset(&e, name), "seed {seed}: {e}"),
        }
    }
}

#[test]
fn missing_segment_file_is_detected() {
    let (files, _) = sample();
    for name in files.keys().filter(|name| name.starts_with("segment-")) {
        let mut damaged = files.clone();
        damaged.remove(name);
        let error = reopen(&damaged)
            .err()
            .unwrap_or_else(|| panic!("{name} is missing and nobody noticed"));
        assert!(matches!(error, LogError::Missing { .. }), "{error}");
        assert!(names_file_and_offset(&error, name), "{name}: {error}");
    }
}

/// Returns the files of a log that was not closed cleanly, as after the process is killed.
fn files_after_kill(entries: u64, each_synced: bool) -> BTreeMap<String, Vec<u8>> {
    let disk = FaultDisk::new();
    let log = open(&disk).unwrap();
    let (done, waits) = mpsc::channel();
    for index in 0..entries {
        let body = Bytes::from_static(&[9; 100]);
        let kind = EntryKind::Normal;
        let done = done.clone();
        let entry = LogEntry {
            position: at(1, index),
            kind,
            body,
        };
        log.append(vec![entry], Box::new(move |o| done.send(o).unwrap()))
            .unwrap();
        if each_synced {
            waits.recv().unwrap().unwrap();
        }
    }
    if !each_synced {
        waits.iter().take(entries as usize).for_each(|o| o.unwrap());
    }
    let files = disk.contents();
    drop(log);
    files
}

/// On-disk size of a record written by [`files_after_kill`], which has a 100-byte body.
const RECORD: usize = 160;
const FIRST: usize = 4_096;

#[test]
fn recovery_drops_torn_last_record() {
    let mut files = files_after_kill(3, true);
    let segment = files.get_mut("segment-0000000000000001.wal").unwrap();
    segment[FIRST + 2 * RECORD + 90] ^= 1;
    let disk = FaultDisk::of(&files);
    let log = open(&disk).unwrap();
    assert_eq!(log.state().last, Some(at(1, 1)));
    drop(log);
    let log = open(&disk).unwrap();
    assert_eq!(log.state().last, Some(at(1, 1)), "and stays dropped");
}

#[test]
fn leftovers_of_torn_write_are_not_recovered_later() {
    // Each record fills exactly one page, so that rewriting the first record does not overwrite the later records with
    // padding.
    let page = |index: u64| LogEntry {
        position: at(1, index),
        kind: EntryKind::Normal,
        body: vec![3; 4_040].into(),
    };
    let append = |log: &WriteAheadLog, entries: Vec<LogEntry>| {
        let (done, waits) = mpsc::channel();
        log.append(entries, Box::new(move |o| done.send(o).unwrap()))
            .unwrap();
        waits.recv().unwrap().unwrap();
    };
    let options = || WalOptions {
        segment_bytes: 64 << 10,
        ..options()
    };
    let disk = FaultDisk::new();
    let log = WriteAheadLog::open(Arc::new(disk.clone()), options()).unwrap();
    append(&log, (0..4).map(page).collect());
    let mut files = disk.contents();
    files.get_mut("segment-0000000000000001.wal").unwrap()[FIRST + 90] ^= 1;
    let disk = FaultDisk::of(&files);
    let log = WriteAheadLog::open(Arc::new(disk.clone()), options()).unwrap();
    assert_eq!(log.state().last, None);
    append(&log, vec![page(0)]);
    let reopened =
        WriteAheadLog::open(Arc::new(FaultDisk::of(&disk.contents())), options()).unwrap();
    assert_eq!(reopened.state().last, Some(at(1, 0)));
}

#[test]
fn invalid_record_before_later_batch_is_reported_as_corruption() {
    let mut files = files_after_kill(3, true);
    let name = "segment-0000000000000001.wal";
    files.get_mut(name).unwrap()[FIRST + RECORD + 90] ^= 1;
    let error = reopen(&files).unwrap_err();
    assert!(
        matches!(&error, LogError::Corrupt { offset, .. } if *offset == (FIRST + RECORD) as u64),
        "{error}"
    );
    files.get_mut(name).unwrap()[FIRST + RECORD..FIRST + 2 * RECORD].fill(0);
    let error = reopen(&files).unwrap_err();
    assert!(matches!(error, LogError::Corrupt { .. }), "zeroed: {error}");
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

#[test]
fn segment_from_another_log_is_rejected() {
    let (mut files, _) = sample();
    let disk = FaultDisk::new();
    let log = WriteAheadLog::open(
        Arc::new(disk.clone()),
        WalOptions {
            salt: 99,
            ..options()
        },
    )
    .unwrap();
    drop(log);
    let foreign = disk
        .contents()
        .remove("segment-0000000000000001.wal")
        .unwrap();
    let newest = files
        .keys()
        .rfind(|name| name.starts_with("segment-"))
        .unwrap()
        .clone();
    files.insert(newest.clone(), foreign);
    let error = reopen(&files).unwrap_err();
    assert!(names_file_and_offset(&error, &newest), "{error}");
}

#[test]
fn newer_format_is_reported_as_version_error() {
    let (mut files, _) = sample();
    let name = files.keys().next().unwrap().clone();
    let bytes = files.get_mut(&name).unwrap();
    bytes[8] = 9;
    let crc = crc32c::crc32c(&bytes[..96]);
    bytes[96..100].copy_from_slice(&crc.to_le_bytes());
    let error = reopen(&files).unwrap_err();
    assert!(
        matches!(error, LogError::Version { found: 9, .. }),
        "{error}"
    );
}

/// Appends until an error; returns how many appends were acknowledged, and the error.
fn append_until_error(log: &WriteAheadLog, max: u64) -> (u64, Option<String>) {
    for index in 0..max {
        let (done, waits) = mpsc::channel();
        let kind = EntryKind::Normal;
        let body = Bytes::from_static(&[1; 300]);
        let flushed = Box::new(move |outcome: io::Result<()>| done.send(outcome).unwrap());
        let outcome = log.append(
            vec![LogEntry {
                position: at(1, index),
                kind,
                body,
            }],
            flushed,
        );
        let outcome = outcome.and_then(|()| waits.recv().unwrap());
        if let Err(e) = outcome {
            return (index, Some(e.to_string()));
        }
    }
    (max, None)
}

#[test]
fn failed_write_or_sync_poisons_log() {
    let mut ended = 0;
    for number in 0..60 {
        for plan in [
            FaultPlan {
                write_error_at: Some(number),
                ..FaultPlan::default()
            },
            FaultPlan {
                sync_error_at: Some(number),
                ..FaultPlan::default()
            },
        ] {
            let disk = FaultDisk::new();
            let log = open(&disk).unwrap();
            disk.plan(plan);
            let (acked, error) = append_until_error(&log, 200);
            let Some(error) = error else {
                // The fault hit the preallocation thread, which only discards its incomplete spare file.
                assert_eq!(log_contents(&log).0.last, Some(at(1, acked - 1)));
                continue;
            };
            ended += 1;
            assert!(error.contains("os error 5"), "{plan:?}: {error}");
            let poisoned = [
                log.append(Vec::new(), Box::new(|_| ())).unwrap_err(),
                log.save_vote(Bytes::new(), Box::new(|_| ())).unwrap_err(),
                log.purge(at(1, 0), Box::new(|_| ())).unwrap_err(),
                log.truncate_after(None, Box::new(|_| ())).unwrap_err(),
                log.save_committed(None).unwrap_err(),
                log.read(0, 1, 1).unwrap_err(),
            ];
            for refused in poisoned {
                assert!(
                    matches!(LogError::of(&refused), Some(LogError::Poisoned { .. })),
                    "{plan:?}: {refused}"
                );
            }
            drop(log);
            let survivor = open(&disk.after_power_cut(number)).unwrap();
            let kept = survivor.state().last.map_or(0, |p| p.index + 1);
            assert!(kept >= acked, "{plan:?}: {acked} acknowledged, {kept} kept");
        }
    }
    assert!(ended > 60, "only {ended} of 120 faults hit the writer");
}

#[test]
fn stats_count_entries_bytes_and_syncs() {
    let log = open(&FaultDisk::new()).unwrap();
    let (acked, _) = append_until_error(&log, 50);
    let stats = log.stats();
    assert_eq!(
        (stats.entries, stats.calls, stats.body_bytes),
        (acked, acked, acked * 300)
    );
    assert!(
        stats.fsyncs >= 50 && stats.written_bytes > stats.body_bytes,
        "{stats:?}"
    );
    assert_eq!(stats.fsync_buckets.iter().sum::<u64>(), stats.fsyncs);
    assert_eq!(stats.batch_buckets.iter().sum::<u64>(), stats.batches);
}
