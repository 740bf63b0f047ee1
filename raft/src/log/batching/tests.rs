//! Tests of `LogFrontend`, using an engine that blocks each write until the test releases it.

use std::collections::BTreeMap;
use std::sync::mpsc;

use super::state::WriterWork;
use super::*;
use crate::log::EntryKind;
use crate::log::bounds::LogBounds;
use crate::log::engine::{RecordLocation, WriteBatch};

/// Generous timeout that only expires if the writer thread has panicked.
const LONG: Duration = Duration::from_secs(30);

/// The durable entries, by offset.
type Disk = Arc<Mutex<BTreeMap<u32, LogEntry>>>;

struct GatedEngine {
    /// Each message received on this channel allows one batch to be written.
    go: mpsc::Receiver<()>,
    disk: Disk,
}

impl LogEngine for GatedEngine {
    fn commit(&mut self, batch: WriteBatch<'_>) -> io::Result<()> {
        self.go.recv().map_err(io::Error::other)?;
        for queued in batch.queued {
            let LogChange::Append(entries) = &queued.op else {
                continue;
            };
            for entry in entries {
                let mut disk = self.disk.lock();
                let offset = u32::try_from(disk.len()).unwrap() + 1;
                disk.insert(offset, entry.clone());
                let len = u32::try_from(entry.body.len()).unwrap();
                batch.locations.push(RecordLocation {
                    unit: 1,
                    offset,
                    len,
                });
            }
        }
        Ok(())
    }

    fn free_unused_space(&mut self) -> io::Result<()> {
        Ok(())
    }

    fn idle(&mut self) -> io::Result<()> {
        Ok(())
    }

    fn close(&mut self) -> io::Result<()> {
        Ok(())
    }
}

struct FromDisk(Disk);

impl EntryFetcher for FromDisk {
    fn fetch(
        &self,
        first: u64,
        places: &[RecordLocation],
        out: &mut Vec<LogEntry>,
    ) -> io::Result<()> {
        let disk = self.0.lock();
        for (index, place) in (first..).zip(places) {
            assert_eq!(place.unit, 1, "entry {index} is not on disk yet");
            out.push(disk[&place.offset].clone());
        }
        Ok(())
    }
}

struct World {
    /// Declared first so that it is dropped first. This unblocks the writer thread when a test fails, which would
    /// otherwise hang.
    go: mpsc::Sender<()>,
    front: LogFrontend,
    flushed: (mpsc::Sender<()>, mpsc::Receiver<()>),
}

impl World {
    /// Creates a frontend with a cache size of 0, so that only unwritten entries are cached.
    fn new() -> Self {
        let (go, allowed) = mpsc::channel();
        let disk = Disk::default();
        let engine = GatedEngine {
            go: allowed,
            disk: disk.clone(),
        };
        let limits = LogStoreLimits {
            cache_bytes: 0,
            idle_after: Duration::from_secs(3_600),
        };
        let front = LogFrontend::start(
            "test-log",
            Box::new(engine),
            Box::new(FromDisk(disk)),
            RecoveredLog::default(),
            limits,
            Arc::default(),
        );
        Self {
            front: front.unwrap(),
            go,
            flushed: mpsc::channel(),
        }
    }

    fn flushed(&self) -> FlushCallback {
        let reported = self.flushed.0.clone();
        Box::new(move |done| {
            if done.is_ok() {
                reported.send(()).ok();
            }
        })
    }

    /// Appends one entry per string in `bodies`, starting at index `first`.
    fn append(&self, first: u64, bodies: &[&str]) {
        let entries = (first..).zip(bodies).map(|(index, body)| LogEntry {
            position: at(index),
            kind: EntryKind::Normal,
            body: Bytes::copy_from_slice(body.as_bytes()),
        });
        self.front
            .append(entries.collect(), self.flushed())
            .unwrap();
    }

    /// Waits until the writer has drained the queue and is blocked in the engine.
    fn wait_until_drained(&self) {
        while !self.front.shared.inner.lock().queue.is_empty() {
            std::thread::yield_now();
        }
    }

    /// Releases one batch and waits for its `calls` flush callbacks.
    fn write(&self, calls: usize) {
        self.go.send(()).unwrap();
        for _ in 0..calls {
            self.flushed.1.recv_timeout(LONG).unwrap();
        }
    }

    fn read(&self, start: u64, end: u64) -> Vec<String> {
        let read = self.front.read(start, end, usize::MAX).unwrap();
        let indexes: Vec<u64> = read.iter().map(|entry| entry.position.index).collect();
        assert_eq!(indexes, (start..end).collect::<Vec<_>>());
        read.iter()
            .map(|entry| String::from_utf8(entry.body.to_vec()).unwrap())
            .collect()
    }

