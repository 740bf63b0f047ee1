//! The output of `weft setup`.

use serde_json::{Value, json};

use super::layout::{self, CONFIG_DIRECTORY, DATA_DIRECTORY, SERVICE};
use super::plan::{FileAction, PlannedFile, ServiceAction, SetupPlan};
use super::readiness::SetupOutcome;
use crate::failure::CliResult;
use crate::output::{self, OutputFormat, note};

pub(super) fn print_dry_run(plan: &SetupPlan, format: OutputFormat) -> CliResult {
    if format == OutputFormat::Json {
        return output::json(&object(plan, None));
    }
    for file in &plan.files {
        let action = match file.action {
            FileAction::Create => "create",
            FileAction::Update => "update",
            FileAction::Keep => "keep",
            FileAction::Unchanged => continue,
        };
        output::line(format!("{action:<7} {}", file.path.display()))?;
    }
    match plan.service {
        ServiceAction::Start => output::line(format!("start   {SERVICE}"))?,
        ServiceAction::Restart => output::line(format!("restart {SERVICE}"))?,
        ServiceAction::Unchanged => {}
    }
    print_notes(plan);
    output::line(format!(
        "Dry run for the {}: all checks passed, and nothing was changed.",
        agent_name(plan)
    ))
}

pub(super) fn print_changes(plan: &SetupPlan, format: OutputFormat) -> CliResult {
    if format == OutputFormat::Table {
        output::lines(change_lines(plan))?;
        print_notes(plan);
    }
    Ok(())
}

pub(super) fn print_outcome(
    plan: &SetupPlan,
    outcome: &SetupOutcome,
    format: OutputFormat,
) -> CliResult {
    if format == OutputFormat::Json {
        return output::json(&object(plan, Some(outcome)));
    }
    output::lines(outcome_lines(plan, outcome))
}

fn print_notes(plan: &SetupPlan) {
    for text in &plan.notes {
        note!("note: {text}");
    }
}

pub(super) fn change_lines(plan: &SetupPlan) -> Vec<String> {
    let written = || plan.files.iter().filter(|file| file.action.writes());
    let is_unit = |file: &PlannedFile| {
        layout::SYSTEMD_FILES
            .iter()
            .any(|(path, _)| file.path == std::path::Path::new(path))
    };
    let mut lines = Vec::new();
    if written().any(PlannedFile::is_configuration) {
        lines.push(format!("Wrote the configuration to {CONFIG_DIRECTORY}."));
    }
    if plan.writes(layout::SEALING_KEY_FILE) {
        lines.push(format!(
            "Created {}, which encrypts the secrets in {DATA_DIRECTORY}. Back up this key.",
            layout::SEALING_KEY_FILE
        ));
    }
    let writes_units = written().any(is_unit);
    if writes_units {
        lines.push(format!(
            "Installed systemd units that run {} as the user weft.",
            plan.program
        ));
    }
    if plan.writes(layout::RESOLVER_FILE) {
        lines.push(format!(
            "Configured systemd-resolved to forward .{} names to the agent.",
            plan.domain
        ));
    }
    for file in plan
        .files
        .iter()
        .filter(|file| file.action == FileAction::Keep)
    {
        lines.push(format!("Kept your version of {}.", file.path.display()));
    }
    lines.push(match plan.service {
        ServiceAction::Start => format!("Enabled and started {SERVICE}."),
        ServiceAction::Restart => format!("Restarted {SERVICE}."),
        ServiceAction::Unchanged if writes_units => {
            format!(
                "{SERVICE} is already running. To apply the new units, run `systemctl restart \
                 weft`."
            )
        }
        ServiceAction::Unchanged => format!("{SERVICE} is already running."),
    });
    lines
}

pub(super) fn outcome_lines(plan: &SetupPlan, outcome: &SetupOutcome) -> [String; 2] {
    let agent = agent_name(plan);
    let next = if plan.is_server {
        "Next: create a token for each client agent with `weft join-token create -node=NAME -service=NAME`."
    } else {
        "Next: start a service with `weft run -service NAME -port PORT -- PROGRAM`."
    };
    match outcome {
        SetupOutcome::Ready => [
            format!("The {agent} is ready, and the cluster has a leader."),
            next.to_owned(),
        ],
        SetupOutcome::Running => [format!("The {agent} is running."), next.to_owned()],
        SetupOutcome::WaitingForServers {
            running,
            expected,
            unreachable,
        } => [
            format!(
                "The {agent} is running, and is waiting for the other servers ({running} of {expected} are reachable)."
            ),
            if unreachable.is_empty() {
                "Next: run `weft setup` on the other servers, and check that retry_join lists their addresses.".to_owned()
            } else {
                format!(
                    "Next: run `weft setup` on {}. If you already have, check the firewall.",
                    unreachable.join(" and ")
                )
            },
        ],
    }
}

fn agent_name(plan: &SetupPlan) -> String {
    let role = if plan.is_server {
        "server"
    } else {
        "client agent"
    };
    format!("{role} {}", plan.node)
}

/// Builds the JSON report. `outcome` is `None` for a dry run.
fn object(plan: &SetupPlan, outcome: Option<&SetupOutcome>) -> Value {
    let (state, unreachable) = match outcome {
        None => ("dry_run", &[][..]),
        Some(SetupOutcome::Ready) => ("ready", &[][..]),
        Some(SetupOutcome::Running) => ("running", &[][..]),
        Some(SetupOutcome::WaitingForServers { unreachable, .. }) => {
            ("waiting_for_servers", &unreachable[..])
        }
    };
    let files: Vec<_> = plan
        .files
        .iter()
        .map(|file| json!({"path": file.path.to_string_lossy(), "action": file.action}))
        .collect();
    json!({
        "node": plan.node,
        "server": plan.is_server,
        "program": plan.program,
        "files": files,
        "service": plan.service,
        "state": state,
        "unreachable_servers": unreachable,
        "notes": plan.notes,
    })
}
