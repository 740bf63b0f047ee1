//! Messages about objects that do not exist: deletions without an effect, and suggestions for misspelled names.
//!
//! The reads in this module only improve a message. They have a short timeout and never fail a command.

use std::time::Duration;

use serde::de::DeserializeOwned;
use serde_json::Value;
use weft_api::catalog::CatalogNodeEntry;
use weft_base::{likely_edits, nearest_name};

use crate::client::{AgentHttpClient, QueryParameters};
use crate::failure::{CliFailure, CliResult};
use crate::output::{self, OutputFormat, note};

const OPTIONAL_READ_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs a read that the command does not depend on. Returns `None` if the read fails or is slow.
pub(crate) async fn optional<T>(read: impl Future<Output = Result<T, CliFailure>>) -> Option<T> {
    let result = tokio::time::timeout(OPTIONAL_READ_TIMEOUT, read).await;
    result.ok()?.ok()
}

/// Sends a GET request as an [`optional`] read.
pub(crate) async fn optional_get<T: DeserializeOwned + Default>(
    client: &AgentHttpClient,
    path: &str,
    query: QueryParameters<'_>,
) -> Option<T> {
    optional(client.get_as(path, query)).await
}

/// The known name that is closest to `written`, regardless of case. Returns `None` if `written` is itself known.
pub(crate) fn similar_name<'k>(
    written: &str,
    known: impl IntoIterator<Item = &'k str>,
) -> Option<&'k str> {
    // A name of one character is one edit away from every other such name.
    let edits_max = likely_edits(written).min(written.chars().count().saturating_sub(1));
    let known: Vec<&str> = known.into_iter().collect();
    if known.contains(&written) {
        return None;
    }
    let candidates = known.into_iter().map(|name| (name.to_lowercase(), name));
    nearest_name(&written.to_lowercase(), candidates, edits_max)
}

/// The hint that suggests the [`similar_name`].
pub(crate) fn spelling_hint<'k>(
    written: &str,
    known: impl IntoIterator<Item = &'k str>,
) -> Option<String> {
    similar_name(written, known).map(|name| format!("did you mean {name}?"))
}

/// The [`spelling_hint`] for a node, from the nodes in the catalog.
pub(crate) async fn node_spelling_hint(client: &AgentHttpClient, written: &str) -> Option<String> {
    let client = client.without_namespace();
    let nodes: Vec<CatalogNodeEntry> = optional_get(&client, "/v1/catalog/nodes", &[]).await?;
    // Node names are not case-sensitive.
    let name = similar_name(written, nodes.iter().map(|node| node.node.as_str()))?;
    (!name.eq_ignore_ascii_case(written)).then(|| format!("did you mean {name}?"))
}

/// Adds a hint to an error, if there is a hint.
pub(crate) fn with_hint(failure: CliFailure, hint: Option<String>) -> CliFailure {
    match hint {
        Some(hint) => failure.hint(hint),
        None => failure,
    }
}

/// Prints the result of a successful request that had nothing to change. `object` is the command's usual JSON output.
pub(crate) fn print_unchanged(
    format: OutputFormat,
    sentence: &str,
    hint: Option<String>,
    object: &Value,
) -> CliResult {
    match format {
        OutputFormat::Table => output::line(sentence)?,
        OutputFormat::Json => {
            output::json(object)?;
            note!("note: {sentence}");
        }
    }
    if let Some(hint) = hint {
        note!("  hint: {hint}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_similar_name_is_suggested() {
        let known = ["a", "web-1", "web-2", "Payments"];
        for (written, expected) in [
            ("wbe-2", Some("web-2")),
            ("paymnets", Some("Payments")),
            ("payments", Some("Payments")),
            ("web-1", None),
            ("b", None),
            ("", None),
            ("invoices", None),
        ] {
            assert_eq!(similar_name(written, known), expected, "{written}");
        }
    }
}