    fn cached(&self) -> usize {
        self.front.shared.inner.lock().cache.len()
    }
}

fn at(index: u64) -> LogPosition {
    LogPosition {
        term: 1,
        leader: 0,
        index,
    }
}

#[test]
fn entry_is_cached_until_written_to_disk() {
    let world = World::new();
    world.append(0, &["a"]);
    world.wait_until_drained();
    world.append(1, &["b", "c"]);
    world.write(1);
    assert_eq!(world.cached(), 2, "the first needs no memory any more");
    assert_eq!(world.read(0, 3), ["a", "b", "c"]);
    world.write(1);
    assert_eq!(world.cached(), 0);
    assert_eq!(world.read(0, 3), ["a", "b", "c"]);
}

#[test]
fn truncation_during_write_does_not_expose_old_entries() {
    let world = World::new();
    world.append(0, &["a", "old b", "old c"]);
    world.wait_until_drained();
    let cut = world.front.truncate_after(Some(at(0)), world.flushed());
    cut.unwrap();
    world.append(1, &["new b"]);
    world.write(1);
    assert_eq!(world.read(0, 2), ["a", "new b"]);
    world.write(2);
    assert_eq!(world.read(0, 2), ["a", "new b"]);
}

#[test]
fn queued_truncation_only_affects_earlier_appends() {
    let world = World::new();
    world.append(0, &["a"]);
    world.wait_until_drained();
    world.append(1, &["old b", "old c"]);
    world
        .front
        .truncate_after(Some(at(1)), world.flushed())
        .unwrap();
    world.append(2, &["new c", "d"]);
    world.write(1);
    world.write(3);
    assert_eq!(world.cached(), 0, "all of them have their places");
    assert_eq!(world.read(0, 4), ["a", "old b", "new c", "d"]);
}

#[test]
fn purge_during_write_keeps_remaining_entries_readable() {
    let world = World::new();
    world.append(0, &["a", "b", "c"]);
    world.wait_until_drained();
    world.front.purge(at(0), world.flushed()).unwrap();
    world.write(1);
    assert_eq!(world.read(1, 3), ["b", "c"]);
    world.write(1);
    assert_eq!(world.read(1, 3), ["b", "c"]);
}

/// Engine that records the durable log bounds after each write.
struct RecordingEngine(Arc<Mutex<Vec<LogBounds>>>);

impl LogEngine for RecordingEngine {
    fn commit(&mut self, batch: WriteBatch<'_>) -> io::Result<()> {
        let mut writes = self.0.lock();
        let mut durable = writes.last().cloned().unwrap_or_default();
        for queued in batch.queued {
            if let LogChange::Append(entries) = &queued.op {
                durable.append(entries[0].position.index, entries.last().unwrap().position);
            }
        }
        durable.state.committed = batch.committed.unwrap_or(durable.state.committed);
        writes.push(durable);
        Ok(())
    }

    fn free_unused_space(&mut self) -> io::Result<()> {
        Ok(())
    }

    fn idle(&mut self) -> io::Result<()> {
        Ok(())
    }

    fn close(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn idle_writer_does_not_persist_commit_position_of_queued_entries() {
    let writes = Arc::default();
    let front = LogFrontend::without_thread(
        Box::new(RecordingEngine(Arc::clone(&writes))),
        Box::new(FromDisk(Disk::default())),
        RecoveredLog::default(),
        LogStoreLimits {
            cache_bytes: 0,
            idle_after: Duration::ZERO,
        },
        Arc::default(),
    );
    let WriterOwner::Caller(writer) = &front.writer else {
        panic!("the test is the writer");
    };
    let entry = LogEntry {
        position: at(0),
        kind: EntryKind::Normal,
        body: Bytes::new(),
    };

    // Simulate an append and a commit from the leader that arrive between the writer's idle wakeup and its write of the
    // commit position.
    assert!(matches!(writer.lock().wait(true), WriterWork::Idle));
    front.append(vec![entry], Box::new(drop)).unwrap();
    front.save_committed(Some(at(0))).unwrap();
    writer.lock().write_committed().unwrap();
    assert_eq!(*writes.lock(), [], "a crash now must find no commit");

    assert!(front.write_queued());
    let durable = writes.lock().pop().unwrap().state;
    assert_eq!(durable.last, Some(at(0)));
    assert_eq!(durable.committed, Some(at(0)));
}
