//! Checks the results of `weft-snapshot.timer`.

use std::time::Duration;

use crate::facts::CheckFacts;
use crate::local_test::{LocalTest, LocalTestOutput};
use crate::snapshot_status::SnapshotRunStatus;
use crate::text::rounded_duration;
use crate::verdict::{CheckProblem, CheckResult, CheckVerdict};

/// Data directory of packaged installations, which include a timer that saves a snapshot every night.
const PACKAGED_DATA_DIR: &str = "/var/lib/weft";
/// The timer's default destination.
const BACKUP_DIR: &str = "/var/backups/weft";
/// The file in which the timer records its last run, for any destination.
const STATUS_FILE: &str = "/var/backups/weft/status.json";
/// Maximum age of the newest snapshot.
const BACKUP_MAX_AGE: Duration = Duration::from_hours(48);
const FAILED_RUN_REMEDY: &str =
    "see journalctl -u weft-snapshot, correct the cause, and run systemctl start weft-snapshot";

pub(crate) fn saved_regularly(facts: &CheckFacts) -> CheckResult {
    let agent = facts.agent()?;
    let is_packaged = agent.debug_config.data_dir == PACKAGED_DATA_DIR;
    if !agent.config.server || !is_packaged {
        return Err(CheckVerdict::skipped(
            "this is not a server that was installed from a package",
        ));
    }
    let newest_file = newest_file_millis(facts)?;
    // A status is outdated if a snapshot was saved without recording one, for example by an earlier version.
    let status = last_run(facts)?.filter(|run| Some(run.finished_at_millis) >= newest_file);
    let age = |millis: u64| Duration::from_millis(facts.now.get().saturating_sub(millis));
    if let Some(run) = status {
        let age = age(run.finished_at_millis);
        if let Some(error) = run.error {
            let text = format!(
                "the last snapshot failed {} ago: {error}",
                rounded_duration(age)
            );
            let problem = CheckProblem::new(text).with_remedy(FAILED_RUN_REMEDY);
            return Ok(CheckVerdict::Warning(vec![problem]));
        }
        if let Some(elsewhere) = run
            .destination
            .filter(|place| place.trim_end_matches('/') != BACKUP_DIR)
        {
            return Ok(verdict_for_age(age, &elsewhere));
        }
    }
    Ok(match newest_file {
        Some(millis) => verdict_for_age(age(millis), BACKUP_DIR),
        None => CheckVerdict::warning(format!("there is no snapshot in {BACKUP_DIR}")),
    })
}

fn verdict_for_age(age: Duration, destination: &str) -> CheckVerdict {
    let text = rounded_duration(age);
    if age > BACKUP_MAX_AGE {
        CheckVerdict::warning(format!(
            "the newest snapshot in {destination} is {text} old"
        ))
    } else if destination == BACKUP_DIR {
        CheckVerdict::Passed(format!("{text} ago"))
    } else {
        CheckVerdict::Passed(format!("{text} ago, in {destination}"))
    }
}

fn newest_file_millis(facts: &CheckFacts) -> Result<Option<u64>, CheckVerdict> {
    let newest = facts.test(LocalTest::NewestFile {
        directory: BACKUP_DIR.to_owned(),
        suffix: ".snap".to_owned(),
    })?;
    Ok(match newest.as_ref().map_err(CheckVerdict::skipped)? {
        LocalTestOutput::ModifiedAt { millis } => Some(*millis),
        _ => None,
    })
}

fn last_run(facts: &CheckFacts) -> Result<Option<SnapshotRunStatus>, CheckVerdict> {
    let unknown = |why: String| {
        let problem =
            CheckProblem::new(format!("the result of the last snapshot is unknown: {why}"));
        CheckVerdict::Warning(vec![
            problem.with_remedy("run systemctl start weft-snapshot"),
        ])
    };
    match facts.test(LocalTest::TextFile(STATUS_FILE.to_owned()))? {
        Ok(LocalTestOutput::Text(text)) => serde_json::from_str(text)
            .map(Some)
            .map_err(|error| unknown(format!("{STATUS_FILE} is invalid: {error}"))),
        Ok(_) => Ok(None),
        Err(why) => Err(unknown(why.clone())),
    }
}
