//! Shared test helpers, and tests for the writer using a fake disk.

use std::io::{self, ErrorKind};
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use weft_cluster::AuditEvent;
use weft_config::runtime::AuditOnFull;
use weft_proto::clock::Clock;
use weft_proto::ids::UnixMillis;

use crate::channel::AuditChannel;
use crate::destination::AuditDestination;
use crate::file::AuditResumePoint;
use crate::health::AuditHealth;
use crate::metrics::AuditMetrics;
use crate::queue::AuditQueue;
use crate::verify::{AuditReport, verify_text};
use crate::writer::AuditWriter;

/// A manually controlled wall clock and monotonic clock.
#[derive(Default)]
pub(crate) struct AuditTestClock {
    wall_millis: AtomicU64,
    monotonic_micros: AtomicU64,
}

impl AuditTestClock {
    pub(crate) fn set(&self, wall_millis: u64, monotonic_micros: u64) {
        self.wall_millis.store(wall_millis, Ordering::SeqCst);
        self.monotonic_micros
            .store(monotonic_micros, Ordering::SeqCst);
    }

    pub(crate) fn advance(&self, millis: u64) {
        self.wall_millis.fetch_add(millis, Ordering::SeqCst);
        self.monotonic_micros
            .fetch_add(millis * 1_000, Ordering::SeqCst);
    }
}

impl Clock for AuditTestClock {
    fn monotonic(&self) -> Duration {
        Duration::from_micros(self.monotonic_micros.load(Ordering::SeqCst))
    }

    fn wall(&self) -> UnixMillis {
        UnixMillis(self.wall_millis.load(Ordering::SeqCst))
    }
}

/// Returns an event for an allowed KV write to `key`.
pub(crate) fn sample_event(key: &str) -> AuditEvent {
    AuditEvent {
        accessor: "7d1c".to_owned(),
        auth_method: "jwt".to_owned(),
        source: Some(Ipv4Addr::new(10, 0, 0, 7).into()),
        node: "web-7".to_owned(),
        verb: "PUT".to_owned(),
        route: "/v1/kv/",
        resource: key.to_owned(),
        allowed: true,
        status: 200,
        reason: String::new(),
        policy: "policy \"app\"".to_owned(),
        index: 41,
        took: Duration::from_micros(812),
    }
}

/// An audit writer that the test drives directly, with no background thread.
pub(crate) struct TestAuditWriter {
    pub(crate) channel: Arc<AuditChannel>,
    pub(crate) clock: Arc<AuditTestClock>,
    pub(crate) writer: AuditWriter,
}

impl TestAuditWriter {
    pub(crate) fn new(
        destination: Box<dyn AuditDestination>,
        on_full: AuditOnFull,
        resume: Option<AuditResumePoint>,
    ) -> Self {
        let clock = Arc::new(AuditTestClock::default());
        let channel = Arc::new(AuditChannel {
            queue: AuditQueue::default(),
            health: AuditHealth::new("/log/audit.json".to_owned(), on_full),
            metrics: AuditMetrics::default(),
            node: Arc::new(OnceLock::new()),
            clock: clock.clone(),
        });
        Self {
            writer: AuditWriter::new(channel.clone(), destination, resume),
            channel,
            clock,
        }
    }

    pub(crate) fn record(&self, keys: &[&str]) {
        for key in keys {
            let now = self.clock.monotonic();
            self.channel.queue.push(now, sample_event(key));
        }
    }

    fn refusal(&self) -> Option<String> {
        let is_backlog = self.channel.queue.is_backlog();
        self.channel.health.refusal(is_backlog)
    }
}

/// An in-memory fake disk with limited space.
#[derive(Clone, Default)]
struct TestAuditDisk(Arc<Mutex<TestAuditDiskState>>);

#[derive(Default)]
struct TestAuditDiskState {
    content: Vec<u8>,
    free_bytes: usize,
    writes: usize,
    syncs: usize,
}

impl TestAuditDisk {
    fn with_space(free_bytes: usize) -> Self {
        let disk = Self::default();
        disk.0.lock().free_bytes = free_bytes;
        disk
    }

    fn report(&self) -> AuditReport {
        verify_text(Path::new("audit.json"), &self.0.lock().content)
    }
}

