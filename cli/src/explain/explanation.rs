//! Fetches explanations from the API, prints them, and derives the exit code.

use std::fmt::Write as _;

use bytes::Bytes;
use http::Method;
use serde_json::{Value, json};
use weft_api::agent::explain::{ExplanationResponse, ExplanationStepEntry};
use weft_base::terminal::printable_line;

use crate::client::{AgentHttpClient, QueryParameters, decode};
use crate::failure::{CliExit, CliFailure, CliResult};
use crate::output::{self, OutputFormat};

/// ID of the step that fails if no server can be reached.
const SERVERS: &str = "servers";

/// Fetches an explanation. If no server is reachable or there is no leader, returns a locally built explanation that
/// reports this, with `question` as its heading.
pub(super) async fn fetch(
    client: &AgentHttpClient,
    question: &str,
    path: &str,
    query: QueryParameters<'_>,
) -> Result<Value, CliFailure> {
    let answer = client.send(Method::GET, path, query, Bytes::new()).await?;
    if answer.status.is_success() {
        return answer.json();
    }
    let reason = answer.reason_id();
    explain_unavailable_servers(question, reason.unwrap_or_default(), &answer.text())
        .ok_or_else(|| answer.failure_of_status())
}

/// Builds the explanation for a request that no server could handle. Returns `None` for other errors.
fn explain_unavailable_servers(question: &str, reason: &str, error: &str) -> Option<Value> {
    let summary = match reason {
        "raft.no_leader" => "The servers have no leader.",
        "rpc.no_servers" => "This agent knows no server that is alive.",
        "rpc.unreachable" | "rpc.unanswered" | "acl.unavailable" => {
            "This agent cannot reach any server."
        }
        _ => return None,
    };
    let remedy = match reason {
        "rpc.no_servers" => "weft members",
        _ => "weft check",
    };
    let error = error.trim_end_matches('.');
    let text = format!("{error}. Proxies continue with the configuration that they have.");
    Some(json!({
        "Question": question, "Verdict": "unknown", "Summary": summary, "Cause": SERVERS, "Remedy": remedy,
        "Steps": [{
            "ID": SERVERS, "Kind": SERVERS, "Title": "Servers", "Verdict": "failed", "Text": text, "Reason": reason, "Remedy": remedy,
        }],
    }))
}

pub(super) fn print(format: OutputFormat, explanation: &Value) -> CliResult {
    match format {
        OutputFormat::Json => output::json(explanation),
        OutputFormat::Table => output::bytes(text(&decode(explanation)?).as_bytes()),
    }
}

/// Maps the verdict to the command's result. Returns an error without a message unless the subject is confirmed to
/// work.
pub(super) fn result_of_verdict(explanation: &Value) -> CliResult {
    let explanation: ExplanationResponse = decode(explanation)?;
    let exit = match explanation.verdict.as_str() {
        "works" | "degraded" if !explanation.failing => return Ok(()),
        _ if explanation.cause == SERVERS => CliExit::Unreachable,
        "unknown" => CliExit::Unknown,
        _ => CliExit::Negative,
    };
    Err(CliFailure::exit_with(exit as u8))
}

/// Renders an explanation as text: the heading, the root cause, the steps, and the suggested fix.
pub(super) fn text(explanation: &ExplanationResponse) -> String {
    let titles = explanation
        .steps
        .iter()
        .map(|step| step.title.chars().count());
    let width = titles.max().unwrap_or_default();
    let mut text = format!(
        "{}\n{}\n\n",
        printable_line(&explanation.question),
        printable_line(&explanation.summary)
    );
    for step in &explanation.steps {
        let line = format!(
            "  {:<4}  {:<width$}  {}{}",
            mark(step),
            step.title,
            step.text,
            references(step)
        );
        // Writing into a String cannot fail.
        let _ = writeln!(text, "{}", printable_line(line.trim_end()));
    }
    if let Some(evidence) = &explanation.evidence {
        text.push('\n');
        for line in crate::evidence::lines(evidence) {
            let _ = writeln!(text, "{}", printable_line(&line));
        }
    }
    if !explanation.remedy.is_empty() {
        text.push_str("\nSuggested fix:\n");
        let _ = writeln!(text, "  {}", printable_line(&explanation.remedy));
    }
    text
}

