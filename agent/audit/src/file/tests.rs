use std::fs::{self, File};
use std::io::Write as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tempfile::TempDir;
use weft_cluster::AuditSink as _;
use weft_config::runtime::{AuditConfig, AuditOnFull, AuditPath, AuditSinkConfig};
use weft_proto::ids::UnixMillis;

use super::{AuditError, RotatingAuditFile};
use crate::tests::{AuditTestClock, TestAuditWriter, sample_event};
use crate::{AuditLog, AuditReport, verify};

/// A temporary directory containing an audit log.
struct AuditFolder {
    folder: TempDir,
    sink: AuditSinkConfig,
}

impl AuditFolder {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let sink = AuditSinkConfig {
            path: AuditPath::File(folder.path().join("logs/audit.json")),
            mode: 0o640,
            on_full: AuditOnFull::Drop,
            rotate_bytes: 1 << 20,
            rotate_duration: Duration::from_secs(86_400),
            rotate_max_files: usize::MAX,
        };
        Self { folder, sink }
    }

    fn path(&self) -> PathBuf {
        self.folder.path().join("logs/audit.json")
    }

    fn open(&self) -> Result<AuditLog, AuditError> {
        let config = AuditConfig {
            enabled: true,
            sink: self.sink.clone(),
        };
        AuditLog::open(config, Arc::new(AuditTestClock::default()))
    }

    /// Simulates one agent run: opens the log, records an event for each key, and closes the log.
    fn run_agent(&self, keys: &[&str]) {
        let log = self.open().unwrap().with_node("s1");
        for key in keys {
            log.record(sample_event(key));
        }
    }

    fn append(&self, text: &[u8]) {
        let mut file = File::options().append(true).open(self.path()).unwrap();
        file.write_all(text).unwrap();
    }

    fn files(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.folder.path().join("logs")).unwrap();
        entries.map(|entry| entry.unwrap().path()).collect()
    }

    /// Verifies all files.
    fn report(&self) -> AuditReport {
        verify(&self.files(), &mut |_| ()).unwrap()
    }

    /// Returns a writer with no background thread, so that the test controls when writes happen.
    fn writer(&self) -> TestAuditWriter {
        let (file, resume) =
            RotatingAuditFile::open(&self.path(), &self.sink, UnixMillis(0)).unwrap();
        TestAuditWriter::new(Box::new(file), AuditOnFull::Drop, resume)
    }
}

#[test]
fn hash_chain_continues_after_restart() {
    let logs = AuditFolder::new();
    logs.run_agent(&["a", "b"]);
    logs.run_agent(&["c"]);
    let report = logs.report();
    assert_eq!(report.fault, None);
    // Each agent start adds one extra line to the log.
    assert_eq!((report.events, report.last_sequence), (3, 5));
    let mode = weft_base::platform::file_mode(&logs.path()).unwrap();
    assert_eq!(mode & 0o777, 0o640);
}