impl AuditDestination for TestAuditDisk {
    fn prepare(&mut self, _now: UnixMillis) -> io::Result<bool> {
        Ok(self.0.lock().content.is_empty())
    }

    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let mut disk = self.0.lock();
        let length = data.len().min(disk.free_bytes);
        if length == 0 {
            return Err(ErrorKind::StorageFull.into());
        }
        disk.content.extend_from_slice(&data[..length]);
        disk.free_bytes -= length;
        disk.writes += 1;
        Ok(length)
    }

    fn sync(&mut self) -> io::Result<()> {
        self.0.lock().syncs += 1;
        Ok(())
    }
}

fn writer_to(disk: &TestAuditDisk, on_full: AuditOnFull) -> TestAuditWriter {
    TestAuditWriter::new(Box::new(disk.clone()), on_full, None)
}

#[test]
fn queued_events_are_batched_into_one_write() {
    let disk = TestAuditDisk::with_space(1 << 20);
    let mut log = writer_to(&disk, AuditOnFull::Drop);
    log.record(&["a"; 100]);
    assert!(log.writer.write_queued());
    let report = disk.report();
    assert_eq!((report.events, report.last_sequence), (100, 101));
    assert_eq!(report.fault, None);
    assert_eq!(disk.0.lock().writes, 1);
    let bytes = disk.0.lock().content.len() as u64;
    assert_eq!(log.channel.metrics.bytes.get(), bytes);
}

#[test]
fn changes_are_rejected_while_disk_is_full() {
    // The disk has room for one line and part of the next.
    let disk = TestAuditDisk::with_space(500);
    let mut log = writer_to(&disk, AuditOnFull::Refuse);
    log.record(&["a", "b", "c"]);
    assert_eq!(log.refusal(), None);
    assert!(!log.writer.write_queued());
    let refusal = log.refusal().unwrap();
    assert!(
        refusal.contains("/log/audit.json cannot be written"),
        "{refusal}"
    );
    // Events from requests that were already in flight are still recorded.
    log.record(&["d"]);
    assert!(!log.writer.write_queued());
    assert!(log.refusal().is_some());

    disk.0.lock().free_bytes = 1 << 20;
    assert!(log.writer.write_queued());
    assert_eq!(log.refusal(), None);
    let report = disk.report();
    assert_eq!((report.events, report.missing_events), (4, 0));
    assert_eq!(report.fault, None);
}

#[test]
fn log_records_number_of_dropped_events() {
    let disk = TestAuditDisk::with_space(0);
    let mut log = writer_to(&disk, AuditOnFull::Drop);
    let large = "x".repeat(1 << 20);
    log.record(&[large.as_str(); 20]);
    assert!(!log.writer.write_queued());
    assert_eq!(log.refusal(), None, "requests go on");

    disk.0.lock().free_bytes = 1 << 20;
    assert!(log.writer.write_queued());
    let report = disk.report();
    assert_eq!((report.events, report.missing_events), (15, 5));
    assert_eq!(report.fault, None);
}

#[test]
fn changes_are_rejected_while_queue_is_almost_full() {
    let disk = TestAuditDisk::with_space(1 << 20);
    let mut log = writer_to(&disk, AuditOnFull::Refuse);
    let large = "x".repeat(1 << 20);
    log.record(&[large.as_str(); 13]);
    assert!(log.refusal().unwrap().contains("too slowly"));
    assert!(log.writer.write_queued());
    assert_eq!(log.refusal(), None);
}

#[test]
fn written_events_are_synced_after_one_second() {
    let disk = TestAuditDisk::with_space(1 << 20);
    let mut log = writer_to(&disk, AuditOnFull::Drop);
    let syncs_after = |log: &mut TestAuditWriter, millis| {
        log.clock.advance(millis);
        assert!(log.writer.write_queued());
        disk.0.lock().syncs
    };
    log.record(&["a"]);
    assert_eq!(syncs_after(&mut log, 0), 0);
    log.record(&["b"]);
    assert_eq!(syncs_after(&mut log, 999), 0);
    assert_eq!(syncs_after(&mut log, 1), 1);
    assert_eq!(syncs_after(&mut log, 9_000), 1, "nothing was written");
}
