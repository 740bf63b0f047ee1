//! Reads what the agents observe: traffic, calls and failed requests.
//!
//! Owns: repeating a read until all agents have reported, which they begin to do at the first request.
//! Never: interprets the observations.

use std::time::Duration;

use serde_json::Value;

use super::client::{AgentHttpClient, QueryParameters};
use super::failure::CliFailure;
use super::output::{field_text, note};

/// Maximum number of reads until all agents have reported: three seconds.
pub(crate) const READS_MAX: usize = 12;
/// Time between two reads.
pub(crate) const READ_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum number of names in a note.
const NAMES_MAX: usize = 8;

/// Reads observations. Repeats the request for three seconds at most, until all agents have reported.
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

/// Whether all expected nodes have reported.
pub(crate) fn is_complete(answer: &Value) -> bool {
    let missing = answer["Nodes"]["Missing"].as_array();
    missing.is_none_or(Vec::is_empty)
}

/// Prints what is missing in the observations, on standard error.
pub(crate) fn note_missing(answer: &Value) {
    for note in missing(answer) {
        note!("note: {note}");
    }
}

/// What is missing, in one sentence each.
pub(crate) fn missing(answer: &Value) -> Vec<String> {
    let nodes = &answer["Nodes"];
    let names = nodes["Missing"].as_array().into_iter().flatten();
    let names: Vec<&str> = names.filter_map(Value::as_str).collect();
    let mut notes = Vec::new();
    if !names.is_empty() {
        let more = match names.len().saturating_sub(NAMES_MAX) {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        let shown = names[..names.len().min(NAMES_MAX)].join(", ");
        let expected = field_text(nodes, "Expected");
        notes.push(format!(
            "{} of {expected} machines have not reported: {shown}{more}",
            names.len()
        ));
    }
    for server in answer["Unreachable"].as_array().into_iter().flatten() {
        let [name, error] = ["Server", "Error"].map(|name| field_text(server, name));
        notes.push(format!("server {name} and its agents are missing: {error}"));
    }
    notes
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn missing_nodes_and_servers_are_named() {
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
