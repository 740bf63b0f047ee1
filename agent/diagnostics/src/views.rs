//! Diagnostic checks for the cached catalog views that client agents use to serve DNS queries and cached reads.

use weft_base::counted;

use super::diagnostic_check::DiagnosticCheck;
use super::facts::{AgentCheck, CheckFacts};
use super::text::listed;
use super::verdict::{CheckProblem, CheckResult, CheckVerdict, pass_if_empty};

pub(crate) const CHECKS: &[AgentCheck] = &[
    DiagnosticCheck {
        id: "views.served",
        condition: "a server keeps the agent's views up to date",
        hint: "check that the servers are running and reachable on port 8300; until then, DNS and the mesh use cached data",
        evaluate: served,
    },
    DiagnosticCheck {
        id: "views.current",
        condition: "all views are current",
        hint: "see weft views; they are updated automatically once a server responds",
        evaluate: current,
    },
    DiagnosticCheck {
        id: "views.refused",
        condition: "no server refuses a view",
        hint: "see weft views; give the agent's token the missing permission, or upgrade a server that does not know the kind of view",
        evaluate: |facts| {
            let refused = facts.views()?.iter();
            let refused = refused.filter(|view| !view.refused.is_empty());
            let refused = refused.map(|view| {
                let kind = &view.kind;
                let name = &view.name;
                format!("a server refuses the view {kind} {name}: {}", view.refused)
            });
            pass_if_empty(refused.collect(), CheckVerdict::Warning)
        },
    },
    DiagnosticCheck {
        id: "views.undamaged",
        condition: "no stored view was damaged",
        hint: "the views were loaded again from a server; check the disk of data_dir",
        evaluate: |facts| {
            let events = facts.events_if_counted("weft_view_damaged_files_total")?;
            Ok(events.warn("the agent found", "damaged view file"))
        },
    },
    DiagnosticCheck {
        id: "views.limits",
        condition: "all views fit into the agent's limits",
        hint: "raise the limit in the agent's configuration: DNS and the mesh need the views while no server responds",
        evaluate: limits,
    },
    DiagnosticCheck {
        id: "views.consistent",
        condition: "updates from the servers match the cached views",
        hint: "the views were loaded again from a server; please report this with the log (views.mismatch)",
        evaluate: |facts| {
            let events = facts.events_if_counted("weft_view_mismatches_total")?;
            Ok(events.warn("the agent received", "inconsistent view update"))
        },
    },
];

fn served(facts: &CheckFacts) -> CheckResult {
    let seconds = facts.metric("weft_autonomy_seconds")?;
    if seconds == 0.0 {
        return Ok(CheckVerdict::passed());
    }
    let problem = CheckProblem::new(format!(
        "no server has updated the views for {seconds:.0} s"
    ));
    Ok(CheckVerdict::Failed(vec![
        problem.suspecting("node", facts.node_name()?),
    ]))
}

/// Warns about stale views. They are reported as a single problem, because they share a cause.
fn current(facts: &CheckFacts) -> CheckResult {
    let stale = facts.views()?.iter().filter(|view| view.state == "stale");
    let stale: Vec<_> = stale
        .map(|view| {
            let name = format!("{} {}", view.kind, view.name);
            format!("{} ({} old)", name.trim_end(), view.age)
        })
        .collect();
    if stale.is_empty() {
        return Ok(CheckVerdict::passed());
    }
    // Skip the check while the agent is connecting to a server. `views.served` reports a lasting disconnect.
    if facts
        .history()
        .is_ok_and(|history| history.has_just_started)
        || facts
            .metric("weft_autonomy_seconds")
            .is_ok_and(|seconds| seconds > 0.0)
    {
        return Err(CheckVerdict::skipped("the agent is connecting to a server"));
    }
    let problem = CheckProblem::new(format!(
        "the agent has {}: {}",
        counted(stale.len(), "stale view"),
        listed(&stale)
    ));
    Ok(CheckVerdict::Warning(vec![
        problem.suspecting("node", facts.node_name()?),
    ]))
}

fn limits(facts: &CheckFacts) -> CheckResult {
    let ended = facts.events("weft_view_ended_total")?.by("reason");
    let limits = [("full", "views.max"), ("bytes", "views.max_bytes")].into_iter();
    let problems = limits.filter_map(|(reason, limit)| {
        Some(format!(
            "the agent dropped {} ({limit})",
            ended.get(reason)?.describe("view")
        ))
    });
    pass_if_empty(problems.collect(), CheckVerdict::Warning)
}
