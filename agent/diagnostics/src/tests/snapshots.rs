//! Tests how `servers.snapshots` combines the timer's status file with the files in the default directory.

use weft_proto::ids::UnixMillis;

use super::{NOW, healthy_facts};
use crate::SnapshotRunStatus;
use crate::local_test::{LocalTest, LocalTestOutput};

const HOUR_MILLIS: u64 = 3_600_000;
const BUCKET: &str = "s3://backups/weft/";

fn run(hours_ago: u64, destination: &str, error: Option<&str>) -> String {
    let finished_at = UnixMillis(NOW.get() - hours_ago * HOUR_MILLIS);
    SnapshotRunStatus::new(finished_at, Some(destination.to_owned()), error).to_json()
}

/// Returns the status and the detail of the check, for this status file and this age of the newest local snapshot.
fn check(status_file: &str, file_hours_ago: Option<u64>) -> String {
    let mut facts = healthy_facts();
    for (test, result) in &mut facts.tests {
        *result = Ok(match (test, file_hours_ago) {
            (LocalTest::TextFile(_), _) => LocalTestOutput::Text(status_file.to_owned()),
            (LocalTest::NewestFile { .. }, Some(hours)) => LocalTestOutput::ModifiedAt {
                millis: NOW.get() - hours * HOUR_MILLIS,
            },
            _ => LocalTestOutput::Empty,
        });
    }
    let (Ok(verdict) | Err(verdict)) = crate::snapshots::saved_regularly(&facts);
    format!("{}: {}", verdict.status(), verdict.detail())
}

#[test]
fn recent_upload_passes_whatever_the_directory_contains() {
    for file_hours_ago in [None, Some(100)] {
        assert_eq!(
            check(&run(2, BUCKET, None), file_hours_ago),
            "passing: 2 h ago, in s3://backups/weft/"
        );
    }
}

#[test]
fn old_upload_is_reported() {
    assert_eq!(
        check(&run(72, BUCKET, None), None),
        "warning: the newest snapshot in s3://backups/weft/ is 3 days old"
    );
}

#[test]
fn failed_run_is_reported_until_a_later_snapshot_exists() {
    let failed = run(2, BUCKET, Some("AccessDenied"));
    assert_eq!(
        check(&failed, Some(3)),
        "warning: the last snapshot failed 2 h ago: AccessDenied"
    );
    assert_eq!(check(&failed, Some(1)), "passing: 1 h ago");
}

#[test]
fn status_does_not_hide_deleted_local_snapshots() {
    assert_eq!(
        check(&run(2, "/var/backups/weft/", None), None),
        "warning: there is no snapshot in /var/backups/weft"
    );
}

#[test]
fn invalid_status_file_does_not_pass() {
    for text in ["", "{}"] {
        let result = check(text, Some(1));
        assert!(
            result.starts_with("warning: the result of the last snapshot is unknown"),
            "{result}"
        );
    }
}