fn mark(step: &ExplanationStepEntry) -> &'static str {
    match step.verdict.as_str() {
        "ok" => "ok",
        "warning" => "WARN",
        "failed" => "FAIL",
        "skipped" => "-",
        _ => "?",
    }
}

/// Formats a step's reason ID and config entry in parentheses.
fn references(step: &ExplanationStepEntry) -> String {
    let mut references = Vec::new();
    if !step.reason.is_empty() {
        references.push(step.reason.clone());
    }
    if let Some(entry) = &step.entry {
        references.push(format!(
            "{}/{} at index {}",
            entry.kind, entry.name, entry.index
        ));
    }
    if references.is_empty() {
        String::new()
    } else {
        format!(" ({})", references.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(title: &str, verdict: &str, text: &str, reason: &str) -> Value {
        json!({"ID": "x", "Title": title, "Verdict": verdict, "Text": text, "Reason": reason, "Remedy": ""})
    }

    #[test]
    fn output_lists_cause_then_steps_then_suggested_fix() {
        let mut intention = step(
            "Intention",
            "failed",
            "* => db denies web.",
            "intention.deny",
        );
        intention["Entry"] = json!({"Kind": "service-intentions", "Name": "db", "Index": 27});
        let explanation = json!({
            "Question": "web calls db", "Verdict": "fails", "Summary": "An intention denies it.", "Cause": "intention",
            "Remedy": "weft intention create web db",
            "Steps": [
                step("Instances", "warning", "1 of 2 is healthy.", ""),
                intention,
                step("Certificate", "ok", "", ""),
                step("Answer", "skipped", "", ""),
                step("Proxies", "unknown", "n3 has not reported.", ""),
            ],
        });
        let expected = "\
web calls db
An intention denies it.

  WARN  Instances    1 of 2 is healthy.
  FAIL  Intention    * => db denies web. (intention.deny, service-intentions/db at index 27)
  ok    Certificate
  -     Answer
  ?     Proxies      n3 has not reported.

Suggested fix:
  weft intention create web db
";
        assert_eq!(text(&decode(&explanation).unwrap()), expected);
    }

    #[test]
    fn verdict_determines_exit_code() {
        let exit = |verdict: &str, cause: &str| {
            let explanation = json!({"Verdict": verdict, "Cause": cause});
            result_of_verdict(&explanation)
                .err()
                .map(|error| format!("{error:?}"))
        };
        assert_eq!((exit("works", ""), exit("degraded", "route")), (None, None));
        for (verdict, cause, code) in [
            ("fails", "intention", "exit: 1,"),
            ("unknown", "", "exit: 8,"),
            ("unknown", SERVERS, "exit: 5,"),
        ] {
            let error = exit(verdict, cause).unwrap();
            assert!(error.contains(code), "{verdict}: {error}");
        }
    }

    #[test]
    fn fallback_explanation_is_built_only_for_unavailable_servers() {
        let error = "No cluster leader";
        let explanation =
            explain_unavailable_servers("web calls db", "raft.no_leader", error).unwrap();
        let text = text(&decode(&explanation).unwrap());
        assert!(
            text.starts_with("web calls db\nThe servers have no leader.\n"),
            "{text}"
        );
        assert!(
            text.contains("FAIL  Servers  No cluster leader. Proxies continue"),
            "{text}"
        );
        assert!(text.ends_with("Suggested fix:\n  weft check\n"), "{text}");
        assert!(explain_unavailable_servers("x", "acl.rule", error).is_none());
    }
}
