//! Checks of the cached catalog views, from which client agents answer DNS and cached reads.

use super::diagnostic_check::DiagnosticCheck;
use super::facts::{AgentCheck, CheckFacts, VIEWS};
use super::text::field_text;
use super::verdict::{CheckResult, CheckVerdict, pass_if_empty};

pub(crate) const CHECKS: &[AgentCheck] = &[
    DiagnosticCheck {
        id: "views.served",
        condition: "a server keeps the agent's views up to date",
        hint: "DNS and the mesh keep working with the cached data; start the servers, or restore the connection to their port 8300",
        evaluate: |facts| {
            Ok(match facts.metric("weft_autonomy_seconds")? {
                0.0 => CheckVerdict::passed(),
                seconds => CheckVerdict::failed(format!(
                    "no server has updated the views for {seconds:.0} s"
                )),
            })
        },
    },
    DiagnosticCheck {
        id: "views.current",
        condition: "all views are current",
        hint: "see weft views; they are updated automatically once a server answers",
        evaluate: |facts| {
            let stale = facts.rows(VIEWS)?.into_iter();
            let stale = stale.filter(|view| view["State"] == "stale").map(|view| {
                let (kind, name) = (field_text(view, "Kind"), field_text(view, "Name"));
                format!("the view {kind} {name} is {} old", field_text(view, "Age"))
            });
            pass_if_empty(stale.collect(), CheckVerdict::Warning)
        },
    },
    DiagnosticCheck {
        id: "views.refused",
        condition: "no server refuses a view",
        hint: "see weft views; give the agent's token the right that is named, or upgrade a server that does not know the kind of view",
        evaluate: |facts| {
            let refused = facts.rows(VIEWS)?.into_iter();
            let refused =
                refused.filter(|view| view["Refused"].as_str().is_some_and(|why| !why.is_empty()));
            let refused = refused.map(|view| {
                let (kind, name) = (field_text(view, "Kind"), field_text(view, "Name"));
                format!(
                    "a server refuses the view {kind} {name}: {}",
                    field_text(view, "Refused")
                )
            });
            pass_if_empty(refused.collect(), CheckVerdict::Warning)
        },
    },
    DiagnosticCheck {
        id: "views.undamaged",
        condition: "no stored view was damaged",
        hint: "the views were loaded again from a server; check the disk of data_dir",
        evaluate: damaged,
    },
    DiagnosticCheck {
        id: "views.limits",
        condition: "all views fit into the agent's limits",
        hint: "raise the limit in the agent's configuration: DNS and the mesh need the views while no server answers",
        evaluate: |facts| {
            facts.warn_about_events("weft_view_ended_total", "reason", |reason, count| {
                let limit = match reason {
                    "full" => "views.max",
                    "bytes" => "views.max_bytes",
                    _ => return None,
                };
                Some(format!("{count} views were dropped because of {limit}"))
            })
        },
    },
    DiagnosticCheck {
        id: "views.consistent",
        condition: "changes of views fit their content",
        hint: "the views were loaded again from a server; please report this with the log (views.mismatch)",
        evaluate: |facts| {
            let name = "weft_view_mismatches_total";
            facts.warn_if_counted(name, "changes did not fit a view")
        },
    },
];

fn damaged(facts: &CheckFacts) -> CheckResult {
    facts.warn_if_counted("weft_view_damaged_files_total", "damaged files of views")
}