#[test]
fn partial_line_is_recorded_on_resume_and_log_still_verifies() {
    let logs = AuditFolder::new();
    logs.run_agent(&["a"]);
    logs.append(b"{\"sequence\":3,\"created");
    logs.run_agent(&["b"]);
    let report = logs.report();
    assert_eq!(report.fault, None);
    assert_eq!((report.events, report.incomplete_lines), (2, 1));
    let text = fs::read_to_string(logs.path()).unwrap();
    assert!(
        text.contains(r#""event_type":"resumed","node":"s1","incomplete_bytes":22,"#),
        "{text}"
    );
}

#[test]
fn hash_chain_continues_across_rotation() {
    let mut logs = AuditFolder::new();
    logs.sink.rotate_bytes = 1;
    logs.sink.rotate_max_files = 2;
    for key in ["a", "b", "c", "d", "e"] {
        logs.run_agent(&[key]);
    }
    assert_eq!(logs.files().len(), 3);
    let report = logs.report();
    assert_eq!(report.fault, None);
    // Every file except the first contains three lines. The two oldest files have been deleted.
    assert_eq!((report.first_sequence, report.last_sequence), (6, 14));
    // If the current file is missing, the agent resumes from the newest rotated file.
    fs::rename(
        logs.path(),
        logs.path().with_file_name("audit-9000000.json"),
    )
    .unwrap();
    logs.run_agent(&["f"]);
    assert_eq!(logs.report().fault, None);
    assert_eq!(logs.report().last_sequence, 17);
}

#[test]
fn file_is_rotated_after_rotate_duration() {
    let logs = AuditFolder::new();
    let mut log = logs.writer();
    for _ in 0..3 {
        log.record(&["a"]);
        assert!(log.writer.write_queued());
        log.clock.advance(43_200_000);
    }
    // The third event was recorded a day after the first, which triggers rotation.
    let finished = logs.path().with_file_name("audit-86400000000000.json");
    assert!(finished.exists(), "{:?}", logs.files());
    assert_eq!(logs.files().len(), 2);
    assert_eq!(logs.report().events, 3);
    assert_eq!(logs.report().fault, None);
}

#[test]
fn external_rotation_is_detected_without_signal() {
    let logs = AuditFolder::new();
    let mut log = logs.writer();
    let mut write = |key| {
        log.record(&[key]);
        assert!(log.writer.write_queued());
    };
    write("a");
    fs::rename(logs.path(), logs.path().with_extension("json.1")).unwrap();
    write("b");
    // Simulate logrotate's `copytruncate` mode.
    fs::copy(logs.path(), logs.path().with_extension("json.2")).unwrap();
    File::options()
        .write(true)
        .open(logs.path())
        .unwrap()
        .set_len(0)
        .unwrap();
    write("c");
    let report = logs.report();
    assert_eq!(report.fault, None);
    assert_eq!((report.events, report.last_sequence), (3, 6));
}

#[test]
fn file_written_by_other_program_is_rotated_unmodified() {
    let logs = AuditFolder::new();
    fs::create_dir(logs.folder.path().join("logs")).unwrap();
    let others =
        "{\"created_at\":\"2020-12-08T12:30:29Z\",\"event_type\":\"audit\",\"payload\":{}}\n";
    fs::write(logs.path(), others).unwrap();
    logs.run_agent(&["a"]);
    let report = verify(&[logs.path()], &mut |_| ()).unwrap();
    assert_eq!((report.events, report.fault), (1, None));
    let kept = logs.path().with_file_name("audit-0.json");
    assert_eq!(fs::read_to_string(kept).unwrap(), others);
}

#[test]
fn second_agent_cannot_open_same_log_file() {
    let logs = AuditFolder::new();
    let _first = logs.open().unwrap();
    let Err(AuditError::File { cause, .. }) = logs.open() else {
        panic!("the second agent uses it too");
    };
    assert!(
        cause.to_string().contains("another agent writes to it"),
        "{cause}"
    );
}

#[test]
fn log_can_be_reopened_while_inherited_descriptor_is_open() {
    let logs = AuditFolder::new();
    let open = || RotatingAuditFile::open(&logs.path(), &logs.sink, UnixMillis(0));
    let (first, _) = open().unwrap();
    // A child process has such a descriptor between its `fork` and its `exec`.
    let _inherited = first.current.file.try_clone().unwrap();
    drop(first);
    open().unwrap();
}

#[test]
fn named_pipe_is_rejected_as_log_file() {
    let logs = AuditFolder::new();
    fs::create_dir(logs.folder.path().join("logs")).unwrap();
    let created = std::process::Command::new("mkfifo")
        .arg(logs.path())
        .status();
    assert!(created.unwrap().success());
    let Err(AuditError::File { cause, .. }) = logs.open() else {
        panic!("it was accepted");
    };
    assert!(cause.to_string().contains("type = \"stdout\""), "{cause}");
}
