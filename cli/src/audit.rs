//! `weft audit verify`.

use std::path::PathBuf;

use serde_json::{Value, json};
use weft_audit::AuditReport;

use super::failure::{CliExit, CliFailure, CliResult};
use super::output::{self, FormatArgs, OutputFormat, note, row};
use super::progress::TransferProgress;

/// Exit code used when the log was tampered with. Matches other negative results that are not errors, such as a denial
/// from `weft intention check`.
const CHANGED_EXIT_CODE: u8 = 2;

/// Verify audit logs
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft audit verify /var/log/weft/audit.json\n  weft audit verify -o json /var/log/weft/audit*.json"
)]
pub struct AuditArgs {
    #[command(subcommand)]
    what: AuditSubcommand,
}

#[derive(clap::Subcommand)]
enum AuditSubcommand {
    /// Check that no line of an audit log was edited, removed or inserted
    ///
    /// Each agent writes its own audit log, and all files must be from the same agent. The exit code is 2 if the log was
    /// changed. Lines that were removed from the end of the log are detected only after the agent has written another line,
    /// so compare the last line with a copy that is stored elsewhere.
    #[command(
        after_help = "Examples:\n  weft audit verify /var/log/weft/audit.json\n  weft audit verify -o json /var/log/weft/audit*.json"
    )]
    Verify(AuditVerifyArgs),
}

#[derive(clap::Args)]
struct AuditVerifyArgs {
    /// Files of the log, in any order
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    #[command(flatten)]
    format: FormatArgs,
}

pub fn run(args: AuditArgs) -> CliResult {
    match args.what {
        AuditSubcommand::Verify(args) => verify(&args),
    }
}

fn verify(args: &AuditVerifyArgs) -> CliResult {
    let sizes = args.files.iter().map(std::fs::metadata);
    let total = sizes.flatten().map(|file| file.len()).sum();
    let mut progress = TransferProgress::new("audit verify", Some(total));
    let report = weft_audit::verify(&args.files, &mut |bytes| progress.add(bytes));
    progress.finish();
    let report = report
        .map_err(|error| CliFailure::new(CliExit::Negative, format!("{error}: {}", error.cause)))?;
    match args.format.output {
        OutputFormat::Json => output::json(&report_object(&report))?,
        OutputFormat::Table => {
            output::line(verdict(&report))?;
            output::table(&rows(&report))?;
            if report.fault.is_none() {
                note!(
                    "note: this result covers only one agent; each agent writes its own audit log"
                );
            }
        }
    }
    if report.fault.is_some() {
        return Err(CliFailure::exit_with(CHANGED_EXIT_CODE));
    }
    Ok(())
}

fn verdict(report: &AuditReport) -> String {
    match &report.fault {
        None => "The audit log is intact.".to_owned(),
        Some(fault) => format!("{}:{}: {}", fault.file.display(), fault.line, fault.message),
    }
}

/// Builds the table rows that summarize the intact part of the log.
fn rows(report: &AuditReport) -> Vec<Vec<String>> {
    if report.last_sequence == 0 {
        return Vec::new();
    }
    let lines = format!("{} to {}", report.first_sequence, report.last_sequence);
    let mut rows = vec![
        row(["Events", &report.events.to_string()]),
        row(["From", &report.from]),
        row(["To", &report.to]),
        row(["Lines", &lines]),
        row(["Last hash", &report.last_hash]),
    ];
    if report.missing_events > 0 {
        let text = format!(
            "{} events, while the log could not be written",
            report.missing_events
        );
        rows.push(row(["Not recorded", &text]));
    }
    if report.incomplete_lines > 0 {
        let text = format!(
            "{} times, the agent was killed while it wrote a line",
            report.incomplete_lines
        );
        rows.push(row(["Interrupted", &text]));
    }
    rows
}

fn report_object(report: &AuditReport) -> Value {
    let fault = report.fault.as_ref().map(|fault| {
        json!({
            "file": fault.file.to_string_lossy(),
            "line": fault.line,
            "kind": fault.kind.as_str(),
            "message": fault.message,
        })
    });
    json!({
        "intact": report.fault.is_none(),
        "events": report.events,
        "from": report.from,
        "to": report.to,
        "first_sequence": report.first_sequence,
        "last_sequence": report.last_sequence,
        "last_hash": report.last_hash,
        "missing_events": report.missing_events,
        "incomplete_lines": report.incomplete_lines,
        "fault": fault,
    })
}

#[cfg(test)]
mod tests {
    use weft_audit::{AuditFault, AuditFaultKind};

    use super::*;

    fn intact() -> AuditReport {
        AuditReport {
            events: 20,
            from: "2026-11-23T09:31:53.250000Z".to_owned(),
            to: "2026-11-23T10:00:00.000000Z".to_owned(),
            first_sequence: 8,
            last_sequence: 30,
            last_hash: "ab".repeat(32),
            ..AuditReport::default()
        }
    }

    fn text(report: &AuditReport) -> Vec<String> {
        let rows = rows(report);
        let lines = rows.iter().map(|row| row.join(": "));
        std::iter::once(verdict(report)).chain(lines).collect()
    }

    #[test]
    fn intact_log_is_summarized() {
        let report = AuditReport {
            missing_events: 3,
            ..intact()
        };
        let last_hash = format!("Last hash: {}", report.last_hash);
        let expected = [
            "The audit log is intact.",
            "Events: 20",
            "From: 2026-11-23T09:31:53.250000Z",
            "To: 2026-11-23T10:00:00.000000Z",
            "Lines: 8 to 30",
            last_hash.as_str(),
            "Not recorded: 3 events, while the log could not be written",
        ];
        assert_eq!(text(&report), expected);
        assert_eq!(report_object(&report)["intact"], true);
    }

    #[test]
    fn fault_report_includes_file_and_line() {
        let fault = AuditFault {
            file: "/log/audit.json".into(),
            line: 17,
            kind: AuditFaultKind::Edited,
            message: "the line was edited".to_owned(),
        };
        let report = AuditReport {
            fault: Some(fault),
            ..AuditReport::default()
        };
        assert_eq!(text(&report), ["/log/audit.json:17: the line was edited"]);
        let object = report_object(&report);
        assert_eq!(object["intact"], false);
        assert_eq!(
            object["fault"],
            json!({"file": "/log/audit.json", "line": 17, "kind": "edited", "message": "the line was edited"})
        );
    }

    #[test]
    fn unreadable_file_returns_read_error() {
        let args = AuditVerifyArgs {
            files: vec!["/nonexistent/audit.json".into()],
            format: FormatArgs::default(),
        };
        let message = verify(&args).unwrap_err().to_string();
        assert!(
            message.starts_with("cannot read /nonexistent/audit.json: No such file"),
            "{message}"
        );
    }
}
