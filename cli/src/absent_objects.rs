//! Reports objects that do not exist: prints messages for no-op deletions, and suggests corrections for misspelled
//! names.
//!
//! Requests that only improve a message have a short timeout and never cause a command to fail.

use std::time::Duration;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use weft_api::catalog::CatalogNodeEntry;
use weft_base::{likely_edits, nearest_name};

use crate::client::{AgentHttpClient, QueryParameters};
use crate::failure::{CliFailure, CliResult};
use crate::output::{self, OutputFormat, note};
use crate::proxy_wait::{self, ProxyRollout};

const OPTIONAL_READ_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs a best-effort read that the command does not depend on. Returns `None` if the read fails or times out.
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

/// Returns the known name that is closest to `written`, ignoring case. Returns `None` if `written` is itself a known
/// name.
pub(crate) fn similar_name<'k>(
    written: &str,
    known: impl IntoIterator<Item = &'k str>,
) -> Option<&'k str> {
    // Allow fewer edits than the name has characters. Otherwise, any two single-character names would match.
    let edits_max = likely_edits(written).min(written.chars().count().saturating_sub(1));
    let known: Vec<&str> = known.into_iter().collect();
    if known.contains(&written) {
        return None;
    }
    let candidates = known.into_iter().map(|name| (name.to_lowercase(), name));
    nearest_name(&written.to_lowercase(), candidates, edits_max)
}

/// Returns a "did you mean" hint for the result of [`similar_name`].
pub(crate) fn spelling_hint<'k>(
    written: &str,
    known: impl IntoIterator<Item = &'k str>,
) -> Option<String> {
    similar_name(written, known).map(|name| format!("did you mean {name}?"))
}

/// Returns a [`spelling_hint`] for a node name, based on the nodes in the catalog.
pub(crate) async fn node_spelling_hint(client: &AgentHttpClient, written: &str) -> Option<String> {
    let client = client.without_namespace();
    let nodes: Vec<CatalogNodeEntry> = optional_get(&client, "/v1/catalog/nodes", &[]).await?;
    // Node names are not case-sensitive.
    let name = similar_name(written, nodes.iter().map(|node| node.node.as_str()))?;
    (!name.eq_ignore_ascii_case(written)).then(|| format!("did you mean {name}?"))
}

/// Attaches `hint` to the error, if present.
pub(crate) fn with_hint(failure: CliFailure, hint: Option<String>) -> CliFailure {
    match hint {
        Some(hint) => failure.hint(hint),
        None => failure,
    }
}

/// Prints the result of a successful request that was a no-op. `object` is the command's usual JSON output.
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

/// Returns the existing name that is most similar to `written`. Returns `None` if `written` itself exists.
pub(crate) fn closest_existing(
    written: &str,
    existing: impl IntoIterator<Item = String>,
) -> Option<String> {
    let existing: Vec<String> = existing.into_iter().collect();
    similar_name(written, existing.iter().map(String::as_str)).map(str::to_owned)
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct NamedListItem {
    name: String,
}

/// Fetches the list at `path` and returns the `Name` that is most similar to `written`. Returns `None` if the request
/// fails.
pub(crate) async fn closest_listed(
    client: &AgentHttpClient,
    path: &str,
    written: &str,
) -> Option<String> {
    let items: Vec<NamedListItem> = optional_get(client, path, &[]).await?;
    closest_existing(written, items.into_iter().map(|item| item.name))
}

/// Adds the hint `did you mean NAME?` to the error if `closest` is set.
pub(crate) fn with_closest(failure: CliFailure, closest: Option<String>) -> CliFailure {
    with_hint(failure, closest.map(|name| format!("did you mean {name}?")))
}

/// An object that a command tried to delete, but that did not exist.
pub(crate) struct AbsentObject {
    /// Kind and name of the object, capitalized to start a sentence, such as `Intention web => db`.
    pub(crate) subject: String,
    pub(crate) closest: Option<String>,
}

impl AbsentObject {
    pub(crate) fn sentence(&self) -> String {
        format!("{} does not exist; nothing was deleted.", self.subject)
    }

    /// Prints a "does not exist" message instead of the success message. Structured output is still `object`, as for a
    /// successful deletion.
    pub(crate) fn print(
        &self,
        format: OutputFormat,
        object: Value,
        proxies: Option<&ProxyRollout>,
    ) -> CliResult {
        let text = weft_base::terminal::printable_line(&self.sentence());
        let printed = proxy_wait::print_change(format, text, object, proxies);
        self.print_notes(format);
        printed
    }

    /// Prints the spelling hint to standard error. In JSON mode, also prints the "does not exist" message there.
    pub(crate) fn print_notes(&self, format: OutputFormat) {
        if format == OutputFormat::Json {
            note!("note: {}", self.sentence());
        }
        if let Some(name) = &self.closest {
            note!("  hint: did you mean {name}?");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggests_only_similar_names() {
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
