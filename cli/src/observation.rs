//! Reads the telemetry that agents collect: traffic, calls and failed requests.
//!
//! Agents start reporting only when the first query arrives, so the query is retried until all agents have reported.

use std::time::Duration;

use serde_json::Value;
use weft_api::observation::{ObservationCoverage, UnreachableServerEntry};

use super::client::{AgentHttpClient, QueryParameters};
use super::failure::CliFailure;
use super::output::{abbreviated_list, note};

/// Maximum number of polls while waiting for all agents to report (three seconds in total).
pub(crate) const READS_MAX: usize = 12;
/// Time between two reads.
pub(crate) const READ_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum number of names in a note.
const NAMES_MAX: usize = 8;

/// Fetches telemetry from `path`, polling for up to three seconds until all agents have reported.
pub(crate) async fn read(
    client: &AgentHttpClient,
    path: &str,
    query: QueryParameters<'_>,
) -> Result<Value, CliFailure> {
    let mut answer = client.get(path, query).await?;
    for _ in 1..READS_MAX {
        if is_complete(&answer) {
            break;
        }
        tokio::time::sleep(READ_INTERVAL).await;
        answer = client.get(path, query).await?;
    }
    Ok(answer)
}

/// Returns `true` if all expected nodes have reported.
pub(crate) fn is_complete(response: &Value) -> bool {
    coverage(response).is_ok_and(|coverage| coverage.nodes.missing.is_empty())
}

fn coverage(response: &Value) -> Result<ObservationCoverage, weft_api::ResponseDecodeError> {
    weft_api::decode(response)
}

/// Prints a note to standard error about nodes and servers that have not reported.
pub(crate) fn note_missing(answer: &Value) {
    for note in missing(answer) {
        note!("note: {note}");
    }
}

/// Returns messages describing the nodes that have not reported and the servers that are unreachable.
pub(crate) fn missing(response: &Value) -> Vec<String> {
    let coverage = match coverage(response) {
        Ok(coverage) => coverage,
        Err(error) => return vec![format!("cannot tell which machines have reported: {error}")],
    };
    let names = &coverage.nodes.missing;
    let mut notes = Vec::new();
    if !names.is_empty() {
        notes.push(format!(
            "{} of {} machines have not reported: {}",
            names.len(),
            coverage.nodes.expected,
            abbreviated_list(names, NAMES_MAX)
        ));
    }
    for UnreachableServerEntry { server, error } in &coverage.unreachable {
        notes.push(format!(
            "server {server} and its agents are missing: {error}"
        ));
    }
    notes
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn notes_list_missing_nodes_and_unreachable_servers() {
        let complete =
            json!({"Nodes": {"Expected": 2, "Reported": 2, "Missing": []}, "Unreachable": []});
        assert!(is_complete(&complete) && missing(&complete).is_empty());
        let nodes: Vec<String> = (1..=10).map(|number| format!("n{number}")).collect();
        let partial = json!({
            "Nodes": {"Expected": 12, "Reported": 2, "Missing": nodes},
            "Unreachable": [{"Server": "s3", "Error": "timed out"}],
        });
        assert!(!is_complete(&partial));
        let expected = [
            "10 of 12 machines have not reported: n1, n2, n3, n4, n5, n6, n7, n8 and 2 more",
            "server s3 and its agents are missing: timed out",
        ];
        assert_eq!(missing(&partial), expected);
    }
}
